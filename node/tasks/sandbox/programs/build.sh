#!/usr/bin/env bash
# Builds the .wasm files in this folder. Needs Debian 12's clang-14, lld-14, wasi-libc and libclang-rt-14-dev-wasm32.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
for program in colstats toolbox; do
    clang-14 --target=wasm32-wasi -O2 -Wall -Wextra -Werror -Wl,--strip-all -o "$program.wasm" "$program.c"
    chmod -x "$program.wasm"
done
