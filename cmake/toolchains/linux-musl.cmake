# Cross-builds for Linux with musl 1.2, such as Alpine.
set(libc musl)
include(${CMAKE_CURRENT_LIST_DIR}/linux-common.cmake)

# Test programs are linked as on Alpine: they can load libraries, and their threads get small stacks.
set(CMAKE_EXE_LINKER_FLAGS_INIT "-dynamic -Wl,-z,stack-size=131072")
