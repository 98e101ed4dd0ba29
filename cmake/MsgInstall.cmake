# What is installed, and how CPack packages it.

include(CMakePackageConfigHelpers)
include(GNUInstallDirs)

install(TARGETS msg LIBRARY DESTINATION lib/sqlite3)
install(DIRECTORY sql/ DESTINATION ${CMAKE_INSTALL_DATADIR}/sqlite-msg USE_SOURCE_PERMISSIONS)
install(FILES README.md CHANGELOG.md CONTRIBUTING.md LICENSE DESTINATION ${CMAKE_INSTALL_DATADIR}/doc/sqlite-msg)
install(DIRECTORY docs DESTINATION ${CMAKE_INSTALL_DATADIR}/doc/sqlite-msg)
install(FILES man/msg.7 DESTINATION ${CMAKE_INSTALL_MANDIR}/man7)

# The Python wheel installs this component and nothing else.
install(TARGETS msg LIBRARY DESTINATION sqlite_msg COMPONENT python EXCLUDE_FROM_ALL)
install(DIRECTORY sql DESTINATION sqlite_msg COMPONENT python EXCLUDE_FROM_ALL)

set(MSG_PC_REQUIRES "")
if(MSG_HAVE_MONGODB AND mongoc_version VERSION_GREATER_EQUAL 2)
  set(MSG_PC_REQUIRES mongoc2)
elseif(MSG_HAVE_MONGODB)
  set(MSG_PC_REQUIRES libmongoc-1.0)
endif()
configure_file(bindings/c/sqlite-msg.pc.in sqlite-msg.pc @ONLY)
configure_file(bindings/c/sqlite_msg-config.cmake.in sqlite_msg-config.cmake @ONLY)
write_basic_package_version_file(sqlite_msg-config-version.cmake COMPATIBILITY AnyNewerVersion)
install(TARGETS msg_static ARCHIVE DESTINATION lib OPTIONAL)
install(FILES ${PROJECT_BINARY_DIR}/sqlite_msg-config.cmake ${PROJECT_BINARY_DIR}/sqlite_msg-config-version.cmake
  DESTINATION lib/cmake/sqlite_msg)
install(FILES ${PROJECT_BINARY_DIR}/sqlite-msg.pc DESTINATION lib/pkgconfig)
install(FILES bindings/c/sqlite_msg.h DESTINATION include)

set(CPACK_GENERATOR DEB TGZ)
set(CPACK_PACKAGE_NAME sqlite-msg)
set(CPACK_PACKAGE_CONTACT "sqlite-msg contributors")
set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "Work queues, broadcasts and requests for SQLite")
set(CPACK_PACKAGE_DESCRIPTION "A loadable extension that keeps messages in SQLite or in MongoDB.")
string(TOLOWER ${CMAKE_SYSTEM_NAME}-${CMAKE_SYSTEM_PROCESSOR} CPACK_SYSTEM_NAME)
set(CPACK_STRIP_FILES ON)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_PACKAGE_SECTION database)
set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS ON)
set(CPACK_DEBIAN_PACKAGE_SUGGESTS "sqlite3, tzdata, libmongoc-dev, libpcre2-dev")
include(CPack)
