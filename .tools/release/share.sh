#!/bin/sh
# share.sh PROGRAM FOLDER: writes shell completions and man pages in the layout of /usr/share.
set -eu
program=$1 share=$2
mkdir -p "$share/bash-completion/completions" "$share/zsh/site-functions" "$share/fish/vendor_completions.d"
# Keep the extension, because `mesh30k node update` treats a file named `mesh30k` as the binary.
"$program" completions bash >"$share/bash-completion/completions/mesh30k.bash"
"$program" completions zsh >"$share/zsh/site-functions/_mesh30k"
"$program" completions fish >"$share/fish/vendor_completions.d/mesh30k.fish"
"$program" manual --out "$share/man/man1"
