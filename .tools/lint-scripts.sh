#!/usr/bin/env bash
# Checks shell scripts with ShellCheck, Python files with Ruff and mypy, and the example client's types with TypeScript.
# It skips those in unlinted-scripts.txt. lint.test.js and types.test.js in tests/page run ESLint and check the dashboard's types.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
checkers=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/checkers

# Lists the files that match a pattern, including those that are not committed yet.
scripts() {
    git -c safe.directory="$PWD" ls-files --cached --others --exclude-standard "$1" |
        awk 'NR == FNR { exempt[$0]; next } !($0 in exempt)' .tools/unlinted-scripts.txt -
}

command -v shellcheck >/dev/null || { echo "shellcheck is missing; install it with your package manager" >&2; exit 1; }
.tools/checkers.sh
scripts '*.sh' | xargs -r shellcheck --external-sources
scripts '*.py' | xargs -r "$checkers/bin/ruff" check --quiet --no-cache
# Scripts in different folders may have the same name, so mypy gets one at a time.
scripts '*.py' | xargs -r -n 1 "$checkers/bin/mypy" --strict --no-error-summary --cache-dir "$checkers/mypy-cache"
# TypeScript looks for libraries beside a file, so it checks a copy.
cp cli/examples/pay/pay.js "$checkers"
(cd "$checkers" && node_modules/.bin/tsc --noEmit --strict --checkJs --target esnext --module nodenext --types node pay.js)
