#!/usr/bin/env bash
# Runs a command and prints how long it took:  .tools/stage.sh NAME COMMAND [ARGUMENT ...]
# If STAGE_TIMES names a file, also appends "name, seconds, exit code" to it, separated by tabs. The exit code is the command's.
set -uo pipefail

name=$1
shift
"$@"
code=$?
printf 'stage: %s took %d s\n' "$name" "$SECONDS" >&2
[ -z "${STAGE_TIMES:-}" ] || printf '%s\t%d\t%d\n' "$name" "$SECONDS" "$code" >>"$STAGE_TIMES"
exit "$code"
