#!/usr/bin/env bash
# Installs mesh30k on fresh Debian systems without compilers, and tests its service under a real systemd (needs root):
#
#   run.sh RELEASE-FOLDER|BINARY [MACHINE:WAY...]
#
# MACHINE  container  systemd-nspawn; fast, but limits are polled
#          vm         QEMU with Debian's kernel and cgroup v2; x86-64 only, and slow without KVM
# WAY      see trial.sh
#
# SUITE selects the Debian version. The systems are cached in ~/.cache/mesh30k/install; delete that to update them.
set -euo pipefail
umask 022

here=$(dirname "$(realpath "$0")")
export suite=${SUITE:-bookworm}
export cache=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/install

die() { printf 'install: %s\n' "$*" >&2; exit 1; }

# Signs a stand-in for the next release, whose program is a script that starts a copy of this version.
publish_next() {
    local name
    name=mesh30k-99.0.0-$(uname -m)-linux
    mkdir next "$name"
    cat >"$name/mesh30k" <<'END'
#!/bin/sh
[ "$1" != --version ] || exec echo mesh30k 99.0.0
exec ~/.local/share/mesh30k/99.0.0 "$@"
END
    tar -cJf "next/$name.tar.xz" "$name"
    minisign -G -W -p next.pub -s next.key >/dev/null
    MESH30K_RELEASE_KEYS='' MESH30K_RELEASE_SECRET_KEY=next.key "$here/../../.tools/release/seal.sh" next &>seal.log
}

clean_up() {
    # Killing the first process of a trial's PID namespace ends all others.
    echo 1 >"$cgroup/cgroup.kill"
    while grep -q 'populated 1' "$cgroup/cgroup.events"; do sleep 0.1; done
    find "$cgroup" -depth -type d -delete
    rm -rf --one-file-system "$scratch"
}

[ "$(id -u)" = 0 ] || die "booting a system needs root"
for tool in mmdebstrap ip ssh minisign mke2fs patchelf python3 strip; do
    command -v $tool >/dev/null ||
        die "$tool is missing; run: apt-get install mmdebstrap iproute2 openssh-client minisign e2fsprogs patchelf python3 binutils"
done
[ -f "${1:-}" ] || [ -f "${1:-}/SHA256SUMS" ] || die "'${1:-}' is neither a release nor a binary; run: make release"
subject=$(realpath "$1")
shift
if [ $# = 0 ]; then
    set -- container:{user,root,packaged-user,packaged-system,public}
    [ "$(uname -m)" != x86_64 ] || set -- "$@" vm:{user,root,packaged-user,packaged-system}
fi

hierarchy=$(findmnt --first-only --noheadings --output TARGET --types cgroup2) || die "no cgroup2 file system is mounted"
cgroup=$(mktemp -d "$hierarchy/mesh30k-install.XXXXXX")
scratch=$(mktemp -d)
trap clean_up EXIT
cd "$scratch"
if [ -d "$subject" ]; then ln -s "$subject" release; else "$here/pack.sh" "$subject"; fi
tar -xJf release/*"$(uname -m)"-linux.tar.xz --strip-components 1
# The nodes outside the fresh system use the original, which finds its libraries here.
[ -d "$subject" ] || ln -sf "$subject" mesh30k
publish_next

failed=()
mkdir -p "$cache"
for trial in "$@"; do
    export machine=${trial%:*}
    [[ $trial =~ ^(container|vm):((packaged-)?user|root|packaged-system|public)$ ]] || die "'$trial' is not a trial; see $0"
    # shellcheck source=tests/install/machine.sh
    (. "$here/machine.sh" && build_trees)
    echo "$trial"
    mkdir "${trial/:/-}" "$cgroup/$trial"
    # Each trial has its own network, processes, mounts and cgroups.
    (
        echo $BASHPID >"$cgroup/$trial/cgroup.procs"
        exec unshare --net --pid --cgroup --mount-proc --kill-child --wd "${trial/:/-}" "$here/trial.sh" "${trial#*:}"
    ) || failed+=("$trial")
    rm -rf --one-file-system "${trial/:/-}"
done
[ ${#failed[@]} = 0 ] || die "failed: ${failed[*]}"
echo "All trials passed in $SECONDS s."
