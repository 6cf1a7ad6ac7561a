#!/usr/bin/env bash
# Compiles and packages the release of this commit in target/publish:  build.sh [ARCHITECTURE...]   (default: x86_64 aarch64)
# See docs/internals/releasing.md.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

here=.tools/release
out=target/publish
[ $# -gt 0 ] || set -- x86_64 aarch64

die() { printf 'release: %s\n' "$*" >&2; exit 1; }

check_inputs() {
    [ -z "$(git status --porcelain)" ] || die "the working tree has uncommitted changes, so the build would not be reproducible; commit or stash them"
    # Only a trial build may leave the variable unset.
    [ -z "${MESH30K_RELEASE_KEYS+set}" ] || $here/check-keys.sh
    [[ " $* " = *" $(uname -m) "* ]] || die "add $(uname -m) to the architectures, because that binary writes the man pages"
    $here/package.sh --check-tools
}

check_inputs "$@"
programs=()
for arch in "$@"; do
    program=target/$arch-unknown-linux-gnu/dist/mesh30k
    # If this failed in the next step, cargo would compile RocksDB with other flags.
    $here/with-toolchain.sh "$arch" .tools/rocksdb-compile.sh >/dev/null
    $here/with-toolchain.sh "$arch" .tools/with-static-rocksdb.sh cargo build --locked --profile dist --package mesh30k
    $here/check-portable.sh "$program"
    programs+=("$program")
done
rm -rf $out
$here/package.sh $out "${programs[@]}"
