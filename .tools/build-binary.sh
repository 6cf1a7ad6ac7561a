#!/usr/bin/env bash
# Builds the mesh30k binary. If RocksDB must be compiled, it compiles beside the Rust crates, because only the linker needs it.
#
#   .tools/build-binary.sh [--static] [CARGO OPTION ...]     .tools/with-rocksdb.sh explains --static
set -euo pipefail
tools=$(dirname "${BASH_SOURCE[0]}")

static=
if [ "${1:-}" = --static ]; then
    static=$1
    shift
fi
build=(cargo build --locked --package mesh30k "$@")

has_prebuilt_library() {
    [ -n "${ROCKSDB_LIB_DIR:-}" ] || { [ -z "$static" ] && "$tools/rocksdb-download.sh" >/dev/null; }
}

if ! has_prebuilt_library && directory=$("$tools/rocksdb-compile.sh" --path) && [ ! -d "$directory" ]; then
    "$tools/rocksdb-compile.sh" &
    compiler=$!
    # A background process ignores Ctrl-C.
    trap 'kill "$compiler" 2>/dev/null' EXIT
    ROCKSDB_LIB_DIR=$directory "${build[@]}" --lib
    # After a failure, with-rocksdb.sh tries again, and then falls back to cargo.
    wait "$compiler" || true
    trap - EXIT
fi
exec "$tools/with-rocksdb.sh" $static "${build[@]}"
