# The targets for Linux and macOS compile with zig, which brings the headers of their C libraries.
execute_process(COMMAND ${CMAKE_CURRENT_LIST_DIR}/../../packaging/zig.sh 0.17.1
  OUTPUT_VARIABLE zig OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
set(CMAKE_C_COMPILER ${zig}/clang)
set(CMAKE_CXX_COMPILER ${zig}/clang++)
set(CMAKE_AR ${zig}/ar)
set(CMAKE_RANLIB ${zig}/ranlib)

# Unlike other compilers, zig adds debug information and a sanitizer unless it is told not to.
set(CMAKE_C_FLAGS_INIT "-g0 -fno-sanitize=undefined")
set(CMAKE_CXX_FLAGS_INIT ${CMAKE_C_FLAGS_INIT})
