#!/usr/bin/env bash
# Builds the release of this commit for this machine's architecture in target/publish. `make release` runs it with the release toolchain.
# The build is reproducible; see docs/internals/releasing.md.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
umask 022

archive_bytes_max=26000000
here=.tools/release out=target/publish stage=target/dist/stage program=target/dist/mesh30k
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
name=mesh30k-$version-$(uname -m)-linux
committed=$(git log -1 --format=%ct)

die() { printf 'release: %s\n' "$*" >&2; exit 1; }

check_inputs() {
    for tool in dpkg-deb python3 readelf; do command -v $tool >/dev/null || die "$tool is missing; install it"; done
    [ -z "$(git status --porcelain)" ] || die "the working tree has uncommitted changes, so the build would not be reproducible; commit or stash them"
    for key in ${MESH30K_RELEASE_KEYS:-}; do
        [[ $key =~ ^RW[A-Za-z0-9+/]{54}$ ]] || die "MESH30K_RELEASE_KEYS contains an invalid public key; use the second line of minisign.pub"
    done
}

check_portable() {
    local glibc foreign
    glibc=$(readelf --version-info $program | grep -o 'GLIBC_[0-9.]\+' | sort -V | tail -n 1)
    printf '%s\n' "$glibc" GLIBC_2.28 | sort -CV || die "the binary needs $glibc, but the limit is 2.28"
    if foreign=$(readelf --dynamic $program | grep -E 'NEEDED|PATH' | grep -vE '\[(lib(c|m|dl|rt|util|pthread|gcc_s)\.so|ld-linux)'); then
        die "the binary needs libraries that other machines may lack: $foreign"
    fi
    ! grep -qF -e "$PWD/target" -e "$HOME/." $program || die "the binary contains a local path"
}

# documents FOLDER
documents() { install -D -m 644 -t "$1" README.md CHANGELOG.md LICENSE-* docs/reference/data-and-licences.md $stage/THIRD-PARTY; }
# unit user|system FILE
unit() { mkdir -p "$(dirname "$2")" && cat "$here/$1.service" $here/both.conf >"$2"; }

archive() {
    local bytes
    install -D $program "$stage/$name/mesh30k"
    documents "$stage/$name"
    $here/share.sh $program "$stage/$name/share"
    unit user "$stage/$name/mesh30k.service"
    tar -c -C $stage --format=ustar --sort=name --mtime="@$committed" --owner=0 --group=0 --numeric-owner "$name" |
        gzip -9n >"$out/$name.tar.gz"
    bytes=$(stat -c %s "$out/$name.tar.gz")
    [ "$bytes" -le $archive_bytes_max ] || die "the archive has $bytes bytes, more than $archive_bytes_max"
}

package() {
    local tree=$stage/deb kib
    install -D $program $tree/usr/bin/mesh30k
    documents $tree/usr/share/doc/mesh30k
    $here/share.sh $program $tree/usr/share
    # Follow Debian's conventions.
    mv $tree/usr/share/zsh/{site-functions,vendor-completions}
    gzip -9n $tree/usr/share/man/man1/*
    for kind in user system; do unit $kind $tree/usr/lib/systemd/$kind/mesh30k.service; done
    # Do not use du, whose result depends on the file system.
    kib=$(($(find $tree -type f -exec cat {} + | wc -c) / 1024))
    install -D -t $tree/DEBIAN $here/debian/{postinst,prerm}
    cat $here/debian/control - >$tree/DEBIAN/control <<END
Version: ${version/-/\~}
Architecture: $(dpkg --print-architecture)
Maintainer: $(git log -1 --format='%cn <%ce>')
Installed-Size: $kib
END
    find $tree -exec touch -d "@$committed" {} +
    SOURCE_DATE_EPOCH=$committed dpkg-deb --root-owner-group -Zgzip --build $tree "$out/$name.deb" >/dev/null
}

check_inputs
cargo build --locked --profile dist --package mesh30k
check_portable
rm -rf $out $stage
mkdir -p $out $stage
python3 $here/materials.py "$out/$name.cdx.json" $stage/THIRD-PARTY
archive
package
$here/seal.sh $out
stat -c '%10s  %n' $out/*
