# Per-target settings shared by the library, its tests and the benchmarks.

# All .c and .h files of the given folders, relative to the caller; new files are noticed.
function(msg_glob out)
  set(patterns)
  foreach(dir IN LISTS ARGN)
    list(APPEND patterns ${CMAKE_CURRENT_SOURCE_DIR}/${dir}/*.c ${CMAKE_CURRENT_SOURCE_DIR}/${dir}/*.h)
  endforeach()
  file(GLOB files CONFIGURE_DEPENDS ${patterns})
  set(${out} ${files} PARENT_SCOPE)
endfunction()

# Language level, include roots, warnings, sanitizers.
function(msg_setup target)
  set_target_properties(${target} PROPERTIES C_STANDARD 23 C_STANDARD_REQUIRED ON C_EXTENSIONS OFF
    POSITION_INDEPENDENT_CODE ON)
  target_include_directories(${target} PRIVATE ${PROJECT_SOURCE_DIR}/src ${PROJECT_SOURCE_DIR})
  target_compile_definitions(${target} PRIVATE _GNU_SOURCE MSG_VERSION="${PROJECT_VERSION}")
  target_compile_options(${target} PRIVATE -Wall -Wextra -Wconversion -Wvla -Wshadow
    -Wstrict-prototypes $<$<BOOL:${MSG_WERROR}>:-Werror>)
  target_link_libraries(${target} PRIVATE Threads::Threads)
  if(WIN32)
    target_link_libraries(${target} PRIVATE ntdll)
  endif()
  if(MSG_SANITIZE)
    target_compile_options(${target} PRIVATE -fsanitize=${MSG_SANITIZE} -fno-omit-frame-pointer
      -fno-sanitize-recover=all)
    target_link_options(${target} PRIVATE -fsanitize=${MSG_SANITIZE})
  endif()
  if(MSG_FUZZ)
    target_compile_options(${target} PRIVATE -fsanitize=fuzzer-no-link,address,undefined
      -fno-omit-frame-pointer -fno-sanitize-recover=all)
    target_link_options(${target} PRIVATE -fsanitize=address,undefined)
  endif()
endfunction()

# SQLite's headers without its library.
function(msg_sqlite_headers target)
  target_include_directories(${target} SYSTEM PRIVATE ${MSG_SQLITE_HEADER_DIR} ${MSG_SQLITE_INCLUDE_DIRS})
endfunction()

# msg_add_extension(TARGET SOURCE...) links a loadable msg.so.
function(msg_add_extension target)
  if(APPLE) # There, MODULE would make a bundle, which is not a .dylib.
    add_library(${target} SHARED ${ARGN})
  else()
    add_library(${target} MODULE ${ARGN})
  endif()
  msg_setup(${target})
  target_link_libraries(${target} PRIVATE PkgConfig::MSG_PCRE2 msg_mongodb $<$<NOT:$<BOOL:${APPLE}>>:m>)
  set_target_properties(${target} PROPERTIES PREFIX "" OUTPUT_NAME msg C_VISIBILITY_PRESET hidden)
  if(WIN32)
    return()
  endif()
  if(APPLE)
    target_link_options(${target} PRIVATE LINKER:-exported_symbol,_sqlite3_msg_init)
    return()
  endif()
  target_link_options(${target} PRIVATE -Wl,-z,nodelete)
  target_link_options(${target} PRIVATE -Wl,--version-script=${PROJECT_SOURCE_DIR}/cmake/exports.map)
  if(MSG_BUNDLED_OPENSSL)
    target_sources(${target} PRIVATE ${PROJECT_SOURCE_DIR}/packaging/system_certificates.c)
    target_link_options(${target} PRIVATE -Wl,-wrap,X509_get_default_cert_file)
  endif()
  if(NOT MSG_SANITIZE AND NOT MSG_FUZZ) # the sanitizer runtime is the host's
    target_link_options(${target} PRIVATE -Wl,-z,defs)
  endif()
endfunction()
