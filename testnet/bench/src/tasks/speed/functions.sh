# shellcheck shell=bash
# The functions that the commands in workloads.toml share.
set -euo pipefail

start_timer() { started_us=${EPOCHREALTIME/./}; }

# Takes the exit code of the timed command. A command that has a warm-up of its own writes $TIME_FILE itself.
stop_timer() {
    local ended_us=${EPOCHREALTIME/./}
    [ -e "$TIME_FILE" ] || echo "$((ended_us - started_us))e-6" >"$TIME_FILE"
    return "$1"
}

# A local wheel is sent like a private package, so that no time depends on the internet.
require_numpy() { cp -r "$WHEELS" wheels && ls ./wheels/*.whl >requirements.txt; }

on_host() { HOME=$HOST_HOME mesh30k "$@"; }

# The baseline keeps no record of its results.
remove_records() { rm -r "$OUT/.mesh30k-records"; }

await_port() { until (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; do sleep 0.1; done; }

# A project is a Git repository. Its job prints the file that a round may edit.
track_project() {
    echo "the edited file" >project/main.txt
    git -C project init --quiet
    git -C project add --intent-to-add .
}

project_of_bytes() {
    mkdir project
    sh -c "$RANDOM_BYTES" >project/data.bin
    track_project
}

project_of_files() {
    local n
    for ((n = 0; n < SIZE; n++)); do
        ((n % 100)) || mkdir -p "project/$((n / 100))"
        printf "line %s of file $n\n" {1..100} >"project/$((n / 100))/$n.txt"
    done
    track_project
}

run_project() { cd project && mesh30k run --remote --project -- cat main.txt; }

sync_and_run() { rsync -a --exclude .git project/ "host:$REMOTE" && $SSH host "cd $REMOTE && cat main.txt"; }

SUM_FILES='find . -name .git -prune -o -type f -exec cksum {} + | LC_ALL=C sort'

sum_project() { cd project && mesh30k run --remote --project -- sh -c "$SUM_FILES" >"$OUT/files"; }

sum_synced() { cd "$REMOTE" && sh -c "$SUM_FILES" >"$OUT/files"; }

store_blob() { sh -c "$RANDOM_BYTES" >data && mesh30k node blob put data; }

# Exit code 1 means that the running node has changed a file meanwhile.
tar_node() { { tar -cf node.tar -C "$HOME/.local/share" mesh30k || [ $? = 1 ]; } && sync node.tar; }

# Sums the files in a directory that have the stored blob's size.
sum_blob() { find "$1" -type f -size "${SIZE}c" -exec cat {} + | cmp - data && cksum <data >"$OUT/blob"; }

# Repeats a year of grid data. Each copy gets another year, so that no part is ever cached.
write_csv() {
    local copies year
    copies=$((SIZE / $(stat -c %s "$TOOLS/grid.csv") + 1))
    head -n 1 "$TOOLS/grid.csv" >data.csv
    for ((year = 1000 + ROUND * copies; year < 1000 + (ROUND + 1) * copies; year++)); do
        sed "1d; s/2022-/$year-/" "$TOOLS/grid.csv"
    done >>data.csv
}

# Large blocks are GNU parallel's fastest mode, but wasmtime refuses a single read of more than 128 MiB.
parallel_colstats() {
    parallel --pipepart -a data.csv --block 64M --header : -k python "$TOOLS/run_wasi.py" "$TOOLS/colstats.wasm" ba wnd_mwh
}

# The sides split the input differently, so only the sums of their parts are equal.
merge_totals() {
    mesh30k run builtin:colstats --local --input "$OUT/stdout" -- --merge >totals
    mv totals "$OUT/stdout"
}

# Every write must be acknowledged as durable. The sides complete different numbers of writes, so there is no more to compare.
write_for_a_while() {
    mesh30k-bench --json writes "$1" --clients "$2" --program "$TOOLS/mesh30k" >"$TIME_FILE"
    echo "all writes were acknowledged"
}
