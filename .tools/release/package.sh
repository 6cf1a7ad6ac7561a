#!/usr/bin/env bash
# Packages Linux binaries, one for each architecture, into an empty folder:  package.sh FOLDER BINARY...
# It compiles nothing. One binary must run on this machine, because it writes the man pages. See docs/internals/releasing.md.
set -euo pipefail
export LC_ALL=C
umask 022

die() { printf 'release: %s\n' "$*" >&2; exit 1; }

for tool in cargo dpkg-deb mmdebstrap python3 readelf xz; do command -v $tool >/dev/null || die "$tool is missing; install it"; done
[ "${1:-}" != --check-tools ] || exit 0
[ $# -ge 2 ] || die "usage: package.sh FOLDER BINARY..."

out=$(realpath -m "$1")
shift
declare -A programs
for program in "$@"; do
    case $(readelf --file-header "$program") in
    *X86-64*) arch=x86_64 ;;
    *AArch64*) arch=aarch64 ;;
    *) die "$program is not a Linux binary for x86-64 or ARM64" ;;
    esac
    [ -z "${programs[$arch]:-}" ] || die "$program is the second binary for $arch; pass only one"
    programs[$arch]=$(realpath "$program")
done
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# Debian and OCI use the same names.
declare -A debian_names=([x86_64]=amd64 [aarch64]=arm64)
here=.tools/release
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

# documents FOLDER
documents() { install -D -m 644 -t "$1" README.md CHANGELOG.md LICENSE-* docs/reference/data-and-licences.md "$stage/THIRD-PARTY"; }

archive() {
    local tree=$stage/$name
    install -D "$program" "$tree/mesh30k"
    documents "$tree"
    cp -R "$stage/share" "$tree"
    $here/unit.sh user >"$tree/mesh30k.service"
    # With several threads, xz writes a different file.
    tar -c -C "$stage" --format=ustar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner "$name" |
        xz -6 --threads=1 >"$out/$name.tar.xz"
}

debian_package() {
    local tree=$stage/$name-deb
    mkdir -p "$tree/usr"
    cp -R "$stage/share" "$tree/usr"
    documents "$tree/usr/share/doc/mesh30k"
    # Follow Debian's conventions.
    mv "$tree"/usr/share/zsh/{site-functions,vendor-completions}
    gzip -9n "$tree"/usr/share/man/man1/*
    $here/deb.sh "$out/$name.deb" "$tree" "$program" "$version" "${debian_names[$arch]}" "$(git log -1 --format='%cn <%ce>')" xz
}

container_image() {
    local tree=$stage/$name-image debs=$stage/$name-debs
    # Attached agents and native jobs need a shell.
    local packages=bash,coreutils,dash,grep,sed,libgcc-s1
    # Only the binary of a release has the C++ library built in.
    [[ $(readelf --dynamic "$program") != *libstdc++* ]] || packages+=,libstdc++6
    mkdir "$debs"
    # mmdebstrap only resolves, verifies and downloads the packages. No program of the other architecture runs.
    mmdebstrap --quiet --mode=chrootless --variant=extract --architectures="${debian_names[$arch]}" --include=$packages \
        --extract-hook="cp \"\$1\"/var/cache/apt/archives/*.deb '$debs'" bookworm /dev/null
    mkdir -p "$tree/var/lib/dpkg/status.d"
    for deb in "$debs"/*.deb; do
        dpkg-deb --fsys-tarfile "$deb" | tar -xp -C "$tree" --exclude=./usr/share/{info,locale,man}
        # Vulnerability scanners read this directory.
        dpkg-deb --field "$deb" >"$tree/var/lib/dpkg/status.d/$(dpkg-deb --field "$deb" Package)"
    done
    install -D "$program" "$tree/usr/local/bin/mesh30k"
    documents "$tree/usr/local/share/doc/mesh30k"
    python3 $here/image.py "$tree" "${debian_names[$arch]}" "$version" "$out/$name.oci.tar"
}

# The wheel contains the SDK and its plugins for joblib and Snakemake.
wheel() {
    local source=$stage/sdk
    grep -qx "version = \"$version\"" cli/sdk/pyproject.toml || die "the version in cli/sdk/pyproject.toml must be $version, as in Cargo.toml"
    cp -R cli/sdk "$source"
    cp LICENSE-* "$source"
    python3 -m venv "$stage/venv"
    "$stage/venv/bin/pip" install --quiet --disable-pip-version-check --require-hashes --requirement $here/requirements.txt
    (cd "$source" && "$stage/venv/bin/hatchling" build --target wheel --directory "$out")
}

own=${programs[$(uname -m)]:-}
[ -n "$own" ] || die "no binary is for $(uname -m), so none can write the man pages; add one"
[ "$("$own" --version | cut -d ' ' -f 1,2)" = "mesh30k $version" ] || die "$own is not mesh30k $version, the version in Cargo.toml"
mkdir -p "$out"
[ -z "$(ls -A "$out")" ] || die "$out is not empty; delete it, or choose another folder"

wheel
$here/share.sh "$own" "$stage/share"
for arch in "${!programs[@]}"; do
    program=${programs[$arch]}
    name=mesh30k-$version-$arch-linux
    python3 $here/materials.py "$arch" "$out/$name.cdx.json" "$stage/THIRD-PARTY"
    archive
    debian_package
    container_image
done
$here/seal.sh "$out"
stat -c '%10s  %n' "$out"/*
