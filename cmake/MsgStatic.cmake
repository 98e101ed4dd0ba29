# The static library, sqlite_msg::sqlite_msg. It links no SQLite, because its host brings one.

# It is msg_core linked into one object in which only the entry point is global. Internal names such as
# msg_free would otherwise collide with those of the application.
if(APPLE OR WIN32)
  add_library(msg_static STATIC $<TARGET_OBJECTS:msg_core> $<TARGET_OBJECTS:msg_common>)
else()
  set(object ${PROJECT_BINARY_DIR}/sqlite_msg$<CONFIG>.o)
  add_custom_command(OUTPUT ${object} DEPENDS msg_core VERBATIM
    COMMAND ${CMAKE_LINKER} -r --whole-archive $<TARGET_FILE:msg_core> -o ${object}
    COMMAND ${CMAKE_OBJCOPY} --keep-global-symbol=sqlite3_msg_init ${object})
  add_library(msg_static STATIC ${object})
  # Those two commands need machine code, even if the host optimizes at link time.
  foreach(target msg_common msg_core)
    target_compile_options(${target} PRIVATE -fno-lto)
  endforeach()
endif()
add_library(sqlite_msg::sqlite_msg ALIAS msg_static)
set_target_properties(msg_static PROPERTIES OUTPUT_NAME sqlite_msg LINKER_LANGUAGE C
  EXCLUDE_FROM_ALL ${CMAKE_CROSSCOMPILING}) # Not every toolchain can link such an object.
target_include_directories(msg_static INTERFACE ${PROJECT_SOURCE_DIR}/bindings/c ${MSG_SQLITE_HEADER_DIR})
target_link_libraries(msg_static PRIVATE PkgConfig::MSG_PCRE2 msg_mongodb Threads::Threads m
  $<$<BOOL:${WIN32}>:ntdll>)
