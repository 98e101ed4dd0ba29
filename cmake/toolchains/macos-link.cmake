# LLD links the extension, because the linker of zig cannot limit the exports. LLD also signs it,
# and stripping it afterwards would break that signature.
set(CMAKE_C_LINKER_WRAPPER_FLAG "")
set(CMAKE_SHARED_LIBRARY_CREATE_C_FLAGS "")
set(CMAKE_C_CREATE_SHARED_LIBRARY "ld64.lld-22 -dylib -arch ${CMAKE_SYSTEM_PROCESSOR} \
-platform_version macos ${oldest_macos} ${oldest_macos} -install_name @rpath/<TARGET_SONAME> \
-headerpad 0x1000 -dead_strip -adhoc_codesign -fatal_warnings <LINK_FLAGS> -o <TARGET> <OBJECTS> \
<LINK_LIBRARIES> \"${zig}/ziglang/lib/libc/darwin/libSystem.tbd\"")
