//! The baseline: a central scheduler with EASY backfill (Lifka, 1995). It shares no code with the
//! real one.
//!
//! It has three advantages: it knows every run time exactly, its messages take no time, and it need
//! not be fair.

use super::workload::{Job, submissions};

struct Machine {
    free_cpus: u32,
    /// The end time and the cores of each running job, earliest first.
    running: Vec<(u64, u32)>,
}

/// When and where the first blocked job will start, and how many cores it will leave free there.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Shadow {
    at_ms: u64,
    machine: usize,
    spare_cpus: u32,
}

/// Returns the start time of each job.
pub(super) fn run(cpus: &[u32], jobs: &[Job], depth: usize) -> Vec<u64> {
    let mut machines: Vec<_> = cpus
        .iter()
        .map(|&free_cpus| Machine {
            free_cpus,
            running: Vec::new(),
        })
        .collect();
    let (mut waiting, mut unsubmitted) = submissions(jobs, depth);
    let mut starts_ms = vec![0; jobs.len()];
    let mut now_ms = 0;
    while !waiting.is_empty() {
        let mut shadow = None;
        let mut place = 0;
        while let Some(&job) = waiting
            .get(place)
            .filter(|_| machines.iter().any(|machine| machine.free_cpus > 0))
        {
            if try_start(&mut machines, &mut shadow, jobs[job], now_ms) {
                starts_ms[job] = now_ms;
                waiting.remove(place);
                waiting.extend(unsubmitted[jobs[job].person].pop_front());
            } else {
                place += 1;
            }
        }
        now_ms = machines
            .iter()
            .filter_map(|machine| machine.running.first())
            .min()
            .unwrap()
            .0;
        for machine in &mut machines {
            let ended = machine
                .running
                .partition_point(|(end_ms, _)| *end_ms <= now_ms);
            machine.free_cpus += machine
                .running
                .drain(..ended)
                .map(|(_, cpus)| cpus)
                .sum::<u32>();
        }
    }
    starts_ms
}

/// Starts a job on the fullest machine where it fits without delaying the first blocked job.
fn try_start(machines: &mut [Machine], shadow: &mut Option<Shadow>, job: Job, now_ms: u64) -> bool {
    let end_ms = now_ms + job.length_ms;
    let overlaps = |shadow: &Shadow, machine| shadow.machine == machine && end_ms > shadow.at_ms;
    let delays = |machine| {
        shadow
            .as_ref()
            .is_some_and(|it| overlaps(it, machine) && job.cpus > it.spare_cpus)
    };
    let fitting = (0..machines.len())
        .filter(|&machine| machines[machine].free_cpus >= job.cpus && !delays(machine));
    let Some(chosen) = fitting.min_by_key(|&machine| machines[machine].free_cpus) else {
        shadow.get_or_insert_with(|| earliest_start(machines, job));
        return false;
    };
    if let Some(shadow) = shadow.as_mut().filter(|it| overlaps(it, chosen)) {
        shadow.spare_cpus -= job.cpus;
    }
    let machine = &mut machines[chosen];
    machine.free_cpus -= job.cpus;
    machine.running.push((end_ms, job.cpus));
    machine.running.sort_unstable();
    true
}

fn earliest_start(machines: &[Machine], job: Job) -> Shadow {
    let on = |machine: usize| {
        let Machine { free_cpus, running } = &machines[machine];
        running.iter().find_map(|&(at_ms, _)| {
            let freed_cpus: u32 = running
                .iter()
                .filter(|(end_ms, _)| *end_ms <= at_ms)
                .map(|(_, cpus)| cpus)
                .sum();
            Some(Shadow {
                at_ms,
                machine,
                spare_cpus: (free_cpus + freed_cpus).checked_sub(job.cpus)?,
            })
        })
    };
    (0..machines.len()).filter_map(on).min().unwrap()
}
