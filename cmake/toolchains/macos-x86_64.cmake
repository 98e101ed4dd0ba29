# Cross-builds for Macs with an Intel processor.
set(CMAKE_SYSTEM_PROCESSOR x86_64)
include(${CMAKE_CURRENT_LIST_DIR}/macos-common.cmake)
