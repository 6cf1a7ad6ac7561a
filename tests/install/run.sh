#!/usr/bin/env bash
# Tests a release as a new user would install it:  run.sh FOLDER [SUITE]   (needs root)
# For each install method, boots a fresh Debian without compilers next to a new public network of four validators. Measures the time from the
# first command until the node, under its systemd unit, has answered an event and completed a paid task. No other node hosts agents.
# Set FRESH_ROOT to a directory to cache the fresh system between runs.
set -euo pipefail

limit_s=60
site=http://127.0.0.1:8000
toolbox=$(dirname "$(realpath "$0")")/../../node/tasks/sandbox/programs/toolbox.wasm

die() { printf 'install: %s\n' "$*" >&2; exit 1; }

# eventually COMMAND...: retries the command until it succeeds or the time limit passes.
eventually() {
    local end=$((SECONDS + limit_s))
    until "$@" >last.log 2>&1; do
        [ $SECONDS -lt $end ] || die "timed out after $limit_s s: $*"
        sleep 0.2
    done
}

# founder N ARGUMENTS...: runs mesh30k as the owner of validator N.
founder() { XDG_DATA_HOME=$PWD/founder-$1 MESH30K_PASSPHRASE='of a test only' ../mesh30k --api "http://127.0.0.1:750$1" "${@:2}"; }

found_network() {
    founder 1 network init trial-1
    for n in 1 2 3 4; do
        founder $n network introduce validator validator-$n --dir node-$n --address /ip4/192.0.2.1/tcp/760$n --region KE
        founder $n wallet key add operator
        founder $n network introduce operator operator-$n
    done
    founder 1 network add network.json validator-?.json operator-[123].json
    for n in 1 2; do founder $n network sign network.json; done
    for n in 1 2 3 4; do
        founder $n join network.json --dir node-$n --region KE --agents 0 --listen /ip4/192.0.2.1/tcp/760$n --api-listen 127.0.0.1:750$n &>node-$n.log &
    done
    for n in 1 2 3 4; do eventually grep 'Joined in' node-$n.log; done
}

# as USER LINE: runs a command line as USER on the fresh system.
as() { nsenter --target "$(pgrep --parent "$container" --exact systemd)" --all env -i /sbin/runuser --login "$1" --shell /bin/bash --command "$2"; }

boot() {
    cp -a "$FRESH_ROOT" root
    systemd-nspawn --quiet --boot --directory root --register=no --keep-unit --link-journal=no --console=passive &>boot.log &
    container=$!
    eventually as root 'systemctl is-active multi-user.target'
    as root 'useradd --create-home ana && echo dear >~ana/diary && systemctl start user@1000'
    as root '! command -v cc gcc c++ clang rustc cargo make' || die "the fresh system has a compiler"
}

answers_event() { founder 1 event ask state --json | tee /dev/stderr | grep '"acted":[1-9]'; }

# trial deb|archive user|system: runs in its own namespaces, so all its processes end with it.
trial() {
    local from=$1 unit=$2 owner=ana manager=ana began installed
    local systemctl="XDG_RUNTIME_DIR=/run/user/1000 systemctl --$unit"
    [ "$unit" = user ] || owner=mesh30k manager=root
    trap 'as root "journalctl --lines 20" >journal.log; tail -n 20 ./*.log >&2' EXIT
    mount -t tmpfs none /run
    ip link set lo up
    ip address add 192.0.2.1/32 dev lo
    python3 -m http.server 8000 &>http.log &
    found_network &>founding.log
    boot

    began=$(date +%s%3N)
    case $from in
    deb) as root "curl -fsSo mesh30k.deb $site/$(echo release/*"$(uname -m)"*.deb) && dpkg --install mesh30k.deb" ;;
    archive) as ana "curl -fsS $site/release/install.sh | sh -s $site/release" ;;
    esac >install.log
    installed=$(($(date +%s%3N) - began))
    as $owner "echo \$\$ >/tmp/pid; exec mesh30k join $site/network.json" &>join.log &
    eventually grep 'Joined in' join.log
    as $owner "kill \$(cat /tmp/pid)"
    wait $!
    as $manager "$systemctl enable --quiet --now mesh30k"
    eventually answers_event
    eventually founder 1 run "$toolbox" --remote --text hello --key operator -- cat
    local useful=$(($(date +%s%3N) - began))
    printf '%-7s  %-6s unit  installed after %5d ms, useful after %5d ms\n' "$from" "$unit" $installed $useful
    [ $useful -lt $((limit_s * 1000)) ] || die "that exceeds the limit of $limit_s s"

    eventually as $owner 'mesh30k doctor'
    local node
    node=/proc/$(as $manager "$systemctl show --value --property MainPID mesh30k")
    as root "test -d $node/root/home -a ! -e $node/root/home/ana/diary" || die "the node can read a user's home directory"
    as $manager "$systemctl show --property NRestarts mesh30k" | grep -qx NRestarts=0 || die "the node crashed and was restarted"
    as $manager "$systemctl stop mesh30k && ! $systemctl is-failed --quiet mesh30k" || die "the node did not stop cleanly"
    [ "$from" = archive ] || as root 'dpkg --purge mesh30k' >>install.log
    trap - EXIT
    kill "$container"
    wait "$container"
}

if [ "${1:-}" = --trial ]; then
    trial "$2" "$3"
    exit
fi

[ "$(id -u)" = 0 ] || die "booting a system needs root"
for tool in mmdebstrap systemd-nspawn ip pgrep python3; do
    command -v $tool >/dev/null || die "$tool is missing; run: apt-get install mmdebstrap systemd-container iproute2 procps python3"
done
[ -f "${1:-}/SHA256SUMS" ] || die "'${1:-}' contains no release; run: make release"
release=$(realpath "$1") script=$(realpath "$0") scratch=$(mktemp -d)
trap 'rm -rf --one-file-system "$scratch"' EXIT
FRESH_ROOT=$(realpath "${FRESH_ROOT:-$scratch/fresh}")
export FRESH_ROOT
[ -d "$FRESH_ROOT" ] || mmdebstrap --quiet --variant=minbase --include=systemd-sysv,dbus,libpam-systemd,curl "${2:-bookworm}" "$FRESH_ROOT"
tar -xzf "$release"/*"$(uname -m)"*.tar.gz -C "$scratch" --strip-components 1
for way in deb-system deb-user archive-user; do
    mkdir "$scratch/$way"
    ln -s "$release" "$scratch/$way/release"
    unshare --net --pid --mount-proc --kill-child --wd "$scratch/$way" "$script" --trial "${way%-*}" "${way#*-}"
done
