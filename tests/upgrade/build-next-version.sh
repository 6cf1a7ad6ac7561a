#!/usr/bin/env bash
# Builds mesh30k with next-version.patch, and prints the path of the binary.
#
#   tests/upgrade/build-next-version.sh           builds it, unless it is newer than the development binary and the patch
#   tests/upgrade/build-next-version.sh --check   only checks that the patch applies
#
# Run `make build-tests` first, with the same environment. Then only the patched crates and their dependents are compiled.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
patch=$PWD/tests/upgrade/next-version.patch

# Inside another repository, git would take the paths as relative to that one, and silently skip them.
apply() {
    GIT_CEILING_DIRECTORIES=$(dirname "$(pwd -P)") git apply --unidiff-zero --recount "$@" "$patch"
}

if [ "${1:-}" = --check ]; then
    apply --check
    exit
fi

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
binary=$target/next-version/mesh30k
work=$target/next-version/work
if [ "$binary" -nt "$target/debug/mesh30k" ] && [ "$binary" -nt "$patch" ]; then
    echo "$binary"
    exit
fi

# Cargo decides by modification times what to compile, so all copies keep theirs.
rm -rf "$target/next-version"
mkdir -p "$work/tree" "$work/target/debug/deps"
tar --create --format=posix --exclude=./target --exclude=./.git . | tar --extract --directory "$work/tree"

# In a shared target directory, cargo would take the patched crates for those of the product. The workspace's libraries are copied
# rather than linked, because some of them are compiled again.
if [ -d "$target/debug/.fingerprint" ]; then
    cp -a "$target/debug/.fingerprint" "$target/debug/build" "$work/target/debug"
    find "$target/debug/deps" -maxdepth 1 -name 'lib*' ! -name 'libmesh30k*' -exec cp -l -t "$work/target/debug/deps" {} +
    find "$target/debug/deps" -maxdepth 1 -name 'libmesh30k*' -exec cp -a -t "$work/target/debug/deps" {} +
fi

cd "$work/tree"
apply
# A test inherits these from its runner, and some build scripts run again if they change.
unset "${!CARGO_PKG_@}" "${!CARGO_MANIFEST_@}" OUT_DIR
# Naming an example enables dev-dependencies, so features resolve as they did for the tests.
CARGO_TARGET_DIR=$work/target cargo build --locked --workspace --bin mesh30k --example lanes >&2
mv "$work/target/debug/mesh30k" "$binary"
rm -rf "$work"
echo "$binary"
