"""signature.py DYLIB: checks the ad-hoc signature, without which Apple silicon loads no library."""

import hashlib
import struct
import sys
from pathlib import Path

LC_CODE_SIGNATURE = 0x1D
CODE_DIRECTORY = 0xFADE0C02
ADHOC = 0x2


def signature_offset(file):
    [commands] = struct.unpack_from("<I", file, 16)
    at = 32
    for _ in range(commands):
        kind, size, offset = struct.unpack_from("<III", file, at)
        if kind == LC_CODE_SIGNATURE:
            return offset
        at += size
    sys.exit("signature: the library is not signed")


def check(file):
    signed = signature_offset(file)
    [first_blob] = struct.unpack_from(">I", file, signed + 16)
    directory = file[signed + first_blob :]
    magic, _, _, flags, hashes, _, _, pages, limit, hash_size, _, _, page_bits = struct.unpack_from(">9I4B", directory)
    if magic != CODE_DIRECTORY or not flags & ADHOC or limit != signed:
        sys.exit("signature: it is not an ad-hoc signature of the whole library")
    code, page = file[:limit], 1 << page_bits
    expected = b"".join(hashlib.sha256(code[at : at + page]).digest() for at in range(0, limit, page))
    if directory[hashes : hashes + pages * hash_size] != expected:
        sys.exit("signature: the library has changed since it was signed")


check(Path(sys.argv[1]).read_bytes())
