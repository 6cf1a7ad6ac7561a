#!/bin/sh
# share.sh PROGRAM FOLDER: the program's completions and man pages, laid out as below /usr/share.
set -eu
program=$1 share=$2
mkdir -p "$share/bash-completion/completions" "$share/zsh/site-functions" "$share/fish/vendor_completions.d"
# With its ending, for `mesh30k update` takes a file of the bare name for the program.
"$program" completions bash >"$share/bash-completion/completions/mesh30k.bash"
"$program" completions zsh >"$share/zsh/site-functions/_mesh30k"
"$program" completions fish >"$share/fish/vendor_completions.d/mesh30k.fish"
"$program" manual --out "$share/man/man1"
