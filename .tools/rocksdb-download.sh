#!/usr/bin/env bash
# Installs conda-forge's shared build of the pinned RocksDB version in the user's cache directory, and prints its directory.
#
# A binary that links this library loads it from the cache, so it is only for development. `make install` and releases use
# .tools/rocksdb-compile.sh. Exits with 1 if micromamba is missing or conda-forge has no such build for this machine.
# Environment: XDG_CACHE_HOME.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
die() { printf 'rocksdb: %s\n' "$*" >&2; exit 1; }

# The version of librocksdb-sys ends with the version of RocksDB, as in 0.19.0+11.8.1.
version=$(awk '/^name = "librocksdb-sys"$/ { getline; gsub(/.*\+|"/, ""); print }' "$root/Cargo.lock")
[ -n "$version" ] || die "Cargo.lock does not list librocksdb-sys"
cache="${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k"
prefix="$cache/rocksdb-$version-conda-forge"
# The linker searches only this directory, so it cannot pick up any of the environment's other libraries.
link_dir="$prefix/link"
library="$link_dir/librocksdb.so"

download() {
    rm -rf "$prefix"
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge \
        "rocksdb=$version=*default" patchelf >&2 || die "cannot install RocksDB $version from conda-forge"
    mkdir "$link_dir"
    cp --dereference "$prefix/lib/librocksdb.so" "$library.new"
    # The linker copies the soname into the binary. With an absolute one, the binary needs neither an rpath nor LD_LIBRARY_PATH.
    "$prefix/bin/patchelf" --set-soname "$library" "$library.new"
    "$prefix/bin/patchelf" --force-rpath --set-rpath "$prefix/lib" "$library.new"
    mv "$library.new" "$library"
}

if [ ! -f "$library" ]; then
    [ "$(uname -s)" = Linux ] && command -v micromamba >/dev/null || exit 1
    mkdir -p "$cache"
    exec 9>"$prefix.lock"
    flock 9
    [ -f "$library" ] || download
fi
echo "$link_dir"
