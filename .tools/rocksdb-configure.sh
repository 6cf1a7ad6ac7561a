#!/usr/bin/env bash
# Prepares a RocksDB library for development builds, once for each machine, and names it in .cargo/rocksdb.toml.
# It downloads one if it can. Otherwise it compiles one without optimisation. If both fail, cargo compiles RocksDB itself.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
config=.cargo/rocksdb.toml

# The user's own library takes precedence over the file.
[ -z "${ROCKSDB_LIB_DIR:-}" ] || exit 0

if directory=$(.tools/rocksdb-download.sh || MESH30K_OPTIMISE=0 .tools/rocksdb-compile.sh); then
    printf "[env]\nROCKSDB_LIB_DIR = '''%s'''\n" "$directory" >"$config"
else
    echo "rocksdb: no prebuilt library; cargo compiles RocksDB itself, which takes longer" >&2
    rm -f "$config"
fi
