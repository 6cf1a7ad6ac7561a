//! How far apart eight members start a job with `--together`, over slow links and with wrong system
//! clocks.
//!
//! Only the nodes run under libfaketime. The jobs do not inherit it, so all of them read the
//! machine's real clock.

use std::process::Command;
use std::time::Duration;

use mesh30k_tests::cli::Background;
use mesh30k_tests::internet::{Internet, Link, Machine};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{machine, ok, start};

const NAMES: [&str; 8] = ["ana", "ben", "cleo", "dev", "eli", "fay", "gus", "hal"];
/// The round-trip time from Ana, who starts the jobs, to each member.
const ROUND_TRIPS_MS: [u32; 8] = [0, 5, 10, 20, 40, 70, 110, 150];
const CLOCK_ERRORS_S: [&str; 8] = ["+3", "+1", "-2", "+5", "-4", "+1.5", "-3", "+4"];
const JOB: &str = "date +%s%6N";
const SPREAD_MAX_US: i64 = 10_000;
const RUNS: usize = 100;
const SSH_RUNS: usize = 10;
const RUN_TIMEOUT: Duration = Duration::from_secs(20);
const SSH: &str = "ssh -n -F none -i key -o StrictHostKeyChecking=no -o \
    UserKnownHostsFile=/dev/null -o BatchMode=yes -o ConnectionAttempts=10 -o LogLevel=error";
const SSHD: &str = "exec /usr/sbin/sshd -D -e -f /dev/null -h $PWD/key -o \
    AuthorizedKeysFile=$PWD/key.pub -o StrictModes=no -o PidFile=none -o SetEnv=HOME=$PWD";

#[test]
#[ignore = "takes five minutes, and needs root, faketime and openssh-server"]
fn eight_members_start_within_ten_milliseconds() {
    let runs = std::env::var("RUNS").map_or(RUNS, |runs| runs.parse().expect("RUNS is a number"));
    let mut internet = Internet::create();
    let sites = NAMES.map(|_| internet.machine(None));
    let _emulator = internet.emulate(&ROUND_TRIPS_MS.map(|round_trip_ms| Link {
        round_trip_ms,
        jitter_ms: 1,
        ..Link::default()
    }));
    measure_baselines(&sites, runs);

    let ana = start_node(&sites, 0, ["init", "lab"]);
    let token = ana.invite("--uses 7");
    let _hosts: Vec<_> = (1..NAMES.len())
        .map(|index| start_node(&sites, index, ["join", &token]))
        .collect();
    sites[0].enter();
    let spreads_us = measure(
        &ana,
        "--together",
        runs,
        &format!("mesh30k run --all --together -- {JOB}"),
    );
    assert!(
        percentile(&spreads_us, 95) <= SPREAD_MAX_US,
        "{spreads_us:?}"
    );
}

/// Moves this thread to a member's machine, and starts its node with a wrong clock.
fn start_node(sites: &[Machine], index: usize, [command, argument]: [&str; 2]) -> Member {
    let preload = Command::new("faketime")
        .args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])
        .output();
    let library = String::from_utf8(preload.expect("apt-get install faketime").stdout).unwrap();
    sites[index].enter();
    let mut member = machine(NAMES[index]);
    member.shell = member
        .shell
        .with("LD_PRELOAD", library.trim())
        .with("FAKETIME", CLOCK_ERRORS_S[index])
        .with("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    member.node = Some(member.shell.start(&[
        command,
        argument,
        "--name",
        member.name,
        "--native-jobs",
        "all",
    ]));
    member.wait_ready();
    member
}

/// Measures a local start of the same programs, and parallel ssh over the same links.
fn measure_baselines(sites: &[Machine], runs: usize) {
    let user = machine("user");
    ok(
        &user,
        "ls /usr/sbin/sshd; mkdir -p /run/sshd; ssh-keygen -q -t ed25519 -N '' -f key",
    );
    let serve = |site: &Machine| {
        site.enter();
        start(&user, &format!("sshd-{}", site.ip()), SSHD)
    };
    let _servers: Vec<Background> = sites.iter().map(serve).collect();
    sites[0].enter();
    let hosts = sites.iter().map(Machine::ip).collect::<Vec<_>>().join(" ");
    let on_all = |command: &str| format!("for host in {hosts}; do {command} & done; wait");

    // The shells wait for the end of one pipe, so that only `exec` is left, as for a job at a start
    // barrier.
    let released = on_all(&format!("{{ read -r line <&3 || exec {JOB}; }}"));
    measure(
        &user,
        "local start",
        runs,
        &format!("sleep 0.05 | {{ {released}; }} 3<&0"),
    );
    measure(
        &user,
        "ssh",
        SSH_RUNS,
        &on_all(&format!("{SSH} $host {JOB}")),
    );
    let shared = on_all(&format!(
        "{SSH} -o ControlMaster=auto -o ControlPath=%h -o ControlPersist=5 $host {JOB}"
    ));
    ok(&user, &shared);
    measure(&user, "multiplexed ssh", SSH_RUNS, &shared);
}

/// Repeats a script whose output has one line for each member, which ends with a time. Returns the
/// sorted spreads.
fn measure(user: &Member, name: &str, runs: usize, script: &str) -> Vec<i64> {
    let repeated = format!("for run in $(seq {runs}); do {script}; echo; done");
    let output =
        start(user, "measure", &repeated).ended_within(RUN_TIMEOUT * u32::try_from(runs).unwrap());
    assert_eq!(output.code, Some(0), "{output:?}");
    let spread_us = |run: &str| {
        let times_us: Vec<i64> = run
            .lines()
            .map(|line| line.rsplit(' ').next().unwrap().parse().unwrap())
            .collect();
        assert_eq!(times_us.len(), NAMES.len(), "{run}\n{}", output.stderr);
        times_us.iter().max().unwrap() - times_us.iter().min().unwrap()
    };
    let mut spreads_us: Vec<_> = output
        .stdout
        .split_terminator("\n\n")
        .map(spread_us)
        .collect();
    assert_eq!(spreads_us.len(), runs);
    spreads_us.sort_unstable();
    let within = spreads_us.partition_point(|spread_us| *spread_us <= SPREAD_MAX_US);
    let [median, p95, max] =
        [50, 95, 100].map(|percent| percentile(&spreads_us, percent) as f64 / 1e3);
    println!(
        "{name}: median {median:.1} ms, p95 {p95:.1} ms, max {max:.1} ms; {within} of {runs} runs \
         within 10 ms"
    );
    spreads_us
}

fn percentile(sorted: &[i64], percent: usize) -> i64 {
    sorted[(sorted.len() * percent).div_ceil(100) - 1]
}
