#!/usr/bin/env bash
# One trial of run.sh, which gives it its own namespaces:  trial.sh WAY
#
# WAY              installed with  runs as  service
# user             install.sh      ana      node service install
# root             .deb            root     node service install
# packaged-user    install.sh      ana      the release's sandboxed user unit
# packaged-system  .deb            mesh30k  the release's sandboxed system unit
# public           like packaged-system, but joins a public network of four validators instead of a private mesh
#
# The other nodes run outside the fresh system, and send it the jobs.
# shellcheck disable=SC2016,SC2086,SC2317
set -euo pipefail

way=$1
first_job_limit_s=120
site=http://192.0.2.1:8000
# shellcheck source=tests/install/machine.sh
. "$(dirname "$0")/machine.sh"
if is_emulated; then patience_s=300; else patience_s=60; fi

case $way in
user | packaged-user) owner=ana manager=ana systemctl='systemctl --user' ;;
root) owner=root manager=root systemctl=systemctl ;;
packaged-system | public) owner=mesh30k manager=root systemctl=systemctl ;;
esac
case $way in
user | root) is_packaged=false ;;
*) is_packaged=true ;;
esac

die() { echo "$*" >&2; exit 1; }

# eventually COMMAND...: retries the command until it succeeds.
eventually() {
    local end=$((SECONDS + patience_s))
    until "$@" >last.log 2>&1; do
        [ $SECONDS -lt $end ] || die "$(<last.log)"$'\n'"timed out after $patience_s s: $*"
        sleep 0.5
    done
}

# check FUNCTION: runs a step and prints its time. Its output is printed only if it fails.
check() {
    local began_ms result=ok
    began_ms=$(date +%s%3N)
    # In a condition, bash would ignore the failed commands inside the function.
    "$1" &>"$1.log" &
    wait $! || { result=FAILED && failures=$((failures + 1)); }
    printf '  %-6s  %6d ms  %s\n' $result $(($(date +%s%3N) - began_ms)) "${1//_/ }"
    [ ! -e figures ] || { sed 's/^/          /' figures && rm figures; }
    [ $result = ok ] || tail -n 15 "$1.log" | cut -c 1-300 | sed 's/^/          | /'
}

# require FUNCTION: like check, but the trial cannot continue without this step.
require() {
    local before=$failures
    check "$1"
    [ $failures = "$before" ] || finish
}

finish() {
    [ $failures != 0 ] || exit 0
    as root 'journalctl --lines 20 --output cat' 2>&1 | cut -c 1-300 | sed 's/^/  journal | /' || tail -n 20 console.log
    exit 1
}

# says PATTERN COMMAND...: succeeds if the command prints the pattern, whatever its exit code.
says() {
    local said
    said=$("${@:2}" 2>&1 | tr -s ' \n' ' ') || true
    echo "$said"
    [[ $said =~ $1 ]]
}

# founder N ARGUMENTS...: runs mesh30k as the owner of a node outside the fresh system.
founder() {
    XDG_DATA_HOME=$PWD/founder-$1 MESH30K_PASSPHRASE='of a test only' ../mesh30k --api "http://127.0.0.1:750$1" "${@:2}"
}
job() { founder 1 run --host fresh --timeout "${patience_s}s" "$@"; }

# as_owner LINE: runs a command line as the node's user. The user mesh30k cannot log in.
as_owner() {
    if [ $owner = mesh30k ]; then as root "cd / && sudo -Hu mesh30k $1"; else as $owner "$1"; fi
}
unit_name() { if $is_packaged; then echo mesh30k; else as $manager "$systemctl list-unit-files 'mesh30k-*' | grep -o '^mesh30k[^ ]*'"; fi; }
property() { as $manager "$systemctl show --value --property $1 $(<unit)"; }

founds_a_private_mesh() {
    founder 1 init lab --name founder --listen /ip4/192.0.2.1/tcp/7601 --api-listen 127.0.0.1:7501 &>node-1.log &
    eventually grep 'is ready after' node-1.log
    echo "$(founder 1 invite --json | grep -o 'mesh30k_[^"]*') --native-jobs all" >join-arguments
}

# None of these nodes hosts agents.
founds_a_public_network() {
    founder 1 network init trial-1
    for n in 1 2 3 4; do
        founder $n network introduce validator validator-$n --dir node-$n --address /ip4/192.0.2.1/tcp/760$n --region KE
        founder $n wallet key add operator
        founder $n network introduce operator operator-$n
    done
    founder 1 network add network.json validator-?.json operator-[123].json
    for n in 1 2; do founder $n network sign network.json; done
    for n in 1 2 3 4; do
        founder $n join network.json --dir node-$n --region KE --agents 0 --listen /ip4/192.0.2.1/tcp/760$n \
            --api-listen 127.0.0.1:750$n &>node-$n.log &
    done
    for n in 1 2 3 4; do eventually grep 'Joined in' node-$n.log; done
    echo "$site/${PWD##*/}/network.json" >join-arguments
}

boots_without_a_compiler() {
    create_machine
    boot
    as root '! command -v cc gcc c++ clang rustc cargo make'
}

installs() {
    case $owner in
    ana) as ana "curl -fsS $site/release/install.sh | sh -s $site/release" ;;
    *) as root "curl -fsSo mesh30k.deb $site/$(cd .. && echo release/*"$(uname -m)"*.deb) && dpkg --install mesh30k.deb" ;;
    esac
}

joins() {
    as_owner "mesh30k join $(<join-arguments)" &>join.log &
    eventually says 'is ready after|Joined in' cat join.log
}

starts_the_service() {
    # Without polkit, only root may do this. `node service install` prints this advice.
    [ $owner != ana ] || as root 'loginctl enable-linger ana'
    if $is_packaged; then
        as root "pkill --oldest --euid $owner --exact mesh30k"
        eventually grep 'Stopped' join.log
        as $manager "$systemctl enable --now mesh30k"
    else
        as_owner 'mesh30k node service install' 2>&1 | tee install.log
        if grep 'log out' install.log; then die 'lingering is on, but the command asks for it'; fi
    fi
    unit_name >unit
}

runs_a_remote_job() { eventually says Linux job -- uname; }
runs_a_paid_task() { eventually founder 1 run builtin:toolbox --remote --text hello --key operator -- cat; }
runs_webassembly() { says HELLO job builtin:toolbox --text hello --rerun -- upper; }
answers_an_event() { eventually says '"acted":[1-9]' founder 1 event ask state --json; }
passes_doctor() { eventually as_owner 'mesh30k doctor'; }

confines_jobs() {
    says 'bubblewrap and seccomp' as_owner 'mesh30k doctor'
    job -- sh -ec 'test ! -e /home/ana/diary; test ! -e /var/lib/mesh30k; test ! -r /etc/shadow
        test -e /proc/$$; ! grep systemd /proc/[0-9]*/comm'
}

hides_home_directories() { as root "cd /proc/$(property MainPID)/root && test -d home -a ! -e home/ana/diary"; }

refuses_a_second_service() {
    says 'packaged unit runs this node' as_owner 'mesh30k node service install'
    as $manager "$systemctl stop mesh30k"
    says 'packaged unit is enabled' as_owner 'mesh30k node service install'
    as $manager "$systemctl start mesh30k"
    runs_a_remote_job
}

limits_cores() { says "cores=1 " job --cpus 1 -- sh -c 'taskset --pid ff $$; echo cores=$(nproc)'; }

limits_memory() { says 'ran out of memory at its limit of 64 MiB' job --memory 64MiB -- sh -c 'cat /dev/zero | tail'; }

limits_processes() { says 'started more than 1024 processes' job -- perl -e 'fork // next or sleep 99 while 1'; }

# Starts a job that keeps running, and prints the id of its process.
start_long_job() {
    job --detach --name long --memory 96MiB -- sleep 1000 >&2
    eventually as root 'pgrep --exact sleep'
    cat last.log
}

stop_long_job() {
    founder 1 task cancel --name long
    eventually as root '! pgrep --exact sleep'
}

enforces_limits_with_a_cgroup() {
    local pid limits
    pid=$(start_long_job)
    limits=$(as root "cd /sys/fs/cgroup\$(cut -d : -f 3 /proc/$pid/cgroup) && cat memory.max pids.max ../pids.max" | xargs) || true
    stop_long_job
    says "^$((96 << 20)) 2048 max" echo "$limits"
    # The kernel, and not polling, has ended the job of limits_memory.
    says 'oom_memcg=[^,]*/part-' as root 'journalctl --dmesg'
}

# at_least PERCENT WHO MEASURED: records a share of a core, and fails if it is too low.
at_least() {
    echo "$2 got $3% of a core" | tee -a figures
    [ "${3%.*}" -ge "$1" ]
}

# watch PID: prints the share of a core that a process gets in 10 s, and how often it sleeps or is stopped meanwhile.
# It waits first, because its own start is the owner's load, for which a job may pause.
watch() {
    as root "perl - $1 <<'END'"'
sub counts {
    open my $stat, "/proc/$ARGV[0]/stat" or die;
    open my $status, "/proc/$ARGV[0]/status" or die;
    my @fields = split / /, <$stat>;
    return $fields[13] + $fields[14], join("", <$status>) =~ /^voluntary_ctxt_switches:\s*(\d+)/m;
}
sleep 5; my @before = counts; sleep 10; my @after = counts;
printf "%d %d\n", ($after[0] - $before[0]) / 10, $after[1] - $before[1];
END'
}

# yields_to LOGIN SECONDS PROCESS JOB-ARGUMENTS...: runs a busy job, and then a busy login on the same core.
yields_to() {
    local pid core login share pauses
    founder 1 run --host fresh --detach --name long "${@:4}"
    # A WebAssembly module is compiled by a process of the same name.
    eventually as root "pid=\$(pgrep --newest --exact $3) && sleep 5 && test -e /proc/\$pid && echo \$pid"
    pid=$(<last.log)
    # Only a native job has fixed cores.
    core=$(as root "core=\$(ps -o psr= $pid | xargs); taskset -pc \$core $pid >/dev/null; echo \$core")

    trap 'founder 1 task cancel --name long' EXIT
    login=$(as "$1" "TIMEFORMAT=%P; { time taskset -c $core timeout $2 sh -c 'while :; do :; done'; } 2>&1; true")
    at_least 90 "Beside $3, the login of $1" "$login"
    # The node's offer recovers after 10 s.
    sleep 10
    read -r share pauses < <(watch "$pid")
    # On an emulated processor, the node itself needs much of a core.
    at_least "$(is_emulated && echo 1 || echo 90)" "Afterwards, $3" "$share"
    echo "It was stopped or slept $pauses times"
    # A WebAssembly worker also sleeps when it reports its progress.
    [ "$3" != perl ] || [ "$pauses" = 0 ]
}

native_job_yields_to_a_login() { yields_to ana 60 perl -- perl -e '1 while 1'; }

webassembly_yields_to_a_login() {
    # An endless loop. It drops 30 constants in each round, which burn enough fuel to satisfy the watchdog under emulation.
    base64 -d >loop.wasm <<END
AGFzbQEAAAABBAFgAAADAgEABQMBAAEHEwIGbWVtb3J5AgAGX3N0YXJ0AAAKYwFhAANAQQAaQQAa
QQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAa
QQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaQQAaDAALCw==
END
    yields_to ana 60 mesh30k-sandbox loop.wasm
}

# The end of a pause must not end a freeze.
paused_job_obeys_a_freeze() {
    local pid core
    job --detach --name long -- perl -e '1 while 1'
    trap 'founder 1 task cancel --name long' EXIT
    eventually as root 'pgrep --exact perl'
    pid=$(<last.log)
    core=$(as root "ps -o psr= $pid | xargs")
    as ana "taskset -c $core timeout $patience_s sh -c 'while :; do :; done' &>/dev/null & echo \$!" >login.pid
    eventually says '^T' as root "ps -o state= $pid"

    founder 1 freeze --reason trial
    eventually says frozen as_owner 'mesh30k status'
    as ana "kill $(<login.pid)"
    says '^0 ' watch "$pid"
    founder 1 thaw --reason trial
    eventually says '^R' as root "ps -o state= $pid"
}

# This node is in the cgroup of ana's login, which is not delegated to it.
background_node_yields_to_a_login() {
    as ana 'mesh30k join --background'
    runs_a_remote_job
    yields_to root 60 perl -- perl -e '1 while 1'
}

# The Debian package raises the limit. Otherwise, `node service install` prints the command for that.
has_time_to_stop_at_shutdown() {
    [ "$way" != user ] || as root "$(grep daemon-reload install.log)"
    says '^5min ' as root 'systemctl show --value --property TimeoutStopUSec user@$(id -u ana)'
}

# Like AppArmor on Ubuntu 24.04, this keeps the user's service manager from building the sandbox.
refuses_to_start_without_its_sandbox() {
    as root 'sysctl kernel.unprivileged_userns_clone=0'
    as ana '! systemctl --user restart mesh30k'
    eventually says 'restricts user namespaces' as root 'journalctl --lines 50'
    as root 'sysctl kernel.unprivileged_userns_clone=1'
    runs_a_remote_job
}

never_crashed() { [ "$(property NRestarts)" = 0 ]; }

restarts_after_a_crash() {
    local pid
    pid=$(start_long_job)
    as root "kill -KILL $(property MainPID)"
    eventually as root "test ! -e /proc/$pid"
    eventually says '^1 ' property NRestarts
    stop_long_job
    runs_a_remote_job
}

# Nobody but root logs in before the job has run.
is_back_after_a_reboot() {
    shut_down
    boot
    runs_a_remote_job
}

upgrades_without_stopping() {
    local pid
    pid=$(property MainPID)
    if [ $owner = ana ]; then
        as ana 'cp .local/bin/mesh30k .local/share/mesh30k/99.0.0'
        as ana "mesh30k node update --from $site/next --public-key $(tail -n 1 ../next.pub)"
    else
        as root 'dpkg --install mesh30k.deb'
    fi
    says deleted as root "readlink /proc/$pid/exe"
    # Without its idle helpers, the node must start a new one from its replaced file.
    eventually as root '! pgrep native-helper'
    runs_a_remote_job
    [ "$(property MainPID)" = "$pid" ]
}

restarts_as_the_new_version() {
    if $is_packaged; then as $manager "$systemctl restart mesh30k"; else as_owner 'mesh30k node service restart'; fi
    runs_a_remote_job
    as root "test -e \"\$(readlink /proc/$(property MainPID)/exe)\""
}

uninstalls() {
    case $way in
    user | root) as_owner 'mesh30k node service uninstall' ;;
    packaged-user) as ana 'systemctl --user disable --now mesh30k' ;;
    esac
    [ $owner = ana ] || as root 'dpkg --purge mesh30k'
    as $manager "! $systemctl is-failed $(<unit) && ! $systemctl is-enabled $(<unit)"
    as root "! pgrep --list-full 'mesh30k|^99|native-|bwrap' && test -s ~$owner/.local/share/mesh30k/*/node.toml"
}

failures=0
mount -t tmpfs none /run
mount -t cgroup2 none /sys/fs/cgroup
ip link set lo up
ip address add 192.0.2.1/32 dev lo
python3 -m http.server --directory .. 8000 &>http.log &
if [ "$way" = public ]; then require founds_a_public_network; else require founds_a_private_mesh; fi
require boots_without_a_compiler

began_s=$SECONDS
require installs
require joins
require starts_the_service
if [ "$way" = public ]; then require runs_a_paid_task; else require runs_a_remote_job; fi
took_s=$((SECONDS - began_s))
echo "  From the download to the first job: $took_s s$(is_emulated && echo ', on an emulated processor')"
is_emulated || [ $took_s -lt $first_job_limit_s ] || die "  FAILED: the limit is $first_job_limit_s s"

check passes_doctor
if $is_packaged; then check hides_home_directories; fi
if [ "$way" = public ]; then
    check answers_an_event
    check never_crashed
    check uninstalls
    finish
fi
check runs_webassembly
check confines_jobs
check limits_cores
check limits_memory
# An emulated processor needs more than half a minute for this.
is_emulated || check limits_processes
[ "$machine" != vm ] || check enforces_limits_with_a_cgroup
# Only a virtual machine has CPU cgroups and cores of its own.
if [ "$machine" = vm ]; then
    check native_job_yields_to_a_login
    check webassembly_yields_to_a_login
    check paused_job_obeys_a_freeze
fi
[ "$way" = packaged-user ] || check has_time_to_stop_at_shutdown
check never_crashed
check restarts_after_a_crash
require is_back_after_a_reboot
check upgrades_without_stopping
check restarts_as_the_new_version
if $is_packaged; then check refuses_a_second_service; fi
[ "$machine:$way" != vm:packaged-user ] || check refuses_to_start_without_its_sandbox
check uninstalls
[ "$machine:$way" != vm:user ] || check background_node_yields_to_a_login
finish
