# The targets for Linux and macOS compile with zig, which brings the headers of their C libraries.
# Version 0.17 describes the libraries of macOS with an architecture that LLD 22 does not know.
execute_process(COMMAND ${CMAKE_CURRENT_LIST_DIR}/../../packaging/zig.sh 0.16.0
  OUTPUT_VARIABLE zig OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
set(CMAKE_C_COMPILER ${zig}/clang)
set(CMAKE_CXX_COMPILER ${zig}/clang++)
set(CMAKE_AR ${zig}/ar)
set(CMAKE_RANLIB ${zig}/ranlib)

# Unlike other compilers, zig adds debug information and a sanitizer unless it is told not to.
set(CMAKE_C_FLAGS_INIT "-g0 -fno-sanitize=undefined")
set(CMAKE_CXX_FLAGS_INIT ${CMAKE_C_FLAGS_INIT})
