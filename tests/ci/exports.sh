#!/usr/bin/env bash
# msg.so exports exactly its entry point, links no libsqlite3 and is never unloaded.
# msg.dll exports the same, and imports only from the DLLs that are part of Windows.
set -euo pipefail
so=${1:-${MSG_SO:?}}
rc=0
complain() { echo "exports: $*" && rc=1; }

if [[ $so == *.dll ]]; then
  headers=$(x86_64-w64-mingw32-objdump -p "$so")
  exported=$(sed -n '/^\[Ordinal\/Name Pointer\] Table/,/^$/s/^\t.* //p' <<<"$headers" | tr '\n' ' ')
  [[ $exported == "sqlite3_msg_init " ]] || complain "exported: $exported"
  foreign=$(sed -n 's/^\tDLL Name: //p' <<<"$headers" | sed -E '/^(kernel32|advapi32|ntdll|bcrypt|msvcrt)\.dll$/Id')
  [[ -z $foreign ]] || complain "imports from: $foreign"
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
