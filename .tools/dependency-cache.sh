#!/usr/bin/env bash
# Shares compiled dependencies between clones on this machine, so that a clean checkout compiles only the workspace crates.
#
#   .tools/dependency-cache.sh restore   before a build: copies missing files from the cache to the target directory
#   .tools/dependency-cache.sh save      after a build: copies new files to the cache, or replaces a cache from another build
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

# Lists the dependency files in one of cargo's directories. Skips workspace crates (mesh30k*), and in `deps` everything that is not
# a library.
units() {
    local name=(! -name 'mesh30k*')
    [ "$(basename "$1")" != deps ] || name=(-name 'lib*' ! -name 'libmesh30k*')
    (cd "$1" && find . -mindepth 1 -maxdepth 1 "${name[@]}" -printf '%f\n' | sort)
}

# Succeeds if the libraries that both directories have are identical. A library can be used only with the very files that it was compiled
# against, and cargo does not notice when two builds with the same file names are mixed.
is_same_build() {
    local file
    [ -d "$1/deps" ] && [ -d "$2/deps" ] || return 0
    for file in $(comm -12 <(units "$1/deps") <(units "$2/deps")); do
        cmp -s "$1/deps/$file" "$2/deps/$file" || return 1
    done
}

# Copies the files that `to` lacks. Each is renamed into place, and fingerprints come last. Cargo ignores a unit without a fingerprint,
# so an interrupted copy is harmless. Libraries are hard-linked where possible, because cargo never modifies one in place.
transfer() {
    local from=$1 to=$2 folder staging
    mkdir -p "$to"
    staging=$(mktemp -d "$to/.transfer.XXXXXX")
    trap "rm -rf '$staging'" EXIT
    for folder in deps build .fingerprint; do
        mkdir -p "$from/$folder" "$to/$folder" "$staging/$folder"
        comm -23 <(units "$from/$folder") <(units "$to/$folder") >"$staging/missing"
        (
            cd "$from/$folder"
            { [ "$folder" = deps ] && xargs -r -a "$staging/missing" cp -l -t "$staging/$folder" 2>/dev/null; } ||
                xargs -r -a "$staging/missing" cp -a -f -t "$staging/$folder"
        )
        (cd "$staging/$folder" && xargs -r -a ../missing mv -n -t "$to/$folder")
    done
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
    [ -d "$target/.fingerprint" ] || exit 0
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
