# Cross-builds for Linux with glibc 2.28 or newer.
set(libc gnu.2.28)
include(${CMAKE_CURRENT_LIST_DIR}/linux-common.cmake)
