# What both macOS targets share. The compiler is zig, which brings Apple's headers and the list of
# the functions in libSystem.
set(CMAKE_SYSTEM_NAME Darwin)
set(oldest_macos 13.0) # packaging/dist.sh reads it from the library for the tags of the wheels.
include(${CMAKE_CURRENT_LIST_DIR}/zig.cmake)
set(CMAKE_INSTALL_NAME_TOOL false) # CMake insists on this tool, but these builds never run it.
string(REPLACE arm64 aarch64 CMAKE_C_COMPILER_TARGET ${CMAKE_SYSTEM_PROCESSOR}-macos.${oldest_macos})

set(CMAKE_USER_MAKE_RULES_OVERRIDE ${CMAKE_CURRENT_LIST_DIR}/macos-link.cmake)
