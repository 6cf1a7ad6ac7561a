#!/usr/bin/env bash
# Runs a cargo command with a static, optimised RocksDB, so that its binary needs no file from the cache:
#
#   .tools/with-static-rocksdb.sh cargo build --release
set -euo pipefail

if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
    if directory=$("$(dirname "${BASH_SOURCE[0]}")/rocksdb-compile.sh"); then
        export ROCKSDB_LIB_DIR=$directory
    else
        echo "rocksdb: no prebuilt library; cargo compiles RocksDB itself, which takes longer" >&2
        # This overrides the development library in .cargo/rocksdb.toml.
        export ROCKSDB_COMPILE=1
    fi
fi
exec "$@"
