# The MongoDB adapter: MSG_MONGODB is AUTO (with it where libmongoc is), ON or OFF. Sets
# MSG_HAVE_MONGODB and makes msg_mongodb, which carries libmongoc 1.23 to 2.x, also as static
# library (MSG_MONGODB_STATIC).
set(MSG_MONGODB AUTO CACHE STRING "MongoDB adapter: AUTO, ON or OFF")
option(MSG_MONGODB_STATIC "Link libmongoc's static library" OFF)
option(MSG_BUNDLED_OPENSSL "Let a static OpenSSL find the certificates of any Linux distribution" OFF)
set_property(CACHE MSG_MONGODB PROPERTY STRINGS AUTO ON OFF)

# The imported target, or nothing. Debian 12 has no .pc file for the static library.
function(msg_find_mongoc out version)
  if(NOT MSG_MONGODB_STATIC)
    pkg_search_module(MSG_MONGOC IMPORTED_TARGET mongoc2 "libmongoc-1.0>=1.23")
  else()
    pkg_search_module(MSG_MONGOC_STATIC IMPORTED_TARGET mongoc2-static "libmongoc-static-1.0>=1.23")
    if(NOT MSG_MONGOC_STATIC_FOUND)
      find_package(mongoc-1.0 1.23 QUIET)
    endif()
  endif()
  foreach(target PkgConfig::MSG_MONGOC PkgConfig::MSG_MONGOC_STATIC mongo::mongoc_static)
    if(TARGET ${target})
      set(${out} ${target} PARENT_SCOPE)
      set(${version} "${MSG_MONGOC_VERSION}${MSG_MONGOC_STATIC_VERSION}${mongoc-1.0_VERSION}" PARENT_SCOPE)
      return()
    endif()
  endforeach()
endfunction()

set(MSG_HAVE_MONGODB OFF)
add_library(msg_mongodb INTERFACE)
if(MSG_MONGODB)
  msg_find_mongoc(mongoc mongoc_version)
  if(mongoc)
    set(MSG_HAVE_MONGODB ON)
    target_link_libraries(msg_mongodb INTERFACE ${mongoc})
    target_compile_definitions(msg_mongodb INTERFACE MSG_HAVE_MONGODB)
    message(STATUS "MongoDB adapter: with libmongoc ${mongoc_version}")
  elseif(MSG_MONGODB STREQUAL "AUTO")
    message(STATUS "MongoDB adapter: without, no libmongoc (1.23 or newer) found")
  else()
    message(FATAL_ERROR "The MongoDB store needs libmongoc 1.23 or newer, which was not found. "
      "Install libmongoc-dev (Debian, Ubuntu), mongo-c-driver-devel (Fedora) or mongo-c-driver "
      "(Homebrew). To build the local store alone, "
      "set MSG_MONGODB=OFF: in the environment for pip and npm, with -D for CMake.")
  endif()
endif()
