#!/usr/bin/env bash
# Checks that the pure crates and their tests build without RocksDB and libp2p. Uses `cargo tree`, which resolves features.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

for crate in mesh30k-{ledger,consensus,types,chain-core,arrival-core,membership-core,payments,agents-core,tasks-core,models-core,plans-core,api,client}; do
    heavy=$(cargo tree --locked --package "$crate" --edges normal,build,dev --prefix none --format '{p}' |
        grep -E '^(librocksdb-sys|rocksdb|libp2p[a-z-]*) v' | sort -u || true)
    if [ -n "$heavy" ]; then
        printf 'light-crates: %s depends on: %s\n' "$crate" "$heavy" >&2
        exit 1
    fi
done
