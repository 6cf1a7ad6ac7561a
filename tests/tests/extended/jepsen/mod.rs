//! A fault test of the whole product, in the manner of Jepsen. docs/internals/fault-testing.md
//! explains how to run it.
//!
//! 1. `cluster` starts a private mesh or a public network. Each node has a `site`: a network
//!    namespace and a disk.
//! 2. Each `client` sends requests, while the `nemesis` injects the faults of a seeded `schedule`.
//! 3. After the last fault, each client repeats each workload until it completes.
//! 4. `observe` lets the remaining work finish, and reads the results and the ledger.
//! 5. The `checker`, a pure function, compares these observations with the `history` of requests.

mod checker;
mod client;
mod cluster;
mod damage;
mod history;
mod nemesis;
mod observe;
mod schedule;
mod site;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, fs, thread};

use mesh30k_client::in_parallel;

use self::client::Client;
use self::cluster::{Cluster, Network};
use self::history::History;
use self::schedule::{FaultKind, Schedule};

/// A failure prints this many violations. A file has all of them.
const VIOLATIONS_SHOWN: usize = 20;

#[test]
fn short_schedule_loses_and_repeats_nothing() {
    let kinds = FaultKind::ALL
        .into_iter()
        .filter(|kind| !kind.is_slow())
        .collect();
    let settings = Settings {
        duration: Duration::from_secs(20),
        kinds,
        awaits_payments: false,
    };
    // Two meshes at once would starve each other on two slow cores, and miss the time to recover.
    run_all(&Network::ALL.map(|network| (1, network)), 1, &settings);
}

#[test]
#[ignore = "takes three minutes for each seed and network: make soak"]
fn long_schedules_lose_and_repeat_nothing() {
    let number = |name: &str, default: u64| {
        env::var(name).map_or(default, |value| value.parse().expect(name))
    };
    let seeds = parse_seeds(&env::var("SEEDS").unwrap_or_else(|_| "1-3".to_owned()));
    let networks = selected("NETWORKS", Network::ALL, Network::name);
    let settings = Settings {
        duration: Duration::from_secs(number("DURATION_S", 120)),
        kinds: selected("FAULTS", FaultKind::ALL, FaultKind::name),
        awaits_payments: true,
    };
    let runs: Vec<_> = seeds
        .iter()
        .flat_map(|seed| networks.iter().map(move |network| (*seed, *network)))
        .collect();
    run_all(&runs, number("PARALLEL", 3) as usize, &settings);
}

struct Settings {
    duration: Duration,
    kinds: Vec<FaultKind>,
    /// Whether every task must settle. That takes a minute if its node was killed while it opened
    /// an escrow.
    awaits_payments: bool,
}

/// Parses a list such as `1-50` or `7,12`.
fn parse_seeds(list: &str) -> Vec<u64> {
    let number = |text: &str| {
        text.parse::<u64>()
            .expect("SEEDS is a list such as 1-50 or 7,12")
    };
    let ranges = list
        .split(',')
        .map(|item| item.split_once('-').unwrap_or((item, item)));
    ranges
        .flat_map(|(first, last)| number(first)..=number(last))
        .collect()
}

/// Returns the choices that an environment variable lists, or all of them if it is not set.
fn selected<T: Copy, const N: usize>(
    variable: &str,
    choices: [T; N],
    name: fn(T) -> &'static str,
) -> Vec<T> {
    let Ok(list) = env::var(variable) else {
        return choices.to_vec();
    };
    let find = |word: &str| {
        let found = choices.into_iter().find(|choice| name(*choice) == word);
        found
            .unwrap_or_else(|| panic!("{variable}: `{word}` is not one of {:?}", choices.map(name)))
    };
    list.split(',').map(find).collect()
}

/// Runs each seed on its network, `parallel` at a time. A failure does not stop the other runs.
fn run_all(runs: &[(u64, Network)], parallel: usize, settings: &Settings) {
    assert!(!runs.is_empty() && parallel > 0, "there is nothing to run");
    let next = AtomicUsize::new(0);
    let failed = in_parallel(&vec![(); parallel], |()| {
        let share = std::iter::from_fn(|| runs.get(next.fetch_add(1, Ordering::Relaxed)).copied());
        share
            .filter(|(seed, network)| !passes(*seed, *network, settings))
            .collect::<Vec<_>>()
    });
    let failed = failed.concat();
    assert!(
        failed.is_empty(),
        "{} of {} runs failed: {failed:?}",
        failed.len(),
        runs.len()
    );
}

/// Runs one seed and prints the verdict. A failed run keeps its directory.
fn passes(seed: u64, network: Network, settings: &Settings) -> bool {
    let name = network.name();
    let root = tempfile::Builder::new()
        .prefix(&format!("mesh30k-{name}-{seed}-"))
        .tempdir()
        .unwrap();
    let schedule = Schedule::generate(seed, settings.duration, &settings.kinds);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        run(root.path(), network, &schedule, settings)
    }));
    let violations = outcome.unwrap_or_else(|panic| {
        let message = panic
            .downcast_ref::<String>()
            .map_or("see above", String::as_str);
        vec![format!("the run was aborted: {message}")]
    });
    if violations.is_empty() {
        eprintln!("seed {seed}, {name}: passed");
        return true;
    }
    fs::write(root.path().join("violations.txt"), violations.join("\n")).unwrap();
    let count = violations.len();
    let shown = violations[..count.min(VIOLATIONS_SHOWN)].join("\n  ");
    let kinds = Vec::from_iter(settings.kinds.iter().map(|kind| kind.name())).join(",");
    let duration_s = settings.duration.as_secs();
    eprintln!(
        "seed {seed}, {name}: FAILED with {count} violations\n  \
         {shown}\n\
         schedule:\n\
         {schedule}history, logs and data: {}\n\
         repeat: SEEDS={seed} NETWORKS={name} DURATION_S={duration_s} FAULTS={kinds} make soak \
         ARGS=jepsen::",
        root.keep().display()
    );
    false
}

/// Returns the violations of one run.
fn run(root: &Path, network: Network, schedule: &Schedule, settings: &Settings) -> Vec<String> {
    let cluster = Cluster::start(root, network, settings.kinds.contains(&FaultKind::Clock));
    let clients = Client::all(&cluster);
    let mut history = History {
        requests: client::warm_up(&clients),
        ..History::default()
    };

    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            in_parallel(&clients, |client| {
                client.send_until(schedule.seed, &is_over)
            })
        });
        // The clients must also stop if the nemesis panics.
        let injections = catch_unwind(AssertUnwindSafe(|| nemesis::run(&cluster, schedule)));
        is_over.store(true, Ordering::Relaxed);
        history.injections = injections.unwrap_or_else(|panic| resume_unwind(panic));
        history.requests.extend(load.join().unwrap().concat());
    });
    history.requests.extend(client::probe(&clients));
    fs::write(
        root.join("history.txt"),
        format!("0 s is {} ms in Unix time\n{history}", cluster.began_ms),
    )
    .unwrap();

    let observed = observe::all(&cluster, &history, settings.awaits_payments);
    eprintln!(
        "seed {}, {}: {}; {}",
        schedule.seed,
        network.name(),
        history.summary(),
        observed.summary()
    );
    checker::check(&history, &observed)
        .iter()
        .map(ToString::to_string)
        .collect()
}
