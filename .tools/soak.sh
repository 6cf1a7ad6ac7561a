#!/usr/bin/env bash
# `make soak`: prepares and runs the ignored tests outside modules named `extended`. A test that lacks a requirement fails.
#
#   .tools/soak.sh             runs all of them, several at a time (.config/nextest.toml)
#   .tools/soak.sh FILTER...   runs the matching ones, one at a time and with live output
#
# The output is also saved in target/soak.log.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
log=${CARGO_TARGET_DIR:-target}/soak.log

# Some tests would install their tools themselves, but that would race with other tests and disturb them.
prepare_all() {
    .tools/setup.sh --soak
    for name in uv checkers browser clients soak-clients lab llama-rpc wasi-programs; do
        .tools/stage.sh "tools: $name" ".tools/$name.sh" >/dev/null
    done
    make --no-print-directory build-tests
    .tools/stage.sh 'previous release' .tools/previous-release.sh >/dev/null
    [ -n "${MESH30K_ARM_BINARY:-}" ] || .tools/stage.sh 'ARM64 build' make --no-print-directory build-arm
    # Flush the build output now, so that it does not delay the first nodes' writes.
    sync
}

# The selected tests may need none of these tools. A test that lacks one fails.
prepare_some() {
    .tools/setup.sh --soak || true
    .tools/checkers.sh || true
    make --no-print-directory build-tests
}

if [ $# -eq 0 ]; then
    prepare_all
    options=(--test-threads $((2 * $(nproc))))
else
    prepare_some
    options=(--no-capture "$@")
fi
if uv_folder=$(.tools/uv.sh); then
    export PATH=$uv_folder:$PATH
fi

# These options also select targets with `test = false`. The extended folders need that, but the fuzz library cannot build as a test.
cargo nextest run --locked --workspace --exclude mesh30k-fuzz --lib --test '*' --profile soak --run-ignored only --color never \
    "${options[@]}" 2>&1 | tee "$log"
