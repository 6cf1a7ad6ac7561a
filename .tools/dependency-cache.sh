#!/usr/bin/env bash
# Shares compiled dependencies between clones on this machine, so that a clean checkout compiles only the workspace crates.
#
#   .tools/dependency-cache.sh restore   before a build: copies missing units from the cache to the target directory
#   .tools/dependency-cache.sh save      after a build: copies new units to the cache, or replaces a cache from another build
#
# The cache key covers the lock file, the compiler and the profiles. Workspace crates are never cached: cargo identifies them only by
# path and modification time, and would confuse two clones. The cache is optional.
# Environment: CARGO_TARGET_DIR, XDG_CACHE_HOME; MESH30K_DEPENDENCY_CACHE=off disables the cache.
set -euo pipefail

caches_kept=2
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$root"
[ "${MESH30K_DEPENDENCY_CACHE:-on}" != off ] || exit 0

key=$({
    rustc --version --verbose
    printf '%s\n' "${RUSTFLAGS:-}"
    cat Cargo.lock
    sed -n '/^\[profile/,$p' Cargo.toml
} | sha256sum | cut -c 1-16)
caches="${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/dependencies"
cache="$caches/$key"
target="${CARGO_TARGET_DIR:-target}/debug"
stamp="$target/.dependencies-from"

# Lists the finished units in a target directory, as build/PACKAGE/HASH. Skips workspace crates (mesh30k*).
units() {
    [ ! -d "$1/build" ] || (cd "$1" && find build -mindepth 4 -maxdepth 4 -path '*/fingerprint/*.json' ! -path 'build/mesh30k*' | cut -d / -f 1-3 | sort -u)
}

# Lists the libraries of the units on stdin, without their .d files.
libraries() {
    local unit
    while read -r unit; do
        compgen -G "$unit/out/lib*-${unit##*/}.[!d]*" || true
    done
}

# Succeeds if the libraries that both directories have are identical. A library can be used only with the very files that it was compiled
# against, and cargo does not notice when two builds with the same file names are mixed.
is_same_build() {
    local file
    [ -d "$1" ] || return 0
    for file in $(comm -12 <(units "$1") <(units "$2") | (cd "$1" && libraries)); do
        cmp -s "$1/$file" "$2/$file" || return 1
    done
}

# Copies the units that `to` lacks. Each is renamed into place, so an interrupted copy is harmless. Libraries are hard-linked where
# possible, because cargo never modifies one in place.
transfer() {
    local from=$1 to=$2 unit staging
    mkdir -p "$to"
    staging=$(mktemp -d "$to/.transfer.XXXXXX")
    trap "rm -rf '$staging'" EXIT
    comm -23 <(units "$from") <(units "$to") >"$staging/missing"
    (
        cd "$from"
        libraries <"$staging/missing" >"$staging/linked"
        xargs -r -a "$staging/linked" cp -l --parents -t "$staging" 2>/dev/null || : >"$staging/linked"
        # Cargo compares modification times, and only this format keeps their fractions.
        tar --create --format posix --no-wildcards --exclude-from "$staging/linked" --files-from "$staging/missing" | tar --extract --directory "$staging"
    )
    while read -r unit; do
        rm -rf "${to:?}/$unit"
        mkdir -p "$to/${unit%/*}"
        mv "$staging/$unit" "$to/$unit"
    done <"$staging/missing"
}

case "${1:-}" in
restore)
    [ -d "$cache" ] && [ "$(cat "$stamp" 2>/dev/null)" != "$key" ] && is_same_build "$cache" "$target" || exit 0
    mkdir -p "$target"
    transfer "$cache" "$(cd "$target" && pwd)"
    touch "$cache"
    echo "$key" >"$stamp"
    echo "dependencies: restored from $cache" >&2
    ;;
save)
    [ -d "$target/build" ] || exit 0
    mkdir -p "$caches"
    exec 9>"$caches/.lock"
    flock --nonblock 9 || exit 0 # another clone is saving
    rm -rf "$caches"/*/.transfer.*
    is_same_build "$cache" "$target" || rm -rf "$cache"
    transfer "$(cd "$target" && pwd)" "$cache"
    touch "$cache"
    echo "$key" >"$stamp"
    find "$caches" -mindepth 1 -maxdepth 1 -type d -printf '%T@ %p\n' | sort -nr | tail -n +$((caches_kept + 1)) | cut -d ' ' -f 2- |
        xargs -r -d '\n' rm -rf
    ;;
*)
    echo "usage: dependency-cache.sh restore|save" >&2
    exit 1
    ;;
esac
