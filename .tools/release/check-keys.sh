#!/usr/bin/env bash
# Fails unless MESH30K_RELEASE_KEYS holds one or more minisign public keys, and nothing else.
set -euf

die() { printf 'release: %s; use the second line of minisign.pub\n' "$*" >&2; exit 1; }

# shellcheck disable=SC2086 # The keys are separated by white space.
set -- ${MESH30K_RELEASE_KEYS:-}
[ $# -gt 0 ] || die "MESH30K_RELEASE_KEYS is empty, so the binaries could not verify an update"
for key in "$@"; do
    [[ $key =~ ^RW[A-Za-z0-9+/]{54}$ ]] || die "MESH30K_RELEASE_KEYS contains an invalid public key"
done
