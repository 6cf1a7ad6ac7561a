//! Compares the pool with a central scheduler, in virtual time, on a month of jobs from two
//! production clusters.
//!
//! Run with `--nocapture` to see the figures. The test of all 64 scenarios takes a minute, and runs
//! with `--ignored`.
//!
//! The targets are 90 % of the central scheduler's utilisation, and shares at most 10 % apart.
//! **Five scenarios miss them.** Those are listed in `KNOWN_MISSES`, and are only held to looser
//! limits: 85 % and 25 %.

mod central;
mod figures;
mod mesh;
mod workload;

use std::fmt;

use self::figures::Schedule;
use self::workload::Split;

const TRACES: [&str; 2] = ["azure_vm", "alibaba_pai"];
/// The cores of each machine, largest first.
const POOLS: [&[u32]; 4] = [&[32; 4], &[16; 6], &[64; 2], &[32, 32, 16, 16, 8, 8]];
/// The numbers of jobs that each person keeps waiting. A short backlog cannot be sorted by size, so
/// it is harder.
const SHORT: usize = 200;
const ALL_AT_ONCE: usize = 10_000;

/// Offset, pool and depth of the scenarios that miss the targets, all from Alibaba's trace split by
/// size. One person has only wide jobs, only two machines are large, and the others' jobs hold
/// single cores for days.
const KNOWN_MISSES: [(usize, &[u32], usize); 5] = [
    (0, POOLS[3], SHORT),
    (0, POOLS[3], ALL_AT_ONCE),
    (50, POOLS[2], SHORT),
    (50, POOLS[3], SHORT),
    (50, POOLS[3], ALL_AT_ONCE),
];

const HOUR_MS: u64 = 3_600_000;
/// Seven rounds until a job is overdue, and two generations of the longest jobs.
const HEAD_WAIT_MAX_MS: u64 = (7 * 24 + 2 * 72) * HOUR_MS;

#[derive(Clone, Copy, Debug)]
struct Scenario {
    trace: &'static str,
    /// The trace begins at this percentage of its jobs, and wraps around.
    offset_percent: usize,
    cpus: &'static [u32],
    split: Split,
    depth: usize,
}

struct Outcome {
    utilisation: f64,
    central_utilisation: f64,
    schedule: Schedule,
}

impl Scenario {
    fn is_known_miss(self) -> bool {
        self.trace == "alibaba_pai"
            && matches!(self.split, Split::BySize)
            && KNOWN_MISSES.contains(&(self.offset_percent, self.cpus, self.depth))
    }

    fn run(self) -> Outcome {
        let Self {
            trace,
            offset_percent,
            cpus,
            split,
            depth,
        } = self;
        let mut jobs = workload::trace(trace, cpus[0]);
        let offset = jobs.len() * offset_percent / 100;
        jobs.rotate_left(offset);
        workload::divide(&mut jobs, split);
        let central_utilisation =
            Schedule::new(&jobs, central::run(cpus, &jobs, depth)).utilisation(cpus);
        let schedule = Schedule::new(&jobs, mesh::run(cpus, &jobs, depth));
        let outcome = Outcome {
            utilisation: schedule.utilisation(cpus),
            central_utilisation,
            schedule,
        };
        println!("{trace} from {offset_percent} %, {cpus:?}, {split:?}, depth {depth}: {outcome}");
        outcome
    }
}

impl Outcome {
    fn is_within(&self, utilisation_ratio_min: f64, share_ratio_max: f64) -> bool {
        self.utilisation >= utilisation_ratio_min * self.central_utilisation
            && self.schedule.share_ratio() <= share_ratio_max
            && self.schedule.head_wait_ms() <= HEAD_WAIT_MAX_MS
            && self.schedule.is_fifo()
    }

    fn meets_targets(&self) -> bool {
        self.is_within(0.9, 1.1)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "utilisation {:.3} ({:.3} of central), share ratio {:.3}, longest wait as oldest job \
             {} h of {} h",
            self.utilisation,
            self.utilisation / self.central_utilisation,
            self.schedule.share_ratio(),
            self.schedule.head_wait_ms() / HOUR_MS,
            self.schedule.backlog_ms() / HOUR_MS,
        )
    }
}

fn scenarios(trace: &'static str, offset_percent: usize) -> impl Iterator<Item = Scenario> {
    POOLS.into_iter().flat_map(move |cpus| {
        let with = move |split| {
            [SHORT, ALL_AT_ONCE].map(|depth| Scenario {
                trace,
                offset_percent,
                cpus,
                split,
                depth,
            })
        };
        [Split::Mixed, Split::BySize].into_iter().flat_map(with)
    })
}

#[test]
#[ignore = "simulates 64 months: make soak"]
fn every_scenario_meets_the_targets_except_five_with_looser_limits() {
    let all = TRACES
        .into_iter()
        .flat_map(|trace| scenarios(trace, 0).chain(scenarios(trace, 50)));
    for scenario in all {
        let outcome = scenario.run();
        if scenario.is_known_miss() {
            println!(
                "  KNOWN TO MISS THE TARGETS (0.9 of central, share ratio 1.1); only held to 0.85 \
                 and 1.25"
            );
            assert!(
                outcome.is_within(0.85, 1.25),
                "{scenario:?} misses even the looser limits"
            );
        } else {
            assert!(outcome.meets_targets(), "{scenario:?} misses the targets");
        }
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn pool_is_fair_and_nearly_as_full_as_with_a_central_scheduler() {
        for trace in TRACES {
            let scenarios = [
                Scenario {
                    trace,
                    offset_percent: 0,
                    cpus: POOLS[0],
                    split: Split::BySize,
                    depth: SHORT,
                },
                Scenario {
                    trace,
                    offset_percent: 50,
                    cpus: POOLS[3],
                    split: Split::Mixed,
                    depth: SHORT,
                },
            ];
            for scenario in scenarios {
                assert!(scenario.run().meets_targets(), "{scenario:?}");
            }
        }
    }
}
