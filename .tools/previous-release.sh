#!/usr/bin/env bash
# Builds the previous release from this repository's history for `make soak`, and prints the path of its binary. Does nothing else if it
# was built before, or if MESH30K_PREVIOUS names a binary of that release.
set -euo pipefail
# Release 0.1.0
commit=d33a9bdedf09413261426d6da59429571db267a8

if [ -n "${MESH30K_PREVIOUS:-}" ]; then
    realpath -e "$MESH30K_PREVIOUS"
    exit
fi

cd "$(dirname "${BASH_SOURCE[0]}")/.."
folder=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/release-$commit
if [ ! -x "$folder/mesh30k" ]; then
    if ! git cat-file -e "$commit^{commit}"; then
        echo "This checkout lacks commit $commit. Run 'git fetch --unshallow', or set MESH30K_PREVIOUS to a binary of that commit." >&2
        exit 1
    fi

    # An interrupted build continues, because git gives the files the commit's time.
    mkdir -p "$folder/source"
    git archive "$commit" | tar --extract --directory "$folder/source"
    # Without this file, cargo compiles RocksDB.
    [ ! -f .cargo/rocksdb.toml ] || cp .cargo/rocksdb.toml "$folder/source/.cargo"
    (cd "$folder/source" && cargo build --locked --package mesh30k --target-dir target >&2)
    mv "$folder/source/target/debug/mesh30k" "$folder/mesh30k"
    rm -rf "$folder/source"
fi
echo "$folder/mesh30k"
