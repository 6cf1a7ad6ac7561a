#!/usr/bin/env bash
# Runs a command with a RocksDB library in its environment, so that cargo does not compile one:
#
#   .tools/with-rocksdb.sh cargo build              downloads a shared library if it can, and otherwise compiles a static one
#   .tools/with-rocksdb.sh --static cargo build     always uses the static one, so that the binary does not depend on the cache
#
# Either library is prepared once for each machine. If both fail, cargo compiles RocksDB itself.
set -euo pipefail
tools=$(dirname "${BASH_SOURCE[0]}")

allow_shared=yes
if [ "${1:-}" = --static ]; then
    allow_shared=no
    shift
fi

if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
    if [ "$allow_shared" = yes ] && variables=$("$tools/rocksdb-download.sh"); then
        eval "$variables"
    elif "$tools/rocksdb-compile.sh"; then
        ROCKSDB_LIB_DIR=$("$tools/rocksdb-compile.sh" --path)
        export ROCKSDB_LIB_DIR
    else
        echo "rocksdb: no prebuilt library; cargo compiles RocksDB itself, which takes longer" >&2
    fi
fi
exec "$@"
