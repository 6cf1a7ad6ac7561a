//! Predicts the time, cost and carbon of a task. It replays the real scheduler against the hosts'
//! quotes in simulated time (a discrete-event simulation), and bills each part with the ledger's
//! formulas.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use mesh30k_ledger::features::carbon::{carbon_ug, estimated_energy_mj};
use mesh30k_ledger::features::pricing::{PriceInput, price};
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_plans_core::api::Estimate;
use mesh30k_tasks::Outlook;
use mesh30k_tasks_core::order::job_price;
use mesh30k_tasks_core::schedule::{Candidate, Scheduler};
use mesh30k_tasks_core::spec::Prefer;

/// The assumed time of a part besides its fuel, on this node and on another one, in milliseconds.
const LOCAL_PART_MS: u64 = 5;
const REMOTE_PART_MS: u64 = 40;
/// The assumed transfer speed, 100 Mbit/s.
const FETCH_BYTES_PER_MS: u64 = 12_500;
/// Assumed price of a busy host, in percent of its rate. A host quotes between 100 % and 150 %,
/// depending on how many of the task's parts it holds. That cannot be predicted, and this value is
/// within a fifth of both ends.
const BUSY_RATE_PERCENT: u64 = 120;

/// One part of a task.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub(super) input_bytes: u64,
    pub(super) fuel: u64,
}

/// The hosts, and the work that the estimates so far have given them.
pub(super) struct Market {
    pub(super) outlook: Outlook,
    /// The fuel and the run time in microseconds of the samples. They start with a prior of 0.1 s
    /// at 3 x 10^9 fuel/s.
    measured: (u64, u64),
    /// Total run time of all parts so far, divided by the slots available to them. It is a lower
    /// bound on the run's duration.
    pub(super) busy_ms: f64,
}

/// The simulated state of one host.
struct Host {
    /// The host as it quoted before the task.
    quoted: Candidate,
    /// When each slot becomes free.
    free_at_ms: Vec<u64>,
    /// The energy of the task's parts on this host.
    energy_mj: u64,
}

/// A part in progress. The fields are ordered for a heap of end times.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RunningPart {
    end_ms: u64,
    host: usize,
    start_ms: u64,
    run_ms: u64,
}

impl Market {
    pub(super) const fn new(outlook: Outlook) -> Self {
        Self {
            outlook,
            measured: (300_000_000, 100_000),
            busy_ms: 0.0,
        }
    }

    /// Records the speed of a sample. All hosts are assumed to be as fast as this one.
    pub(super) const fn measure(&mut self, fuel: u64, wall_us: u64) {
        // A short run measures only the start of the process.
        if fuel >= 10_000_000 {
            self.measured = (
                self.measured.0.saturating_add(fuel),
                self.measured.1.saturating_add(wall_us),
            );
        }
    }

    pub(super) const fn fuel_per_ms(&self) -> u64 {
        (self.measured.0.saturating_mul(1_000) / self.measured.1).saturating_add(1)
    }

    /// Returns what the ledger bills for work with a `base` price on a host, which is nothing on
    /// this node.
    pub(super) fn bill(&self, host: &Candidate, base: Uftns, fuel: u64, tokens: u64) -> Estimate {
        let carbon_ug = carbon_ug(estimated_energy_mj(fuel, tokens), host.mg_per_kwh, 0);
        let terms = self.outlook.terms;
        let input = PriceInput {
            base,
            reserve: Uftns(u64::MAX),
            carbon_ug,
            terms,
        };
        let cost_uftns = if host.is_local || base.is_zero() {
            Uftns::ZERO
        } else {
            price(&input).total
        };
        Estimate {
            time_ms: 0,
            cost_uftns,
            carbon_ug,
        }
    }

    /// Returns the hosts that the argument `on` allows.
    pub(super) fn hosts(&self, on: &str) -> Vec<Candidate> {
        let mut hosts = Vec::new();
        if on == "local" || on != "remote" && self.outlook.is_own_offered {
            hosts.push(self.outlook.own);
        }
        if on != "local" {
            hosts.extend(self.outlook.others.iter().copied());
        }
        hosts
    }

    /// Estimates a task. Parts that no host takes count as nothing.
    pub(super) fn task(
        &mut self,
        parts: &[Part],
        candidates: &[Candidate],
        prefer: Prefer,
    ) -> Estimate {
        let idle = |host: &Candidate| Host {
            quoted: *host,
            free_at_ms: vec![0; host.slots.max(1) as usize],
            energy_mj: 0,
        };
        let mut hosts: Vec<_> = candidates.iter().map(idle).collect();
        let mut own = idle(&self.outlook.own);
        let slots: usize = hosts.iter().map(|host| host.free_at_ms.len()).sum();

        let mut scheduler = Scheduler::new(prefer);
        let mut running = BinaryHeap::new();
        scheduler.set_candidates(candidates.to_vec());
        let mut total = Estimate::default();
        let mut placed = 0;

        // A discrete-event simulation: place as many parts as fit, then advance to the next end.
        loop {
            let now_ms = total.time_ms;
            while let Some((part, chosen)) = parts.get(placed).and_then(|part| {
                let backlog = parts.len() - placed - 1;
                Some((
                    part,
                    scheduler
                        .choose(part.input_bytes, backlog, |_| true, TimeMs(now_ms))?
                        .candidate,
                ))
            }) {
                let Some(host) = hosts.iter().position(|host| host.quoted.id == chosen.id) else {
                    break;
                };

                let run_ms = part.fuel / self.fuel_per_ms() + LOCAL_PART_MS;
                let delay_ms = if chosen.is_local {
                    0
                } else {
                    REMOTE_PART_MS + part.input_bytes / FETCH_BYTES_PER_MS
                };
                let ran_at_ms = hosts[host].occupy(now_ms.saturating_add(delay_ms), run_ms);

                let verifier = if hosts[0].quoted.is_local {
                    &mut hosts[0]
                } else {
                    &mut own
                };
                let is_verified =
                    !chosen.is_local && self.outlook.on_probation.contains(&chosen.id.host);
                let end_ms = if is_verified {
                    verifier.occupy(ran_at_ms, run_ms)
                } else {
                    ran_at_ms
                };

                running.push(Reverse(RunningPart {
                    end_ms,
                    host,
                    start_ms: now_ms,
                    run_ms,
                }));
                scheduler.on_started(chosen.id);

                let percent = if now_ms == 0 { 100 } else { BUSY_RATE_PERCENT };
                let rate = Uftns(chosen.rate.0.saturating_mul(percent) / 100);
                let bill = self.bill(&chosen, job_price(rate, part.fuel), part.fuel, 0);
                total.cost_uftns = total.cost_uftns.saturating_add(bill.cost_uftns);
                let energy_mj = &mut hosts[host].energy_mj;
                *energy_mj = energy_mj.saturating_add(estimated_energy_mj(part.fuel, 0));
                self.busy_ms += run_ms as f64 / slots as f64;
                placed += 1;
            }

            let Some(Reverse(RunningPart {
                end_ms,
                host,
                start_ms,
                run_ms,
            })) = running.pop()
            else {
                // The ledger rounds the carbon once for each payment, not for each part.
                total.carbon_ug = hosts
                    .iter()
                    .map(|host| carbon_ug(host.energy_mj, host.quoted.mg_per_kwh, 0))
                    .fold(0, u64::saturating_add);
                return total;
            };

            scheduler.on_ended(hosts[host].quoted.id);
            scheduler.on_result(hosts[host].quoted.id, run_ms, end_ms - start_ms);
            total.time_ms = end_ms;
        }
    }
}

impl Host {
    /// Runs a job in the first free slot, and returns when it ends.
    fn occupy(&mut self, ready_ms: u64, run_ms: u64) -> u64 {
        let Some(free_at_ms) = self.free_at_ms.iter_mut().min() else {
            return ready_ms;
        };
        *free_at_ms = ready_ms.max(*free_at_ms).saturating_add(run_ms);
        *free_at_ms
    }
}

/// Returns the estimate of one piece of work after another.
pub(super) const fn add(first: Estimate, second: Estimate) -> Estimate {
    Estimate {
        time_ms: first.time_ms.saturating_add(second.time_ms),
        cost_uftns: first.cost_uftns.saturating_add(second.cost_uftns),
        carbon_ug: first.carbon_ug.saturating_add(second.carbon_ug),
    }
}
