#!/usr/bin/env bash
# Runs `cargo check` with these arguments for macOS on Apple silicon. It needs no Apple SDK, and proves only that the types are right.
set -euo pipefail

target=aarch64-apple-darwin
[ -d "$(rustc --print target-libdir --target $target)" ] || rustup target add $target

# Nothing is linked, so the build scripts get a C compiler that does nothing and an empty directory as RocksDB.
export CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true ROCKSDB_LIB_DIR=/nonexistent
# RocksDB's C header needs only the headers that come with libclang. Debian's libclang finds them only for a Linux target.
export BINDGEN_EXTRA_CLANG_ARGS_aarch64_apple_darwin='-ffreestanding --target=aarch64-unknown-linux-gnu'
exec cargo check --target $target "$@"
