# Cross-builds for Macs with Apple silicon.
set(CMAKE_SYSTEM_PROCESSOR arm64)
include(${CMAKE_CURRENT_LIST_DIR}/macos-common.cmake)
