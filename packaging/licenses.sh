#!/usr/bin/env bash
# licenses.sh EXTENSION BUNDLE: copies the licence of each library in the folder BUNDLE to
# BUNDLE/licenses. EXTENSION is the build that still links the system's copies of those libraries.
set -euo pipefail
extension=$1 bundle=$2

ldd "$extension" | awk '$2 == "=>" { print $3 }' | while read -r path; do
  file=$(basename "$(realpath "$path")")
  name=${file%%.*}
  # auditwheel puts a hash of eight digits before the first dot of a library's name.
  compgen -G "$bundle/$name-????????.*" >/dev/null || continue
  package=$(dpkg-query --search "*/$file" 2>/dev/null | sed -n '1s/:.*//p') || true
  copyright=/usr/share/doc/$package/copyright
  if [[ ! -f $copyright ]]; then
    echo "warning: no Debian package has the licence of $path; add it before you distribute" >&2
    continue
  fi
  install -D -m 644 "$copyright" "$bundle/licenses/$name.txt"
done

# Debian's copyright files refer to this folder for the full texts of the common licences.
[[ ! -d $bundle/licenses ]] || cp -rL /usr/share/common-licenses "$bundle/licenses"
