#!/usr/bin/env bash
# walls.sh [ROOT]: the walls between the rooms (a room includes only rooms above it), and
# the calls that src/ and ext/ never make; files do not call each other in a circle.
# Each violation is one line "wall RULE: FILE: TEXT".
# With MSG_BUILD set, every test file must also be registered there with ctest.
set -euo pipefail
cd "${1:-${MSG_SOURCE:-$(dirname "$0")/../..}}"
cc=${CC:-cc}
violations=0
mongoc=$(pkg-config --cflags mongoc2 2>/dev/null || pkg-config --cflags libmongoc-1.0 2>/dev/null) || true

complain() { # RULE FILE TEXT
  echo "wall $1: $2: $3"
  violations=$((violations + 1))
}

# The table of include rules. A row names a folder, then the other folders that its files may
# include. The names are shell patterns, and the first row that matches a file or its folder counts.
P=src/base/platform
S="src/base $P src/model src/store" L=src/store/local M=src/store/mongo
CORE="$M/format $M/client $M/catalog $M/lifecycle"
E=src/engine
WRITE="$S $E/node $E/outbox $E/flow $E/dispatch $E/write"
EXT="$S $E/* ext/host"
mapfile -t RULES <<TABLE
$P              src/base
src/base        $P
src/model       src/base
src/store       src/base src/model
$L/db           $S
$L/outbox       $S $L/db
$L/lifecycle    $S $L/db
$L/membership   $S $L/db $L/lifecycle
$L/delivery     $S $L/db $L/lifecycle
$L/admin        $S $L/db $L/lifecycle $L/membership $L/delivery
$L/watch        $S $L/db $L/lifecycle
$L              $S $L/*
$M/format       $S
$M/client       $S $M/format
$M/catalog      $S $M/format $M/client
$M/lifecycle    $S $CORE
$M/membership   $S $CORE
$M/producer     $S $CORE
$M/consumer     $S $CORE $M/membership
$M/admin        $S $CORE $M/membership
$M/watch        $S $CORE $M/membership $M/producer $M/consumer $M/admin
$M              $S $CORE $M/membership $M/producer $M/consumer $M/admin $M/watch
$E/node         $S
$E/outbox       $S $E/node
$E/flow         $S $E/node $E/outbox
$E/dispatch     $S $E/node $E/outbox
$E/write        $WRITE
$E/coordination $WRITE
$E/receive      $WRITE $E/coordination
$E/cache        $S $E/node
$E/worker       $S $E/node $E/dispatch
$E/monitor      $S $E/node $E/flow $E/outbox $E/coordination
ext/host        $EXT
ext/connection  $EXT
ext/convert     $EXT ext/connection
ext/transaction $EXT ext/connection ext/convert
ext/worker      $EXT ext/connection ext/convert ext/transaction
ext/functions   $EXT ext/connection ext/convert ext/transaction ext/worker
ext/vtab        $EXT ext/connection ext/convert ext/transaction ext/worker ext/functions
ext/monitor     $EXT ext/connection ext/transaction ext/functions ext/vtab
ext/mongo_store.c $EXT ext ext/* $L/outbox $M
ext/msg_ext.c   $EXT ext ext/* $L $L/db $L/outbox $M
ext             $EXT ext/*
TABLE

# Only the platform layer may include other headers of the system.
PORTABLE_HEADERS='assert|ctype|errno|float|inttypes|limits|math|pcre2|string|time'
PORTABLE_HEADERS+='|std(align|arg|atomic|bool|def|int|io|lib)'

# Sets `allowed` to the folders that FILE may include. Fails if the table has no row for FILE.
find_rule() { # FILE
  local row
  for row in "${RULES[@]}"; do
    # shellcheck disable=SC2053 # the right side is a pattern
    if [[ $1 == "${row%% *}" || ${1%/*} == ${row%% *} ]]; then
      read -ra allowed <<<"$row"
      return 0
    fi
  done
  return 1
}

check_include() { # FILE ROOM QUOTE HEADER
  local file=$1 room=$2 quote=$3 header=$4 target pattern
  case $header in
  sqlite3.h | sqlite3ext.h)
    [[ $file == ext/* || $file == $L/* ]] || complain sqlite "$file" "$header"
    return
    ;;
  mongoc.h | bson.h | mongoc/* | bson/* | mongoc-*/* | bson-*/*)
    [[ $file == $M/* ]] || complain mongo "$file" "$header"
    return
    ;;
  pthread.h | threads.h | semaphore.h)
    [[ $file == $P/thread_posix.c ]] || complain thread "$file" "$header"
    return
    ;;
  esac
  if [[ $quote != '"' ]]; then
    [[ $room == "$P" || $header =~ ^($PORTABLE_HEADERS)\.h$ ]] || complain platform "$file" "$header"
    return
  fi
  target=src/$header
  [[ $header == ext/* ]] && target=$header
  if [[ ! -f $target || $target == *..* ]]; then
    complain path "$file" "\"$header\" is not written as ROOM/FILE.h"
    return
  fi
  for pattern in "${allowed[@]}"; do
    # shellcheck disable=SC2053 # the right side is a pattern
    [[ ${target%/*} != $pattern ]] || return 0
  done
  complain room "$file" "$room may not include $header"
}

check_includes() { # FILE...
  local file quote header current='' allowed=()
  for file; do
    find_rule "$file" || complain place "$file" "its folder has no row in tests/ci/walls.sh"
  done
  while read -r file quote header; do
    [[ $file == "$current" ]] || find_rule "$file" || continue
    current=$file
    check_include "$file" "${file%/*}" "$quote" "$header"
  done < <(perl -ne 'print "$ARGV $1 $2\n" if /^\s*#\s*include\s*([<"])([^>"]+)/' "$@")
}

# Prints "RULE FILE WORDS" for each rule that a file breaks. Comments and literals do not count,
# nor members (x.free, x->free).
forbidden_words() { # FILE...
  perl -0777 -ne '
    my %rules = (output => q{(?:v?f?d?printf|f?puts|putchar|perror|abort|_?exit)\s*\(|std(?:err|out)\b});
    $rules{memory} = q{(?:malloc|free|calloc|realloc|reallocarray|strdup|strndup|v?asprintf)\s*\(}
      if $ARGV ne "src/base/mem.c";
    $rules{locale} = q{(?:strn?casecmp|strcasestr|tolower|toupper)\s*\(};
    $rules{thread} = q{pthread_\w+} if $ARGV ne "src/base/platform/thread_posix.c";
    $rules{sqlite} = q{sqlite3_\w+} if $ARGV !~ m{^(ext|src/store/local)/};
    # These are the macros that name a system, and the functions of the portable headers that some
    # system lacks or implements differently.
    $rules{platform} = q{_+(?i:win(?:32|64)|apple|mach|linux|gnu_linux|unix|elf|glibc|mingw\d*|cygwin|msc_ver|\w*bsd)_*\b|}
      . q{(?:atexit|(?:secure_)?getenv|(?:put|set|unset)env|fopen|realpath|mkstemp|s?random|rand_r|strto(?:d|f|ld)|atof}
      . q{|clock_gettime|nanosleep|(?:gm|local)time(?:_r)?|timegm|mktime|strftime|strerror_r}
      . q{|memmem|memrchr|strchrnul|strsep|stpn?cpy|qsort_r|getline|open_memstream)\s*\(}
      if $ARGV !~ m{^src/base/platform/};
    s{/\*.*?\*/|//[^\n]*|"(?:\\.|[^"\\])*"|\x27(?:\\.|[^\x27\\])*\x27}{ }gs;
    for my $rule (sort keys %rules) {
      my %seen;
      my @hits = grep { !$seen{$_}++ } /(?<![\w.>])($rules{$rule})/g;
      print "$rule $ARGV @hits\n" if @hits;
    }' "$@"
}

check_words() { # FILE...
  local found rule file hits
  found=$(forbidden_words "$@")
  while read -r rule file hits; do
    [[ -z $rule ]] || complain "$rule" "$file" "$hits"
  done <<<"$found"
}

# Prints "FILE OTHERS" for each file that a call of its own comes back to.
circles() { # FILE...
  perl -e '
    my (%code, %home, %calls);
    local $/;
    for my $file (@ARGV) {
      open(my $in, "<", $file) or die "$file: $!";
      $code{$file} = <$in>;
      $code{$file} =~ s{/\*.*?\*/|//[^\n]*|"(?:\\.|[^"\\])*"|\x27(?:\\.|[^\x27\\])*\x27}{ }gs;
      $home{$1} = $file while $code{$file} =~ /^(?!static\b)\w[\w\s*]*?\b(msg_\w+)\s*\([^;{}]*\)\s*\{/mg;
    }
    for my $file (@ARGV) {
      $calls{$file}{$home{$_}} = 1 for grep { $home{$_} } $code{$file} =~ /\b(msg_\w+)\b/g;
      delete $calls{$file}{$file};
    }
    my %reach; # from a file, by any way
    for my $file (@ARGV) {
      my @next = keys %{$calls{$file}};
      while (my $to = shift @next) { push @next, keys %{$calls{$to}} if !$reach{$file}{$to}++; }
    }
    for my $file (@ARGV) {
      my @others = grep { $_ ne $file && $reach{$file}{$_} && $reach{$_}{$file} } sort @ARGV;
      print "$file @others\n" if @others;
    }' "$@"
}

check_circles() { # FILE...
  local file others
  while read -r file others; do
    [[ -z $file ]] || complain circle "$file" "calls in a circle with $others"
  done < <(circles "$@")
}

# A header needs nothing before it, and may come twice.
check_header() { # FILE
  local name=${1#src/} output mongodb=()
  # The build already proves this for a guarded header that its own source file includes first.
  if [[ -f ${1%.h}.c && $(grep -hm1 '^#' "${1%.h}.c" "$1") == "#include \"$name\""$'\n#ifndef '* ]]; then
    return 0
  fi
  if [[ $name == store/mongo/* ]]; then
    [[ -n $mongoc ]] || return 0 # without libmongoc nothing compiles it
    # shellcheck disable=SC2206 # a list of words
    mongodb=(${mongoc//-I/-isystem })
  fi
  output=$(printf '#include "%s"\n#include "%s"\n' "$name" "$name" |
    "$cc" -x c -std=c23 -D_GNU_SOURCE -DMSG_VERSION='""' -Wall -Wextra -Werror -Wno-unused \
      -fsyntax-only -Isrc -I. "${mongodb[@]}" - 2>&1) || complain header "$1" "$(grep -m1 -E 'error|warning' <<<"$output")"
}

# The names of the build's tests. Asked there, ctest would begin the log of the run anew that we are in.
known_tests() {
  local folder
  folder=$(mktemp -d)
  echo "subdirs(\"$MSG_BUILD\")" >"$folder/CTestTestfile.cmake"
  ctest --test-dir "$folder" -N | sed -nE 's/^ *Test +#[0-9]+: //p'
  rm -rf "$folder"
}

# A test file must have a name that the build picks up and, given a build, be known to ctest.
check_tests() {
  local file folder name known='' without_mongodb=
  if [[ -n ${MSG_BUILD:-} ]]; then
    known=$(known_tests)
    [[ $'\n'$known$'\n' == *$'\n'mongo.start$'\n'* ]] || without_mongodb=yes
  fi
  while read -r file; do
    folder=${file#tests/} && folder=${folder%%/*} && name=${file##*/}
    case $folder/$name in
    unit/test_*.c | contract/test_*.c | engine/test_*.c | ext/test_*.c | mongo/test_*.c) ;;
    sql/test_*.sh | hosts/test_*.sh | faults/test_*.sh | mongo/test_*.sh) ;;
    sql/test_*.py | hosts/test_*.py | faults/test_*.py | mongo/test_*.py)
      grep -qE '\bmain\(' "$file" || complain test "$file" "its cases never run; end it with support.main()"
      ;;
    hosts/host_*.c | faults/host_*.c | mongo/host_*.c | fuzz/fuzz_*.c | bench/*.c | support/*.c) continue ;;
    clock/shared_clock.c) continue ;;
    windows/test_mongodb.py) continue ;; # Only the build for Windows has this test.
    packages/test_*.py | packages/orders.c | distant/test_*.py | drivers/test_*.py | embedding/test_*.py) continue ;; # tests/ci/packages.sh runs these
    contract/contract*.c) continue ;;
    *.c | */test_*) complain test "$file" "no build rule picks up this name" && continue ;;
    *) continue ;;
    esac
    [[ -z $without_mongodb || $folder/$name != mongo/* && $name != test_mongo* ]] || continue
    name=${name#test_} && name=$folder.${name%.*}
    [[ -z $known || $'\n'$known$'\n' == *$'\n'$name$'\n'* ]] ||
      complain test "$file" "ctest does not know $name"
  done < <(find tests -type f \( -name '*.c' -o -name 'test_*' \) | sort)
}

mapfile -t sources < <(find src ext -type f -name '*.c' | sort)
mapfile -t headers < <(find src ext -type f -name '*.h' | sort)
check_includes "${sources[@]}" "${headers[@]}"
check_words "${sources[@]}" "${headers[@]}"
check_circles "${sources[@]}"
for header in "${headers[@]}"; do
  check_header "$header"
done
check_tests
((violations == 0)) || { echo "$violations violations" && exit 1; }
