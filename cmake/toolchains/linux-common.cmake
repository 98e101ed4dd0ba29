# Both Linux targets share these settings. They are built for the processor of this machine.
set(CMAKE_SYSTEM_NAME Linux)
cmake_host_system_information(RESULT CMAKE_SYSTEM_PROCESSOR QUERY OS_PLATFORM)
include(${CMAKE_CURRENT_LIST_DIR}/zig.cmake)
set(CMAKE_C_COMPILER_TARGET ${CMAKE_SYSTEM_PROCESSOR}-linux-${libc})
set(CMAKE_CXX_COMPILER_TARGET ${CMAKE_C_COMPILER_TARGET})

# zig protects the stack of optimised code only on request.
string(APPEND CMAKE_C_FLAGS_INIT " -fstack-protector-strong -ffunction-sections -fdata-sections")
set(CMAKE_CXX_FLAGS_INIT ${CMAKE_C_FLAGS_INIT})
set(CMAKE_MODULE_LINKER_FLAGS_INIT -Wl,--gc-sections)
set(CMAKE_SKIP_RPATH ON)
