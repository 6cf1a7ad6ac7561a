#!/bin/sh
# Installs mesh30k for this user, without root:  sh install.sh [URL or FOLDER of the release]
# It accepts only an archive whose checksum is listed below. The signed SHA256SUMS file covers this script.
set -eu

url='@URL@'
archives='@ARCHIVES@'

die() { printf 'mesh30k: %s\n' "$*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }

fetch() {
    case $1 in
    http://* | https://*)
        if has curl; then curl -fsSL --connect-timeout 20 "$1"; else wget -q -T 20 -O - "$1"; fi ;;
    *) cat "$1" ;;
    esac
}

# Everything is in a function, so a truncated download of this script does nothing.
main() {
    from=${1:-${url:-$(dirname "$0")}}
    platform=$(uname -m)-$(uname -s | tr '[:upper:]' '[:lower:]')
    entry=$(echo "$archives" | grep -m 1 -e "-$platform.tar.xz$") || die "this release has no program for $platform; build it from source"
    has xz || die "xz is needed to unpack the archive; install the package xz-utils or xz"
    name=${entry##* }
    bin=$HOME/.local/bin
    share=${XDG_DATA_HOME:-$HOME/.local/share}
    units=$share/systemd/user
    mkdir -p "$bin" "$units"
    # Stage next to the destination: a rename is atomic there, and /tmp may be mounted noexec.
    staged=$bin/.mesh30k.$$
    mkdir -m 700 "$staged"
    trap 'rm -rf "$staged"' EXIT
    trap 'exit 130' INT TERM

    fetch "${from%/}/$name" >"$staged/$name" || die "cannot download $name from $from; download it, and run: sh install.sh FOLDER"
    [ "$(cd "$staged" && sha256sum "$name")" = "$entry" ] || die "$name has the wrong checksum; download it and this script again"
    tar -xJf "$staged/$name" -C "$staged" --strip-components 1
    chmod 755 "$staged/mesh30k"
    version=$("$staged/mesh30k" --version) || die "the program does not run here; it needs a 64-bit Linux with glibc 2.28 or later"
    mv -f "$staged/mesh30k" "$bin/mesh30k"
    sed 's#/usr/bin/mesh30k#%h/.local/bin/mesh30k#' "$staged/mesh30k.service" >"$units/mesh30k.service"
    # Delete the old man pages, or those of removed commands would remain.
    rm -f "$share"/man/man1/mesh30k-*.1
    cp -R "$staged"/share/* "$share"

    printf 'Installed %s:\n  %s\n  %s (not enabled)\n' "$version" "$bin/mesh30k" "$units/mesh30k.service"
    printf '  man pages and completions below %s\n\nNext:\n' "$share"
    case :$PATH: in *:"$bin":*) ;; *) echo "  export PATH=\"$bin:\$PATH\"" ;; esac
    echo '  mesh30k join NETWORK'
}

main "$@"
