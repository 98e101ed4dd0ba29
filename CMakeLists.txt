cmake_minimum_required(VERSION 3.25)
project(sqlite_msg VERSION 0.5.0 LANGUAGES C)
list(APPEND CMAKE_MODULE_PATH ${CMAKE_CURRENT_SOURCE_DIR}/cmake)
include(GNUInstallDirs)
include(MsgBuild)

option(MSG_WERROR "Warnings are errors" OFF)
option(MSG_FUZZ "Build the libFuzzer targets (clang)" OFF)
option(MSG_TESTS "Build the tests" ON)
set(MSG_SANITIZE "" CACHE STRING "'', 'address,undefined' or 'thread'")
set(MSG_SQLITE3 sqlite3 CACHE STRING "SQLite shell of the script tests")
set(MSG_PYTHON /usr/bin/python3 CACHE FILEPATH "Interpreter of the script tests")

if(NOT CMAKE_BUILD_TYPE AND NOT CMAKE_CONFIGURATION_TYPES)
  set(CMAKE_BUILD_TYPE RelWithDebInfo CACHE STRING "" FORCE)
endif()
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)

find_package(Threads REQUIRED)
find_package(PkgConfig REQUIRED)
if(APPLE AND NOT CMAKE_CROSSCOMPILING)
  # Apple's SQLite is built without extensions, and Homebrew keeps its own off the search path.
  list(APPEND CMAKE_PREFIX_PATH /opt/homebrew/opt/sqlite /usr/local/opt/sqlite)
endif()
pkg_check_modules(SQLITE3 REQUIRED IMPORTED_TARGET sqlite3)
pkg_check_modules(PCRE2 IMPORTED_TARGET libpcre2-8>=10.40) # It added properties such as Alphabetic.
if(NOT PCRE2_FOUND)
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
target_link_libraries(msg_common PRIVATE PkgConfig::PCRE2 msg_mongodb)
set_target_properties(msg_common PROPERTIES C_VISIBILITY_PRESET hidden)

msg_glob(msg_sources src/store/local src/store/local/* ext ext/*)

# The extension: reaches SQLite through the host's API table only.
add_library(msg_loadable OBJECT ${msg_sources})
msg_setup(msg_loadable)
msg_sqlite_headers(msg_loadable)
target_link_libraries(msg_loadable PRIVATE msg_mongodb)
set_target_properties(msg_loadable PROPERTIES C_VISIBILITY_PRESET hidden)
msg_add_extension(msg $<TARGET_OBJECTS:msg_loadable> $<TARGET_OBJECTS:msg_common>)

# The same sources for C tests and the static library, on the system's SQLite.
add_library(msg_core STATIC ${msg_sources} $<TARGET_OBJECTS:msg_common>)
msg_setup(msg_core)
target_compile_definitions(msg_core PUBLIC SQLITE_CORE)
target_link_libraries(msg_core PUBLIC PkgConfig::SQLITE3 PkgConfig::PCRE2 msg_mongodb m)

if(MSG_TESTS)
  enable_testing()
  add_subdirectory(tests)
endif()

include(MsgInstall)
