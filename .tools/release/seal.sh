#!/usr/bin/env bash
# Adds the install script and the checksum list to a folder of archives and packages, and signs the list:  seal.sh FOLDER [CHECKSUM]
# Each run prints the list's checksum. With CHECKSUM, it signs only the same files as the run that printed it.
# It needs no compiler, so it can run on the machine that has the secret key. Run it again before the signature expires.
# Inputs: MESH30K_RELEASE_URL, _KEYS, _SECRET_KEY and _DAYS; see docs/internals/releasing.md.
set -euo pipefail
export LC_ALL=C

die() { printf 'release: %s\n' "$*" >&2; exit 1; }

folder=${1:?usage: seal.sh FOLDER [CHECKSUM]}
url=${MESH30K_RELEASE_URL:-}
[[ $url =~ ^(https?://[][A-Za-z0-9._~:/%+@-]+)?$ ]] || die "MESH30K_RELEASE_URL is '$url'; expected the plain URL of a folder"

archives=$(cd "$folder" && sha256sum mesh30k-*.tar.xz)
script=$(<"$(dirname "${BASH_SOURCE[0]}")/install.sh")
script=${script/@URL@/$url}
printf '%s\n' "${script/@ARCHIVES@/$archives}" >"$folder/install.sh"
(cd "$folder" && sha256sum install.sh mesh30k-* >SHA256SUMS && rm -f SHA256SUMS.minisig)

checksum=$(sha256sum <"$folder/SHA256SUMS" | cut -d ' ' -f 1)
[ "${2-$checksum}" = "$checksum" ] ||
    die "SHA256SUMS has the checksum $checksum, not '$2'; the files, the URL or this checkout differ from those of the build"
echo "release: SHA256SUMS has the checksum $checksum" >&2

if [ -z "${MESH30K_RELEASE_SECRET_KEY:-}" ]; then
    echo "release: NOT SIGNED; to sign: MESH30K_RELEASE_SECRET_KEY=FILE $0 $folder" >&2
    exit 0
fi
expires=$(($(date +%s) + ${MESH30K_RELEASE_DAYS:-90} * 86400))
minisign -S -s "$MESH30K_RELEASE_SECRET_KEY" -m "$folder/SHA256SUMS" -t "mesh30k release, expires:$expires"

is_trusted() {
    for key in $MESH30K_RELEASE_KEYS; do minisign -V -q -P "$key" -m "$folder/SHA256SUMS" 2>/dev/null && return; done
}
[ -z "${MESH30K_RELEASE_KEYS:-}" ] || is_trusted || die "the secret key matches no key in MESH30K_RELEASE_KEYS, so updates would be rejected"
echo "release: signed until $(date -u -d "@$expires" +%F)" >&2
