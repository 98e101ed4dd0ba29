#!/usr/bin/env bash
# msg.so exports exactly its entry point, links no libsqlite3 and is never unloaded.
# msg.dll exports the same, and imports only from the DLLs that are part of Windows.
# msg.dylib exports the same, binds every other symbol to libSystem, and has a valid signature.
set -euo pipefail
so=${1:-${MSG_SO:?}}
rc=0
complain() { echo "exports: $*" && rc=1; }

if [[ $so == *.dll ]]; then
  headers=$(x86_64-w64-mingw32-objdump -p "$so")
  exported=$(sed -n '/^\[Ordinal\/Name Pointer\] Table/,/^$/s/^\t.* //p' <<<"$headers" | tr '\n' ' ')
  [[ $exported == "sqlite3_msg_init " ]] || complain "exported: $exported"
  foreign=$(sed -n 's/^\tDLL Name: //p' <<<"$headers" |
    sed -E '/^(kernel32|user32|advapi32|ntdll|bcrypt|msvcrt|crypt32|secur32|dnsapi|ws2_32)\.dll$/Id')
  [[ -z $foreign ]] || complain "imports from: $foreign"
  exit $rc
fi

if [[ $so == *.dylib ]]; then
  exported=$(llvm-objdump-22 --macho --exports-trie "$so" | awk '/^0x/ {print $2}' | tr '\n' ' ')
  [[ $exported == "_sqlite3_msg_init " ]] || complain "exported: $exported"
  libraries=$(llvm-objdump-22 --macho --dylibs-used "$so" | awk '/^\t/ {print $1}' | tr '\n' ' ')
  [[ $libraries == "@rpath/msg.dylib /usr/lib/libSystem.B.dylib " ]] || complain "names the libraries: $libraries"
  # A weak symbol is one that the oldest supported macOS may lack.
  loose=$(llvm-nm-22 -m --undefined-only "$so" | sed -E '/\(undefined\) external \S+ \(from libSystem\)$/d')
  [[ -z $loose ]] || complain "weak or left to dynamic lookup: $loose"
  python3 "$(dirname "$0")/signature.py" "$so" || rc=1
  exit $rc
fi

exported=$(nm -D --defined-only "$so" | awk '{print $NF}' | sort | tr '\n' ' ')
[[ $exported == "sqlite3_msg_init " ]] || complain "exported: $exported"
unresolved=$(nm -D --undefined-only "$so" | awk '$NF ~ /^sqlite3_/ {print $NF}' | tr '\n' ' ')
[[ -z $unresolved ]] || complain "reaches SQLite around the API table: $unresolved"
dynamic=$(readelf -dW "$so")
[[ $dynamic != *libsqlite3* ]] || complain "links libsqlite3"
[[ $dynamic == *NODELETE* ]] || complain "linked without -z nodelete"
exit $rc
