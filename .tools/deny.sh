#!/usr/bin/env bash
# Checks licences, bans, sources and security advisories of all dependencies with cargo-deny. The rules are in .deny.toml.
#
#   .tools/deny.sh           checks
#   .tools/deny.sh --fetch   updates the RustSec advisory database first (needs network access)
#
# Without --fetch, a missing or old advisory database is only reported.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

version=0.19.0
not_checked=0
days_max=30
tool="${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/cargo-deny-$version"
databases="${CARGO_HOME:-$HOME/.cargo}/advisory-dbs"
say() { printf 'deny: %s\n' "$*" >&2; }

if command -v cargo-deny >/dev/null; then
    deny=cargo-deny
else
    deny="$tool/bin/cargo-deny"
    if [ ! -x "$deny" ] && ! micromamba create --yes --quiet --prefix "$tool" --channel conda-forge "cargo-deny=$version" >&2; then
        say "NOTHING was CHECKED: cargo-deny is missing and micromamba could not install it; run: cargo install cargo-deny --locked"
        exit 1
    fi
fi

check() { "$deny" --offline --locked --log-level error check --config .deny.toml --hide-inclusion-graph "$@"; }

cargo fetch --locked --quiet
check bans licenses sources
if [ "${1:-}" = --fetch ]; then
    not_checked=1
    "$deny" fetch --config .deny.toml db || say "cannot fetch the advisory database; using the local copy, if there is one"
fi
database=$(find "$databases" -mindepth 1 -maxdepth 1 -name 'advisory-db-*' 2>/dev/null | head -n 1 || true)
if [ -z "$database" ]; then
    say "advisories were NOT CHECKED: there is no database in $databases; run \`make deny\` with network access"
    exit "$not_checked"
fi
check advisories
made=$(git -C "$database" log -1 --format=%ct)
days=$((($(date +%s) - made) / 86400))
say "advisories checked as of $(date -d "@$made" +%F), $days days ago"
if [ "$days" -gt "$days_max" ]; then
    say "newer advisories were NOT CHECKED: run \`make deny\` with network access"
    exit "$not_checked"
fi
