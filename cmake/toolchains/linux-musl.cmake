# Cross-builds for Linux with musl 1.2, such as Alpine.
set(libc musl)
include(${CMAKE_CURRENT_LIST_DIR}/linux-common.cmake)
