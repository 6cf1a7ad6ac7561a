#!/usr/bin/env bash
# Gives a folder of archives and packages its install script and its list of checksums, and signs the list:  seal.sh FOLDER
# Needs no compiler, so it can run where the secret key is. Run it again before the signature expires.
# Inputs: MESH30K_RELEASE_URL, _KEYS, _SECRET_KEY and _DAYS; see docs/releasing.md.
set -euo pipefail
export LC_ALL=C

die() { printf 'release: %s\n' "$*" >&2; exit 1; }

folder=${1:?usage: seal.sh FOLDER}
url=${MESH30K_RELEASE_URL:-}
[[ $url =~ ^(https?://[][A-Za-z0-9._~:/%+@-]+)?$ ]] || die "MESH30K_RELEASE_URL is '$url'; name the plain address of a folder"

archives=$(cd "$folder" && sha256sum mesh30k-*.tar.gz)
script=$(<"$(dirname "${BASH_SOURCE[0]}")/install.sh")
script=${script/@URL@/$url}
printf '%s\n' "${script/@ARCHIVES@/$archives}" >"$folder/install.sh"
(cd "$folder" && sha256sum install.sh mesh30k-* >SHA256SUMS && rm -f SHA256SUMS.minisig)

if [ -z "${MESH30K_RELEASE_SECRET_KEY:-}" ]; then
    echo "release: NOT SIGNED; to sign: MESH30K_RELEASE_SECRET_KEY=FILE $0 $folder" >&2
    exit 0
fi
expires=$(($(date +%s) + ${MESH30K_RELEASE_DAYS:-90} * 86400))
minisign -S -s "$MESH30K_RELEASE_SECRET_KEY" -m "$folder/SHA256SUMS" -t "mesh30k release, expires:$expires"

is_trusted() {
    for key in $MESH30K_RELEASE_KEYS; do minisign -V -q -P "$key" -m "$folder/SHA256SUMS" 2>/dev/null && return; done
}
[ -z "${MESH30K_RELEASE_KEYS:-}" ] || is_trusted || die "the secret key is of none of MESH30K_RELEASE_KEYS; nobody could update"
echo "release: signed until $(date -u -d "@$expires" +%F)" >&2
