#!/bin/sh
# Installs mesh30k for this user, without root:  sh install.sh [URL or FOLDER of the release]
# It takes only an archive whose checksum stands below, so it is as trustworthy as this file, which the signed SHA256SUMS lists.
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

# In a function, so that half a download of this file does nothing.
main() {
    from=${1:-${url:-$(dirname "$0")}}
    platform=$(uname -m)-$(uname -s | tr '[:upper:]' '[:lower:]')
    entry=$(echo "$archives" | grep -m 1 -e "-$platform.tar.gz$") || die "this release has no program for $platform; build its source"
    name=${entry##* }
    bin=$HOME/.local/bin
    share=${XDG_DATA_HOME:-$HOME/.local/share}
    units=$share/systemd/user
    mkdir -p "$bin" "$units"
    # Beside its place: renaming is atomic there, and /tmp may forbid running programs.
    staged=$bin/.mesh30k.$$
    mkdir -m 700 "$staged"
    trap 'rm -rf "$staged"' EXIT
    trap 'exit 130' INT TERM

    fetch "${from%/}/$name" >"$staged/$name" || die "$name can't be had from $from; download it, and run: sh install.sh FOLDER"
    [ "$(cd "$staged" && sha256sum "$name")" = "$entry" ] || die "$name is not the file that was released; fetch it and this script again"
    tar -xzf "$staged/$name" -C "$staged" --strip-components 1
    chmod 755 "$staged/mesh30k"
    version=$("$staged/mesh30k" --version) || die "the program does not run here; it needs Linux with glibc 2.28 or later"
    mv -f "$staged/mesh30k" "$bin/mesh30k"
    sed 's#/usr/bin/mesh30k#%h/.local/bin/mesh30k#' "$staged/mesh30k.service" >"$units/mesh30k.service"
    # Pages of commands that are no more would stay.
    rm -f "$share"/man/man1/mesh30k-*.1
    cp -R "$staged"/share/* "$share"

    printf 'Installed %s:\n  %s\n  %s (not enabled)\n' "$version" "$bin/mesh30k" "$units/mesh30k.service"
    printf '  man pages and completions below %s\n\nNext:\n' "$share"
    case :$PATH: in *:"$bin":*) ;; *) echo "  export PATH=\"$bin:\$PATH\"" ;; esac
    echo '  mesh30k join NETWORK'
}

main "$@"
