#!/usr/bin/env bash
# Checks two rules that keep builds short. Uses `cargo tree`, which resolves features.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The pure crates and their tests build without RocksDB and libp2p.
for crate in mesh30k-{ledger,consensus,types,chain-core,arrival-core,membership-core,payments,agents-core,tasks-core,models-core,plans-core,api,client}; do
    heavy=$(cargo tree --locked --package "$crate" --edges normal,build,dev --prefix none --format '{p}' |
        grep -E '^(librocksdb-sys|rocksdb|libp2p[a-z-]*) v' | sort -u || true)
    if [ -n "$heavy" ]; then
        printf 'dependency-rules: %s depends on: %s\n' "$crate" "$heavy" >&2
        exit 1
    fi
done

features() {
    cargo tree --locked "$@" --prefix none --format '{p} {f}' | sed 's/ (\*)$//' | sort -u
}

# The tests enable no further feature of the binary's dependencies. Otherwise `make test` would compile their dependents again.
changed=$(comm -23 <(features --package mesh30k --edges normal,build) <(features --workspace --edges normal,build,dev))
if [ -n "$changed" ]; then
    printf 'dependency-rules: the tests build these crates with more features than the binary: %s\n' "$changed" >&2
    exit 1
fi
