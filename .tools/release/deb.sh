#!/usr/bin/env bash
# Builds a Debian package:  deb.sh FILE TREE PROGRAM VERSION ARCHITECTURE MAINTAINER COMPRESSION
# It adds the program, the units and the control files to the folder TREE, which may already hold other files.
set -euo pipefail

[ $# = 7 ] || { echo "usage: deb.sh FILE TREE PROGRAM VERSION ARCHITECTURE MAINTAINER COMPRESSION" >&2; exit 1; }
file=$1
tree=$2
program=$3
version=$4
architecture=$5
maintainer=$6
compression=$7
here=$(dirname "${BASH_SOURCE[0]}")

install -D "$program" "$tree/usr/bin/mesh30k"
for kind in user system; do
    "$here/unit.sh" $kind | install -D -m 644 /dev/stdin "$tree/usr/lib/systemd/$kind/mesh30k.service"
done
# With this name, every other drop-in file takes precedence.
install -D -m 644 "$here/../../cli/units/user-manager.conf" "$tree/usr/lib/systemd/system/user@.service.d/00-mesh30k.conf"
# Do not use du, whose result depends on the file system.
kib=$(($(find "$tree" -type f -exec cat {} + | wc -c) / 1024))
# The glob matches the maintainer scripts.
install -D -t "$tree/DEBIAN" "$here"/debian/p*
cat "$here/debian/control" - >"$tree/DEBIAN/control" <<END
Version: ${version/-/\~}
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $kib
END
[ -z "${SOURCE_DATE_EPOCH:-}" ] || find "$tree" -exec touch -d "@$SOURCE_DATE_EPOCH" {} +
dpkg-deb --root-owner-group "-Z$compression" --build "$tree" "$file" >/dev/null
