#!/usr/bin/env bash
# Makes a minimal release of a plain binary, with the real units, maintainer scripts and install script:  pack.sh BINARY
# It writes the folder `release`. The shared libraries of a development build go to `extra`, a tree to add to the system.
set -euo pipefail

tools=$(dirname "$(realpath "$0")")/../../.tools/release
version=$("$1" --version | cut -d ' ' -f 2)
name=mesh30k-$version-$(uname -m)-linux
program=$name/mesh30k

mkdir -p release "$name/share/man/man1"
strip -o "$program" "$1"
libraries=$(ldd "$1" | grep -o '/[^ ]*' | grep -vE '^(/usr)?/lib' || true)
if [ -n "$libraries" ]; then
    xargs install -D -t extra/usr/local/lib/mesh30k <<<"$libraries"
    for path in $(patchelf --print-needed "$program" | grep /); do patchelf --replace-needed "$path" "${path##*/}" "$program"; done
    patchelf --force-rpath --set-rpath /usr/local/lib/mesh30k "$program"
fi

"$tools/unit.sh" user >"$name/mesh30k.service"
tar -c "$name" | xz -0 >"release/$name.tar.xz"

"$tools/deb.sh" "release/$name.deb" deb "$program" "$version" "$(dpkg --print-architecture)" nobody none

rm -r deb "$name"
"$tools/seal.sh" release 2>/dev/null
