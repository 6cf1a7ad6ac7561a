//! Injects the faults of a schedule, and ends each of them.

use std::time::Duration;

use anyhow::ensure;
use mesh30k_client::in_parallel;
use mesh30k_tests::dice::Dice;
use mesh30k_tests::tasks::sandbox_workers;
use mesh30k_tests::wait::pause;
use rustix::process::{Signal, kill_process};

use super::cluster::Cluster;
use super::history::Injection;
use super::schedule::{Fault, FaultKind, NODES, Schedule};
use super::site::{Deadline, Site};

const ROUND_TRIPS_MS: [u32; 4] = [50, 200, 600, 2_000];
const START_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn run(cluster: &Cluster, schedule: &Schedule) -> Vec<Injection> {
    let start = cluster.now();
    let execute = |fault: &Fault| {
        pause((start + fault.at).saturating_sub(cluster.now()));
        let began = cluster.now();
        let detail = inject(cluster, fault);
        Injection { kind: fault.kind, victims: fault.victims.clone(), began, ended: cluster.now(), detail }
    };
    in_parallel(&schedule.tracks, |track| track.iter().map(execute).collect::<Vec<_>>()).concat()
}

/// Returns after the fault has ended, with the details that the schedule does not show.
fn inject(cluster: &Cluster, fault: &Fault) -> String {
    let mut dice = Dice::new(fault.seed, "details");
    let victims: Vec<&Site> = fault.victims.iter().map(|number| cluster.site(*number)).collect();
    let hold = |begin: fn(&Site), end: fn(&Site)| {
        victims.iter().copied().for_each(begin);
        pause(fault.length);
        victims.iter().copied().for_each(end);
    };
    match fault.kind {
        FaultKind::Kill | FaultKind::KillAll => hold(Site::kill, Site::restart),
        FaultKind::KillWorkers => return kill_workers(&victims, fault.length),
        FaultKind::Suspend => hold(|site| site.signal(Signal::STOP), |site| site.signal(Signal::CONT)),
        FaultKind::FullDisk => {
            // `join` rightly refuses to start on a full disk.
            victims.iter().copied().for_each(wait_started);
            hold(|site| site.disk.fill(), |site| site.disk.make_room());
        }
        FaultKind::Partition => {
            let all = cluster.sites.iter().chain([&cluster.spare]);
            let others: Vec<&Site> = all.filter(|site| !fault.victims.contains(&site.number)).collect();
            separate(cluster, &victims, &others, fault.length);
        }
        FaultKind::CutLink => separate(cluster, &victims[..1], &victims[1..], fault.length),
        FaultKind::Delay => {
            let round_trip_ms = ROUND_TRIPS_MS[dice.below(ROUND_TRIPS_MS.len())];
            let links = NODES.map(|number| if fault.victims.contains(&number) { round_trip_ms } else { 0 });
            let _relay = cluster.internet.delay(&links);
            pause(fault.length);
            return format!("{round_trip_ms} ms");
        }
    }
    String::new()
}

/// Waits until a node answers or has exited. The checker reports a node that does neither.
fn wait_started(site: &Site) {
    let _ = Deadline::after(START_TIMEOUT).retry(|| {
        ensure!(site.pid().is_none() || site.api().status().is_ok(), "the node is starting");
        Ok(())
    });
}

/// Kills the first workers that appear within `timeout`.
fn kill_workers(sites: &[&Site], timeout: Duration) -> String {
    let outcome = Deadline::after(timeout).retry(|| {
        let workers = sites.iter().filter_map(|site| site.pid()).flat_map(sandbox_workers);
        let killed = workers.filter(|worker| kill_process(*worker, Signal::KILL).is_ok()).count();
        ensure!(killed > 0, "no worker was running");
        Ok(format!("{killed} workers"))
    });
    outcome.unwrap_or_else(|error| error.to_string())
}

fn separate(cluster: &Cluster, left: &[&Site], right: &[&Site], length: Duration) {
    for one in left {
        right.iter().for_each(|other| cluster.internet.cut_link(&one.machine, &other.machine));
    }
    pause(length);
    cluster.internet.restore_links();
}
