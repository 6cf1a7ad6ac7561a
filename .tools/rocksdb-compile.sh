#!/usr/bin/env bash
# Builds RocksDB from the pinned librocksdb-sys crate once, as a static library in the user's cache directory.
# Prints the library's directory to stdout, and progress to stderr.
#
# The crate compiles more than 300 files one by one. This unity build puts many sources into each unit, so it parses each header far less
# often. Defines and flags match the crate's build.rs for Linux with the lz4 feature. `cargo build` also works without this script.
# Environment: CXX, AR, MESH30K_MARCH (build for other machines), MESH30K_OPTIMISE (0 compiles faster), MESH30K_JOBS (parallel units),
# XDG_CACHE_HOME.
set -euo pipefail

chunks=24
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cxx=${CXX:-c++}

say() { printf 'rocksdb: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# Compiles one unit. xargs below runs this in a separate process; exit code 255 stops it from starting more.
compile_unit() {
    local unit=$1 log="$BUILD_DIR/$1.log"
    # shellcheck disable=SC2086 # FLAGS is a list of words
    if ! $CXX_COMMAND $FLAGS -c "$BUILD_DIR/$unit.cc" -o "$BUILD_DIR/$unit.o" >"$log" 2>&1; then
        [ -d "$BUILD_DIR" ] || exit 255 # the build was interrupted
        cp "$log" "$FAILED_LOG"
        printf 'rocksdb: unit %s does not compile; compiler output (%s):\n' "$unit" "$FAILED_LOG" >&2
        head -n 20 "$FAILED_LOG" >&2
        exit 255
    fi
    local done_count
    done_count=$(find "$BUILD_DIR" -name '*.o' | wc -l)
    printf 'rocksdb: unit %d of %d done, %d s\n' "$done_count" "$UNITS" "$(($(date +%s) - STARTED))" >&2
}

if [ "${1:-}" = --compile-unit ]; then
    compile_unit "$2"
    exit 0
fi

[ "$(uname -s)" = Linux ] || die "this script supports only Linux"
command -v "$cxx" >/dev/null || die "no C++ compiler '$cxx'; run .tools/setup.sh"

version=$(awk '/^name = "librocksdb-sys"$/ { getline; gsub(/version = |"/, ""); print }' "$root/Cargo.lock")
[ -n "$version" ] || die "Cargo.lock does not list librocksdb-sys"
# The cache path includes the compiler's name, version and target, so that another compiler's library is never linked.
compiler_id=$("$cxx" --version | head -n 1 | tr -cs 'A-Za-z0-9._' '-' | cut -c 1-48 | sed 's/-*$//')-$("$cxx" -dumpmachine)
cache="${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k"
target="$cache/rocksdb-$version-lz4-$compiler_id${MESH30K_MARCH:+-$MESH30K_MARCH}${MESH30K_OPTIMISE:+-O$MESH30K_OPTIMISE}"

echo "$target"
[ ! -f "$target/librocksdb.a" ] || exit 0

mkdir -p "$cache"
exec 9>"$cache/.lock"
if ! flock --nonblock 9; then
    say "another run is building it; waiting"
    flock 9
fi
[ ! -f "$target/librocksdb.a" ] || exit 0

crate_dir() {
    cargo metadata --locked --format-version 1 --manifest-path "$root/Cargo.toml" |
        grep -o "\"manifest_path\":\"[^\"]*/$1[^/\"]*/Cargo.toml\"" | head -n 1 |
        sed 's/^"manifest_path":"//; s#/Cargo.toml"$##'
}
cargo fetch --locked --quiet --manifest-path "$root/Cargo.toml" || die "cargo fetch failed"
source_dir=$(crate_dir librocksdb-sys)
lz4_dir=$(crate_dir lz4-sys)
[ -f "$source_dir/rocksdb_lib_sources.txt" ] || die "no RocksDB source in '$source_dir'"
[ -f "$lz4_dir/liblz4/lib/lz4.h" ] || die "no lz4.h in '$lz4_dir/liblz4/lib'"

# We hold the lock, so any build directory was left by a killed run.
rm -rf "$cache"/.building.*
BUILD_DIR=$(mktemp -d "$cache/.building.XXXXXX")
compilers=
trap '[ -z "$compilers" ] || kill -- "-$compilers" 2>/dev/null; rm -rf "$BUILD_DIR"' EXIT
trap 'exit 130' INT TERM

FLAGS="-std=c++20 -O${MESH30K_OPTIMISE:-2} -fPIC -w -include cstdint -DNDEBUG=1 -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION"
FLAGS="$FLAGS -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT"
FLAGS="$FLAGS -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT"
if [ -n "${MESH30K_MARCH:-}" ]; then
    # For a release: keep local paths out of the library, and let the linker drop unused code.
    FLAGS="$FLAGS -march=$MESH30K_MARCH -ffile-prefix-map=$source_dir/= -ffunction-sections -fdata-sections"
else
    # Use hardware CRC32C if this CPU has it. The library never leaves this machine.
    for pair in sse4_2:-msse4.2 pclmulqdq:-mpclmul; do
        if grep -qw "${pair%%:*}" /proc/cpuinfo; then FLAGS="$FLAGS ${pair#*:}"; fi
    done
fi
FLAGS="$FLAGS -I$source_dir/rocksdb/include -I$source_dir/rocksdb -I$source_dir -I$lz4_dir/liblz4/lib"

# Group consecutive sources into units. build_version.cc comes from the crate, not from RocksDB.
sources=$(grep -v '^util/build_version.cc$' "$source_dir/rocksdb_lib_sources.txt" | grep -c .)
grep -v '^util/build_version.cc$' "$source_dir/rocksdb_lib_sources.txt" | grep . |
    awk -v n="$chunks" -v total="$sources" -v dir="$BUILD_DIR" -v src="$source_dir/rocksdb" '{
        unit = int((NR - 1) * n / total) + 1
        printf "#include \"%s/%s\"\n", src, $1 > sprintf("%s/unit%02d.cc", dir, unit)
    }'
printf '#include "%s/build_version.cc"\n' "$source_dir" >"$BUILD_DIR/version.cc"
# GNU ld reads this library after all crates, and does not go back to lz4-sys. The library therefore has its own LZ4.
for name in lz4 lz4hc; do
    printf '#include "%s/liblz4/lib/%s.c"\n' "$lz4_dir" "$name" >"$BUILD_DIR/$name.cc"
done

# A unit takes up to about 1.5 GiB of memory while it compiles.
jobs=${MESH30K_JOBS:-$(nproc)}
memory_jobs=$(awk '/^MemAvailable/ { print int($2 / 1572864) }' /proc/meminfo)
[ "$jobs" -le "$memory_jobs" ] || jobs=$memory_jobs
[ "$jobs" -ge 1 ] || jobs=1
UNITS=$((chunks + 3))
STARTED=$(date +%s)
FAILED_LOG="$cache/rocksdb-failed.log"
CXX_COMMAND=$cxx
export BUILD_DIR FLAGS UNITS STARTED FAILED_LOG CXX_COMMAND
say "building $version ($sources sources in $UNITS units, $jobs at a time): $target"
say "this happens only once; on two cores at 2 GHz, it takes 6 minutes, or 10 with optimisation"
find "$BUILD_DIR" -name '*.cc' -printf '%f\n' | sed 's/\.cc$//' | sort >"$BUILD_DIR/units"
# Use a separate process group, so that one signal stops all compilers. They must not inherit the lock.
set -m
xargs -P "$jobs" -I{} "${BASH_SOURCE[0]}" --compile-unit {} <"$BUILD_DIR/units" 9>&- &
compilers=$!
set +m
wait "$compilers" || die "the build failed; see $FAILED_LOG"
compilers=

mkdir "$BUILD_DIR/out"
"${AR:-ar}" crs "$BUILD_DIR/out/librocksdb.a" "$BUILD_DIR"/*.o
rm -rf "$target"
mv "$BUILD_DIR/out" "$target"
say "built in $(($(date +%s) - STARTED)) s"
