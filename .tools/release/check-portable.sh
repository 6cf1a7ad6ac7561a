#!/usr/bin/env bash
# Fails if a binary would not start on every supported Linux system, or contains a path of this machine:  check-portable.sh BINARY
set -euo pipefail
export LC_ALL=C

program=${1:?usage: check-portable.sh BINARY}
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd -P)
# Some ARM64 kernels use pages of 16 or 64 KiB, for example those of the Raspberry Pi 5 and of RHEL 8.
arm_page_bytes_max=65536

die() { printf 'release: %s %s\n' "$program" "$*" >&2; exit 1; }

# These are the versions in Debian 10 and RHEL 8.
versions=$(readelf --version-info "$program")
for limit in GLIBC_2.28 GCC_7.0.0; do
    needed=$(grep -o "\b${limit%_*}_[0-9.]\+" <<<"$versions" | sort -V | tail -n 1)
    printf '%s\n' "$needed" $limit | sort -CV || die "needs $needed, but the limit is $limit"
done
if foreign=$(readelf --dynamic "$program" | grep -E 'NEEDED|PATH' | grep -vE '\[(lib(c|m|dl|rt|util|pthread|gcc_s)\.so|ld-linux)'); then
    die "needs libraries that other machines may lack: $foreign"
fi
if [[ $(readelf --file-header "$program") = *AArch64* ]]; then
    for alignment in $(readelf --wide --segments "$program" | awk '$1 == "LOAD" { print $NF }'); do
        ((alignment >= arm_page_bytes_max)) || die "is aligned to $((alignment)) bytes, but pages can have $arm_page_bytes_max"
    done
fi
! grep -qF -e "$root/target" -e "$HOME/." "$program" || die "contains a local path"
