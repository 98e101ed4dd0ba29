# What both macOS targets share. The compiler is zig, which brings Apple's headers and the list of
# the functions in libSystem.
set(CMAKE_SYSTEM_NAME Darwin)
set(oldest_macos 13.0) # packaging/dist.sh reads it from the library for the tags of the wheels.
execute_process(COMMAND ${CMAKE_CURRENT_LIST_DIR}/../../packaging/zig.sh 0.15.2
  OUTPUT_VARIABLE zig OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
set(CMAKE_C_COMPILER ${zig}/clang)
set(CMAKE_AR ${zig}/ar)
set(CMAKE_RANLIB ${zig}/ranlib)
set(CMAKE_INSTALL_NAME_TOOL false) # CMake insists on this tool, but these builds never run it.
string(REPLACE arm64 aarch64 CMAKE_C_COMPILER_TARGET ${CMAKE_SYSTEM_PROCESSOR}-macos.${oldest_macos})

# Unlike other compilers, zig adds debug information and a sanitizer unless it is told not to.
set(CMAKE_C_FLAGS_INIT "-g0 -fno-sanitize=undefined")

set(CMAKE_USER_MAKE_RULES_OVERRIDE ${CMAKE_CURRENT_LIST_DIR}/macos-link.cmake)
