#!/usr/bin/env bash
# Runs a command with the compilers and flags of a release:  with-toolchain.sh x86_64|aarch64 COMMAND...
# The output needs glibc 2.28, runs on every CPU of that architecture and contains no local paths.
set -euo pipefail

rust=1.100.1
gcc=14.3.0
binutils=2.45.1
glibc=2.28
arch=${1:?usage: with-toolchain.sh ARCHITECTURE COMMAND...}
shift
target=$arch-unknown-linux-gnu
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd -P)
toolchain=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/toolchain-$arch-$gcc-$binutils-$glibc

die() { printf 'release: %s\n' "$*" >&2; exit 1; }
rustc_says() { rustc -vV | sed -n "s/^$1: //p"; }

[ "$(uname -s)" = Linux ] || die "releases are built on Linux, not on $(uname -s)"
case $arch in
x86_64) platform=linux-64 march=x86-64 ;;
aarch64) platform=linux-aarch64 march=armv8-a ;;
*) die "the architecture is '$arch'; expected x86_64 or aarch64" ;;
esac
[ "$(rustc_says release)" = $rust ] ||
    die "Rust $(rustc_says release) would not reproduce a build by $rust; install that version and set RUSTUP_TOOLCHAIN=$rust"

[ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target" >&2 ||
    die "Rust's standard library for $target is missing, and rustup cannot install it"

if [ ! -e "$toolchain/.ready" ]; then
    command -v micromamba >/dev/null || die "the compiler for glibc $glibc comes from conda-forge; install micromamba"
    micromamba create --quiet --yes --prefix "$toolchain" --override-channels --channel conda-forge \
        "gxx_impl_$platform=$gcc" "binutils_impl_$platform=$binutils" "sysroot_$platform=$glibc" >&2
    # By default this compiler links programs against the C++ library in its own directory.
    sed -i 's/-rpath [^ }]*//g' "$toolchain"/lib/gcc/*/*/specs
    find "$toolchain" -name libstdc++.so -delete
    touch "$toolchain/.ready"
fi

cargo_home=${CARGO_HOME:-$HOME/.cargo}
# The last matching prefix wins.
prefixes=("$root=." "$cargo_home=/cargo" "$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc_says commit-hash)")
tool=$arch-conda-linux-gnu
unset ROCKSDB_LIB_DIR CARGO_ENCODED_RUSTFLAGS CXXFLAGS "${!CARGO_PROFILE_@}"
export LC_ALL=C PATH=$toolchain/bin:$PATH CC=$tool-gcc CXX=$tool-g++ AR=$tool-ar MESH30K_MARCH=$march ROCKSDB_STATIC=1
export CFLAGS="-march=$march ${prefixes[*]/#/-ffile-prefix-map=}"
export RUSTFLAGS="-Clinker=$CC ${prefixes[*]/#/--remap-path-prefix=}" CARGO_INCREMENTAL=0
export CARGO_BUILD_TARGET=$target CARGO_TARGET_DIR=$root/target
# RocksDB's C header needs only the headers that come with libclang.
export BINDGEN_EXTRA_CLANG_ARGS=-ffreestanding
exec "$@"
