cmake_minimum_required(VERSION 4.4)
project(sqlite_msg VERSION 0.9.0 LANGUAGES C)
list(APPEND CMAKE_MODULE_PATH ${CMAKE_CURRENT_SOURCE_DIR}/cmake)
include(MsgBuild)

option(MSG_WERROR "Warnings are errors" OFF)
option(MSG_FUZZ "Build the libFuzzer targets (clang)" OFF)
option(MSG_TESTS "Build the tests" ${PROJECT_IS_TOP_LEVEL})
set(MSG_SANITIZE "" CACHE STRING "'', 'address,undefined' or 'thread'")
set(MSG_SQLITE3 sqlite3 CACHE STRING "SQLite shell of the script tests")
set(MSG_SQLITE_HEADER_DIR "" CACHE PATH "Folder of the host's sqlite3.h; by default the system's")

# As a subproject, this changes nothing of its host's build. That is also why the names have a prefix.
if(PROJECT_IS_TOP_LEVEL)
  if(NOT CMAKE_BUILD_TYPE AND NOT CMAKE_CONFIGURATION_TYPES)
    set(CMAKE_BUILD_TYPE RelWithDebInfo CACHE STRING "" FORCE)
  endif()
  set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
endif()

find_package(Threads REQUIRED)
find_package(PkgConfig REQUIRED)
if(APPLE AND NOT CMAKE_CROSSCOMPILING)
  # Apple's SQLite is built without extensions, and Homebrew keeps its own off the search path.
  list(APPEND CMAKE_PREFIX_PATH /opt/homebrew/opt/sqlite /usr/local/opt/sqlite)
endif()
if(MSG_SQLITE_HEADER_DIR AND NOT EXISTS "${MSG_SQLITE_HEADER_DIR}/sqlite3.h")
  message(FATAL_ERROR "MSG_SQLITE_HEADER_DIR is '${MSG_SQLITE_HEADER_DIR}', where there is no sqlite3.h. "
    "Give the absolute path of the folder that has it.")
endif()
if(MSG_TESTS OR NOT MSG_SQLITE_HEADER_DIR)
  pkg_check_modules(MSG_SQLITE REQUIRED IMPORTED_TARGET sqlite3)
endif()
pkg_check_modules(MSG_PCRE2 IMPORTED_TARGET libpcre2-8>=10.40) # It added properties such as Alphabetic.
if(NOT MSG_PCRE2_FOUND)
  message(FATAL_ERROR "Regular expressions need PCRE2 10.40 or newer, which was not found. "
    "Install libpcre2-dev (Debian, Ubuntu), pcre2-devel (Fedora) or pcre2 (Homebrew).")
endif()
include(MsgMongodb)

# What knows nothing of SQLite is compiled once, for both libraries below.
set(msg_common_rooms src/base src/base/platform src/model src/store src/engine/*)
if(MSG_HAVE_MONGODB)
  list(APPEND msg_common_rooms src/store/mongo src/store/mongo/*)
endif()
msg_glob(msg_common_sources ${msg_common_rooms})
add_library(msg_common OBJECT ${msg_common_sources})
msg_setup(msg_common)
target_link_libraries(msg_common PRIVATE PkgConfig::MSG_PCRE2 msg_mongodb)
set_target_properties(msg_common PROPERTIES C_VISIBILITY_PRESET hidden)

msg_glob(msg_sources src/store/local src/store/local/* ext ext/*)

# The extension: reaches SQLite through the host's API table only.
if(MSG_SANITIZE)
  # This build is only for tests, so it saves a quarter of its time: the extension takes the objects of
  # msg_core, which call SQLite directly, except for the two files that inspect the table.
  set(msg_loadable_sources ext/msg_ext.c src/store/local/db/session.c)
else()
  set(msg_loadable_sources ${msg_sources})
endif()
add_library(msg_loadable OBJECT ${msg_loadable_sources})
msg_setup(msg_loadable)
msg_sqlite_headers(msg_loadable)
target_link_libraries(msg_loadable PRIVATE msg_mongodb)
set_target_properties(msg_loadable PROPERTIES C_VISIBILITY_PRESET hidden)
msg_add_extension(msg $<TARGET_OBJECTS:msg_loadable> $<TARGET_OBJECTS:msg_common>)
if(MSG_SANITIZE)
  target_link_libraries(msg PRIVATE $<LINK_ONLY:msg_core>)
endif()

# The same sources for the static library and the C tests, which call SQLite directly.
add_library(msg_core STATIC ${msg_sources} $<TARGET_OBJECTS:msg_common>)
msg_setup(msg_core)
target_compile_definitions(msg_core PUBLIC SQLITE_CORE)
msg_sqlite_headers(msg_core)
target_link_libraries(msg_core PUBLIC $<TARGET_NAME_IF_EXISTS:PkgConfig::MSG_SQLITE> PkgConfig::MSG_PCRE2
  msg_mongodb m)

include(MsgStatic)

if(MSG_TESTS)
  enable_testing()
  add_subdirectory(tests)
endif()

if(PROJECT_IS_TOP_LEVEL)
  include(MsgInstall)
else() # The host builds only the targets that it links.
  set_target_properties(msg_common msg_loadable msg msg_core msg_static PROPERTIES EXCLUDE_FROM_ALL ON)
endif()
