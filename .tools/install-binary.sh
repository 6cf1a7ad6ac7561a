#!/usr/bin/env bash
# Copies a built binary into a directory, and says whether the shell will find it:  .tools/install-binary.sh BINARY DIRECTORY
set -euo pipefail

binary=$1
directory=$2
installed=$directory/mesh30k

# Rename the copy into place, so that a running node keeps its file and a failed copy leaves the old binary intact.
mkdir -p "$directory"
trap 'rm -f "$installed.new"' EXIT
install -m 755 "$binary" "$installed.new"
mv -f "$installed.new" "$installed"
echo "Installed $installed ($(($(wc -c <"$installed") / 1000000)) MB)."

found=$(command -v mesh30k || true)
if [ -z "$found" ]; then
    echo "$directory is not on your PATH. Add it: export PATH=\"$directory:\$PATH\"" >&2
elif ! [ "$found" -ef "$installed" ]; then
    echo "Your PATH finds $found first. Remove that file, or put $directory before it." >&2
fi
