#!/usr/bin/env bash
# Runs the tests, and `make verify doctests` in the CPU time that the whole-system tests leave idle:
#
#   .tools/with-idle-checks.sh .tools/run-tests.sh
#
# The checks start when tests/src/program.rs creates the file $START_CHECKS_FILE, or else after the tests. Their output
# follows that of the tests. Fails if the tests or the checks fail.
# shellcheck disable=SC2317,SC2329 # The second shell calls the functions.
set -uo pipefail

checks() { make --no-print-directory --keep-going verify doctests; }

# Lowers the priority of this process and its children to that of a node's jobs, which is the lowest.
become_idle() {
    # With Linux's autogroups, a priority counts only within its session, and each session has a priority of its own.
    { [ ! -e /proc/self/autogroup ] || echo 19 >/proc/self/autogroup; } &&
        renice -n 19 -p $$ >/dev/null &&
        chrt --idle --pid 0 $$
}

# Waits for its turn, and runs the checks. Gives up if the process $1 ends first. The file $2 exists once the tests have ended.
idle_checks() {
    local parent=$1 tests_ended=$2 start=$START_CHECKS_FILE
    become_idle || start=$tests_ended
    until [ -e "$start" ] || [ -e "$tests_ended" ]; do
        kill -0 "$parent" || exit
        sleep 1
    done
    checks
}

if ! command -v setsid >/dev/null; then
    checks && exec "$@"
    exit
fi

scratch=$(mktemp -d) || exit
export START_CHECKS_FILE=$scratch/start
export -f checks become_idle idle_checks
setsid bash -c 'idle_checks "$@"' idle-checks $$ "$scratch/tests-ended" >"$scratch/log" 2>&1 </dev/null &
session=$!
export -nf checks become_idle idle_checks
# Ctrl-C does not reach another session.
trap '[ -z "$session" ] || kill -- "-$session" 2>/dev/null; rm -rf "$scratch"' EXIT

"$@"
tests_code=$?

touch "$scratch/tests-ended"
tests_ended_s=$SECONDS
wait "$session"
checks_code=$?
session=
cat "$scratch/log"
echo "checks: ended $((SECONDS - tests_ended_s)) s after the tests, with exit code $checks_code"
exit $((tests_code ? tests_code : checks_code))
