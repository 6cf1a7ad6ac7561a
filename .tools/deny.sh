#!/usr/bin/env bash
# Licences, bans, sources and known security advisories of all dependencies, by cargo-deny; rules: .deny.toml.
#
#   .tools/deny.sh           exit code 1 when a rule is broken, 4 when the tool can't be had
#   .tools/deny.sh --fetch   brings the database of advisories up to date first
#
# Advisories need RustSec's database, which only a network can bring. With one at hand they are checked; without, or when it is old,
# that is said on stderr and the exit code is 3, so that nobody takes silence for safety. cargo-deny itself comes from conda-forge.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

version=0.19.0
not_checked=3
no_tool=4
days_max=30
tool="${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/cargo-deny-$version"
databases="${CARGO_HOME:-$HOME/.cargo}/advisory-dbs"
say() { printf 'deny: %s\n' "$*" >&2; }

if command -v cargo-deny >/dev/null; then
    deny=cargo-deny
else
    deny="$tool/bin/cargo-deny"
    if [ ! -x "$deny" ] && ! micromamba create --yes --quiet --prefix "$tool" --channel conda-forge "cargo-deny=$version" >&2; then
        say "NOTHING was CHECKED: cargo-deny is not here and micromamba could not bring it; run: cargo install cargo-deny --locked"
        exit "$no_tool"
    fi
fi

# Its own exit codes are sums of what failed, 3 and 4 among them.
check() { "$deny" --offline --locked --log-level error check --config .deny.toml --hide-inclusion-graph "$@" || exit 1; }

cargo fetch --locked --quiet
check bans licenses sources
if [ "${1:-}" = --fetch ]; then
    "$deny" fetch --config .deny.toml db || say "the database of advisories could not be fetched; going on with the one that is here, if any"
fi
database=$(find "$databases" -mindepth 1 -maxdepth 1 -name 'advisory-db-*' 2>/dev/null | head -n 1 || true)
if [ -z "$database" ]; then
    say "advisories were NOT CHECKED: there is no database in $databases; run \`make deny\` where there is a network"
    exit "$not_checked"
fi
check advisories
made=$(git -C "$database" log -1 --format=%ct)
days=$((($(date +%s) - made) / 86400))
say "advisories checked as of $(date -d "@$made" +%F), $days days ago"
if [ "$days" -gt "$days_max" ]; then
    say "nothing newer was CHECKED: run \`make deny\` where there is a network"
    exit "$not_checked"
fi
