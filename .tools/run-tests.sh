#!/usr/bin/env bash
# The test stage of `make test`. Runs the tests that this machine can run, and reports the others as skipped.
#
#   .tools/with-rocksdb.sh .tools/run-tests.sh [FILTER...]
#
# Rust cannot skip a test that has started, so this script probes the requirements first and gives nextest a filter.
# The summary is also saved in target/test-summary.txt.
# TEST_BUILD_OPTIONS replaces the options that build the tests, for example with nextest's options for reusing a build.
# shellcheck disable=SC2317,SC2329 # `requires` calls the probes.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Each entry has a requirement, a command that probes it, and regular expressions for the tests that need it.
# They match lines of the form "BINARY_ID TEST_NAME". Soak tests are never skipped, so they need no entry.
requirements() {
    local native_jobs='^mesh30k-native::it (escapes|files|holds|images|lifecycle|limits|programs)::'
    requires 'root' '((EUID == 0))' '::as_root$' pool::people::other_users_ worker_closes_inherited_descriptors \
        tunnels::only_the_submitter_
    requires 'root, for network namespaces with iproute2 and nftables' 'unshare --net sh -c "ip link && nft list tables"' \
        '^mesh30k-tests::it nat::' private::nat:: native::images:: pool::shared_home::machines_ jepsen::short_schedule_
    requires 'root, to mount a small disk' 'unshare --mount mount -t tmpfs probe /tmp' \
        chaos::full_disk::full_disk_ pool::storage::full_disk_ pool::queue::task_waits_for_a_full_disk jepsen::short_schedule_
    requires 'root, to simulate GPUs' 'unshare --mount mount -t tmpfs probe /sys/class' serving::simulated_cards_
    requires 'bubblewrap, with permission to create user namespaces' 'bwrap --unshare-all --ro-bind / / true' "$native_jobs" \
        ' native::'{images,ranks,tunnels}::
    requires 'bubblewrap 0.8' 'bwrap --unshare-user --disable-userns --ro-bind / / true' lifecycle::blocked_user_namespaces_
    requires 'permission to mount in a user namespace' 'unshare -rm true' limits::full_disk_is_the_failure_of_the_host
    requires 'Linux 6.2 with Landlock' has_landlock "$native_jobs" landlock_alone_ server_with_a_memory_limit_ \
        ' models::'{files,split}:: ' private::'{confinement,models,serving}:: serving::llama_cpp_
    requires 'a kernel with autogroups' 'test -e /proc/self/autogroup' _idle_autogroup
    requires 'IPv6' has_ipv6 server_with_a_name_accepts_ipv6 _other_address_of_localhost
    requires 'hledger' 'command -v hledger' sequence::hledger::
    requires 'tmux' 'command -v tmux' terminal::watch_
    requires 'OpenSSH' 'command -v ssh-agent' signing::keys_in_ssh_agent_
    requires 'umoci' 'command -v umoci' images::oracle::
    requires 'skopeo and docker-registry' 'command -v skopeo && command -v docker-registry' native::images::
    requires 'nginx' 'command -v nginx /usr/sbin/nginx' console_works_behind_nginx container_reaches_
    # Native jobs do not inherit the PATH.
    requires 'ffmpeg' 'env -i sh -c "command -v ffmpeg"' programs::ffmpeg_works
    requires 'Java' 'env -i sh -c "command -v java"' programs::java_works
    requires "NumPy in the system's Python" "env -i sh -c 'python3 -c \"import numpy\"'" programs::numpy_works
    requires 'Chromium and Playwright (run .tools/browser.sh)' 'is_installed browser' \
        '^mesh30k-tests::it dashboard::' test_network::dashboard_ clients::sessions::page_ plan_drives_a_browser_
    requires 'the MCP and OpenAI clients, and a model (run .tools/clients.sh)' 'is_installed clients' \
        ::official_clients_ clients::sessions:: plans::tools::tools_run_ serving::llama_cpp_
    requires 'schemathesis, promtool and mypy (run .tools/checkers.sh)' 'is_installed checkers' \
        api::live_node_ api::alert_rules_ sdk_passes_mypy
}

is_linux() { [ "$(uname)" = Linux ]; }
is_installed() { [ -f "${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/$1/complete" ]; }
# This call of landlock_create_ruleset returns Landlock's version.
has_landlock() { is_linux && perl -e 'exit(syscall(444, 0, 0, 1) < 3)'; }
has_ipv6() { python3 -c 'import socket; socket.socket(socket.AF_INET6).bind(("::1", 0))'; }

die() { printf 'tests: %s\n' "$*" >&2; exit 1; }
count() { awk 'END { print NR }' "$scratch/$1"; }
list() { cargo nextest list "${options[@]}" --color never --message-format oneline "$@"; }

# Skips the matching tests if the probe fails. A test counts only for the first requirement that it lacks.
requires() {
    local requirement=$1 probe=$2 pattern
    shift 2
    for pattern; do
        # Other systems do not compile every test.
        if is_linux && ! grep -qE "$pattern" "$scratch/all"; then die "no test matches '$pattern'; update $0"; fi
    done
    if eval "$probe" &>/dev/null; then return; fi
    grep -E "${@/#/--regexp=}" "$scratch/selected" | sort | comm -23 - <(sort "$scratch/skipped") >"$scratch/new" || true
    [ -s "$scratch/new" ] || return 0
    cat "$scratch/new" >>"$scratch/skipped"
    { echo "  Needs $requirement: $(count new)"; sed 's/^/      /' "$scratch/new"; } >>"$scratch/reasons"
}

# --tests skips building the examples, which clippy checks.
read -ra options <<<"${TEST_BUILD_OPTIONS:---locked --workspace --tests} --profile full"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
touch "$scratch/skipped" "$scratch/reasons"
list >"$scratch/all"
if [ $# -eq 0 ]; then cp "$scratch/all" "$scratch/selected"; else list "$@" >"$scratch/selected"; fi
list --run-ignored only "$@" >"$scratch/soak"
requirements

# The filter names each test, because nextest does not count the tests of a binary that is excluded as a whole.
skipped=$(awk '{ printf " | (binary_id(=%s) & test(=%s))", $1, $2 }' "$scratch/skipped")
# .config/nextest.toml explains the thread count.
threads=$((3 * $(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)))
# The pipe hides nextest's progress bar, so a terminal gets a line for each test.
if [ -t 1 ]; then options+=(--status-level pass); fi
code=0
cargo nextest run "${options[@]}" --color never --test-threads "$threads" --filterset "not (none()$skipped)" "$@" 2>&1 |
    tee "$scratch/log" || code=$?

{
    echo
    echo "Skipped tests: $(count skipped) that this machine cannot run, and $(count soak) that only \`make soak\` runs."
    cat "$scratch/reasons"
    grep -E '^ *Summary \[' "$scratch/log" | tail -n 1 || die "nextest printed no summary"
} | tee "${CARGO_TARGET_DIR:-target}/test-summary.txt"
exit "$code"
