#!/usr/bin/env bash
# Fuzzes the decoders with libFuzzer. See tests/fuzz/README.md.
#
#   .tools/fuzz.sh [MINUTES [TARGET ...]]   fuzzes for MINUTES in total (default 10); all targets by default
#   .tools/fuzz.sh corpus                   regenerates the seed corpus in tests/fuzz/corpus
#
# SEED=NUMBER makes a run reproducible. SANITIZER=address adds AddressSanitizer, which needs a nightly toolchain.
#
# No other tools are needed: libFuzzer comes with its crate, and stable rustc can instrument edges. New inputs are kept in
# target/fuzz-corpus, and failing inputs in target/fuzz-found.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf 'fuzz: %s\n' "$*"; }
die() { say "$*" >&2; exit 1; }

# Fuzzes one target for a number of seconds. xargs below runs this in a separate process.
one() {
    local program=$1 seconds=$2 target=$3
    local log=target/fuzz-found/$target.log
    mkdir -p "target/fuzz-corpus/$target"
    # libFuzzer writes new inputs to the first directory. The second is the seed corpus.
    if ! FUZZ_TARGET=$target "$program" -seed="${SEED:-0}" -max_total_time="$seconds" -max_len=16384 -timeout=10 -rss_limit_mb=2048 -print_final_stats=1 \
        -artifact_prefix="target/fuzz-found/$target-" "target/fuzz-corpus/$target" "tests/fuzz/corpus/$target" >"$log" 2>&1; then
        tail -n 40 "$log" >&2
        say "$target FAILED. The input is in target/fuzz-found. Reproduce with: FUZZ_TARGET=$target $program FILE" >&2
        say "After the fix, add the input to tests/fuzz/corpus/$target." >&2
        return 1
    fi
    printf 'fuzz: %-18s %10s inputs, %5s edges, no failures\n' "$target" \
        "$(sed -n 's/^stat::number_of_executed_units: *//p' "$log")" "$(grep -oE 'cov: [0-9]+' "$log" | tail -n 1 | cut -d ' ' -f 2)"
}
if [ "${1:-}" = --one ]; then shift; one "$@"; exit; fi

# cargo-fuzz's flags: count every edge and trace every comparison. With --target they do not apply to build scripts or macros.
flags="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4"
flags+=" -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table"
flags+=" -Cllvm-args=-sanitizer-coverage-trace-compares"
folder=target/fuzz
toolchain=()
case "${SANITIZER:-none}" in
none) ;;
address)
    rustup run nightly rustc --version >/dev/null 2>&1 ||
        die "SANITIZER=address needs a nightly toolchain; run: rustup toolchain install nightly --profile minimal"
    flags+=" -Zsanitizer=address"
    folder=target/fuzz-address
    toolchain=(+nightly)
    ;;
*) die "SANITIZER is \`$SANITIZER\`; expected none or address" ;;
esac
command -v cargo >/dev/null 2>&1 || die "cargo is missing; install it from https://rustup.rs"
command -v "${CXX:-c++}" >/dev/null 2>&1 || die "libFuzzer needs a C++ compiler; run: .tools/setup.sh"
host=$(rustc -vV | sed -n 's/^host: //p')

if [ "${1:-}" = corpus ]; then exec cargo run --locked --quiet --package mesh30k-fuzz --example corpus; fi

minutes=${1:-10}
[[ $minutes =~ ^[1-9][0-9]{0,4}$ ]] || die "MINUTES is \`$minutes\`; expected a whole number from 1 to 99999, for example: make fuzz ARGS=60"
shift || true
mapfile -t targets < <(ls tests/fuzz/corpus)
for target in "$@"; do
    printf '%s\n' "${targets[@]}" | grep -qxF -- "$target" || die "unknown target \`$target\`; the targets are: ${targets[*]}"
done
[ $# -eq 0 ] || targets=("$@")

started=$SECONDS
RUSTFLAGS="$flags" cargo "${toolchain[@]}" build --locked --quiet --package mesh30k-fuzz --features libfuzzer --bin fuzz \
    --profile fuzz --target "$host" --target-dir "$folder"
say "${#targets[@]} targets built in $((SECONDS - started)) s"
mkdir -p target/fuzz-found
jobs=$(nproc 2>/dev/null || echo 2)
seconds=$((minutes * 60 * jobs / ${#targets[@]}))
printf '%s\n' "${targets[@]}" |
    xargs -P "$jobs" -I '{}' "${BASH_SOURCE[0]}" --one "$folder/$host/fuzz/fuzz" "$((seconds > 0 ? seconds : 1))" '{}' ||
    die "at least one target failed; see above"
