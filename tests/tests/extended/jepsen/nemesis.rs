//! Injects the faults of a schedule, and ends each of them.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use mesh30k_client::in_parallel;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::dice::Dice;
use mesh30k_tests::internet::Link;
use mesh30k_tests::tasks::sandbox_workers;
use mesh30k_tests::wait::pause;
use rustix::process::{Signal, kill_process};

use super::cluster::{Cluster, Network};
use super::damage;
use super::history::Injection;
use super::schedule::{Fault, FaultKind, NODES, Schedule};
use super::site::{Deadline, Site};

const ROUND_TRIPS_MS: [u32; 4] = [50, 200, 600, 2_000];
const CLOCK_STEPS_S: [i64; 4] = [5, 300, 3_600, 365 * 86_400];
/// A node whose clock is at most this far off does not restart to correct it.
const CLOCK_ERROR_MS_MAX: u64 = 20_000;
const CORRECTION_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) fn run(cluster: &Cluster, schedule: &Schedule) -> Vec<Injection> {
    let start = cluster.now();
    let execute = |fault: &Fault| {
        pause((start + fault.at).saturating_sub(cluster.now()));
        let began = cluster.now();
        let (detail, damaged) = inject(cluster, fault);
        let ended = cluster.now();
        if fault.kind == FaultKind::Clock {
            wait_for_true_time(cluster);
        }
        Injection {
            kind: fault.kind,
            victims: fault.victims.clone(),
            began,
            ended,
            detail,
            damaged,
        }
    };
    in_parallel(&schedule.tracks, |track| {
        track.iter().map(execute).collect::<Vec<_>>()
    })
    .concat()
}

/// Returns after the fault has ended, with the details that the schedule does not show, and any
/// damaged file.
fn inject(cluster: &Cluster, fault: &Fault) -> (String, Option<PathBuf>) {
    let mut dice = Dice::new(fault.seed, "details");
    let victims: Vec<&Site> = fault
        .victims
        .iter()
        .map(|number| cluster.site(*number))
        .collect();
    let hold = |begin: fn(&Site), end: fn(&Site)| {
        for site in &victims {
            begin(site);
        }
        pause(fault.length);
        for site in &victims {
            end(site);
        }
    };
    match fault.kind {
        FaultKind::Kill | FaultKind::KillAll => hold(Site::kill, Site::restart),
        FaultKind::KillWorkers => return (kill_workers(&victims, fault.length), None),
        FaultKind::Suspend => hold(
            |site| site.signal(Signal::STOP),
            |site| site.signal(Signal::CONT),
        ),
        FaultKind::FullDisk => {
            // `join` rightly refuses to start on a full disk.
            for site in &victims {
                site.wait_started();
            }
            hold(|site| site.disk.fill(), |site| site.disk.make_room());
        }
        FaultKind::Partition => {
            let all = cluster.sites.iter().chain([&cluster.spare]);
            let others: Vec<&Site> = all
                .filter(|site| !fault.victims.contains(&site.number))
                .collect();
            separate(cluster, &victims, &others, fault.length);
        }
        FaultKind::CutLink => separate(cluster, &victims[..1], &victims[1..], fault.length),
        FaultKind::Clock => {
            // A public network assumes that most validators have correct clocks.
            let count = if cluster.network == Network::Public {
                1
            } else {
                victims.len()
            };
            return (
                step_clocks(&victims[..count], &mut dice, fault.length),
                None,
            );
        }
        FaultKind::Damage => {
            let (file, harm) = damage::strike(victims[0], cluster.network, &mut dice);
            // A failed repair aborts the run before the history is written.
            eprintln!("{}: {harm}", victims[0].shell.home().display());
            let repair = damage::repair(victims[0], fault.length);
            return (format!("{harm}; {repair}"), Some(file));
        }
        FaultKind::Delay => {
            let round_trip_ms = ROUND_TRIPS_MS[dice.below(ROUND_TRIPS_MS.len())];
            let links = NODES.map(|number| {
                if fault.victims.contains(&number) {
                    Link {
                        round_trip_ms,
                        ..Link::default()
                    }
                } else {
                    Link::default()
                }
            });
            let _emulator = cluster.internet.emulate(&links);
            pause(fault.length);
            return (format!("{round_trip_ms} ms"), None);
        }
    }
    (String::new(), None)
}

/// Kills the first workers that appear within `timeout`.
fn kill_workers(sites: &[&Site], timeout: Duration) -> String {
    let outcome = Deadline::after(timeout).retry(|| {
        let workers = sites
            .iter()
            .filter_map(|site| site.pid())
            .flat_map(sandbox_workers);
        let killed = workers
            .filter(|worker| kill_process(*worker, Signal::KILL).is_ok())
            .count();
        ensure!(killed > 0, "no worker was running");
        Ok(format!("{killed} workers"))
    });
    outcome.unwrap_or_else(|error| error.to_string())
}

fn step_clocks(sites: &[&Site], dice: &mut Dice, length: Duration) -> String {
    let offset_s = CLOCK_STEPS_S[dice.below(CLOCK_STEPS_S.len())] * [1, -1][dice.below(2)];
    // A running node ignores a short step, but a starting node cannot.
    let rebooted = if dice.below(2) == 0 { sites } else { &[] };
    for site in sites {
        site.wait_started();
    }
    for site in rebooted {
        site.kill();
    }
    for site in sites {
        site.set_clock(offset_s);
    }
    for site in rebooted {
        site.restart();
    }
    pause(length);
    for site in rebooted {
        site.wait_started();
    }
    for site in sites {
        site.set_clock(0);
    }
    format!(
        "{offset_s:+} s on the first {}, of which {} restarted",
        sites.len(),
        rebooted.len()
    )
}

/// A node accepts a correction only after a while, and may restart then. Earlier probes would miss
/// that outage.
fn wait_for_true_time(cluster: &Cluster) {
    let _ = Deadline::after(CORRECTION_TIMEOUT).retry(|| {
        for site in &cluster.sites {
            let error_ms = site.api().status()?.clock.0.abs_diff(wall_ms());
            ensure!(error_ms <= CLOCK_ERROR_MS_MAX, "a clock is still wrong");
        }
        Ok(())
    });
}

fn separate(cluster: &Cluster, left: &[&Site], right: &[&Site], length: Duration) {
    for one in left {
        for other in right {
            cluster.internet.cut_link(&one.machine, &other.machine);
        }
    }
    pause(length);
    cluster.internet.restore_links();
}
