//! Admission control: how many runs and results a requester may have on a host.
//!
//! A full table refuses new orders. It never deletes a result that its requester may still want.

use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_types::failure::Failure;

use super::requester::Requester;
use super::run::{Billing, RunEntry, Terms};
use super::{HostRuns, KEEP_MS, ORPHAN_MS};
use crate::order::{IN_PROGRESS_MAX, RunId};

/// Number of places for one requester's free runs in progress.
const PLACES: usize = IN_PROGRESS_MAX * (RUNS_PER_FREE_PLACE + 1) / RUNS_PER_FREE_PLACE;
/// A person may have this many runs in progress for each place that the node has left. So the
/// people of one node converge to equal numbers (dynamic thresholds; Choudhury and Hahne, 1998).
pub(in crate::run) const RUNS_PER_FREE_PLACE: usize = 7;
/// A run in progress takes one place for each `PLACE_BYTES` of memory that its arguments take,
/// rounded up.
pub(in crate::run) const PLACE_BYTES: usize = 256 << 10;
/// Maximum number of one requester's free runs, including those that have ended.
pub(in crate::run) const FREE_RUNS_MAX: usize = 1_024;
/// Maximum number of one requester's paid runs.
const PAID_RUNS_MAX: usize = 512;
/// Maximum number of paid runs of all requesters together.
const ALL_PAID_RUNS_MAX: usize = 2_048;
/// Number of places for one requester's paid jobs in progress, per sandbox slot. A small host has
/// [`IN_PROGRESS_MAX`].
const PAID_PLACES_PER_SLOT: usize = 128;
/// A requester with this many bytes of uncollected output gets no further paid runs.
const UNPAID_BYTES_MAX: u64 = 1 << 30;
/// A paid result that is uncollected for this long may be evicted for a new order. Untrusted
/// requesters could otherwise fill the table.
const UNPAID_MS: u64 = 3_600_000;

/// The limits that depend on the machine.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The quota of uncollected results: for the free ones of each requester, and for all paid ones
    /// together.
    pub result_bytes: u64,
    /// Number of WASI jobs that the sandbox runs at once for other nodes.
    pub sandbox_slots: u32,
}

impl<O> HostRuns<O> {
    /// Checks that one more run fits. If necessary, first removes ended runs that nobody will
    /// collect.
    pub(super) fn make_room(
        &mut self,
        node: NodeId,
        terms: &Terms,
        limits: Limits,
        now: TimeMs,
    ) -> Result<(), Failure> {
        let Some(requester) = self.requesters.get(&node) else {
            return Ok(());
        };
        check_in_progress(requester, terms, limits)?;
        while let Err(full) = self.check_stored_runs(node, terms.billing, limits) {
            let Some((owner, id)) = self.oldest_unwanted(node, terms.billing, now) else {
                return Err(full);
            };
            self.expire(owner, id, now);
        }
        Ok(())
    }

    fn check_stored_runs(
        &self,
        node: NodeId,
        billing: Billing,
        limits: Limits,
    ) -> Result<(), Failure> {
        let own_runs = self
            .requesters
            .get(&node)
            .into_iter()
            .flat_map(|requester| requester.runs.values());

        match billing {
            Billing::Own => {}
            Billing::Free => {
                let (runs, bytes) = totals(own_runs.filter(|run| !run.is_paid()));
                if runs >= FREE_RUNS_MAX {
                    return Err(Failure::busy(format!(
                        "the host keeps {runs} parts that this node has not collected"
                    )));
                }

                if bytes > 0 && bytes >= limits.result_bytes {
                    return Err(Failure::busy(format!(
                        "the host keeps {} MiB of results that this node has not collected, and \
                         its limit is {} MiB",
                        bytes >> 20,
                        limits.result_bytes >> 20
                    )));
                }
            }
            Billing::Paid { .. } => {
                let (runs, bytes) = totals(own_runs.filter(|run| run.is_paid()));
                let everyone = self
                    .requesters
                    .values()
                    .flat_map(|requester| requester.runs.values());
                let (all_runs, all_bytes) = totals(everyone.filter(|run| run.is_paid()));

                let is_own_full = runs >= PAID_RUNS_MAX || bytes >= UNPAID_BYTES_MAX;
                if is_own_full || all_runs >= ALL_PAID_RUNS_MAX || all_bytes > limits.result_bytes {
                    return Err(too_many_runs());
                }
            }
        }
        Ok(())
    }

    /// Returns the ended run to evict first: an orphan of the same requester, or anyone's overdue
    /// paid run.
    fn oldest_unwanted(
        &self,
        node: NodeId,
        billing: Billing,
        now: TimeMs,
    ) -> Option<(NodeId, RunId)> {
        let mut oldest: Option<(TimeMs, NodeId, RunId)> = None;
        for (&owner, requester) in &self.requesters {
            for (&id, run) in &requester.runs {
                let Some(expires) = run.expires else { continue };
                let is_evictable = match billing {
                    Billing::Own => false,
                    Billing::Free => {
                        owner == node && !run.is_paid() && requester.ignored_ms(run) >= ORPHAN_MS
                    }
                    Billing::Paid { .. } => {
                        run.is_paid() && expires.since_ms(now) <= KEEP_MS - UNPAID_MS
                    }
                };

                if is_evictable && oldest.is_none_or(|(earliest, ..)| expires < earliest) {
                    oldest = Some((expires, owner, id));
                }
            }
        }
        oldest.map(|(_, owner, id)| (owner, id))
    }
}

fn check_in_progress(requester: &Requester, terms: &Terms, limits: Limits) -> Result<(), Failure> {
    let in_progress = || {
        requester
            .runs
            .values()
            .filter(|run| run.is_in_progress())
            .map(|run| &run.terms)
    };

    match terms.billing {
        Billing::Own | Billing::Paid { is_job: false, .. } => {}
        Billing::Free => {
            let free = || in_progress().filter(|other| other.billing == Billing::Free);
            let free_places = PLACES.saturating_sub(free().map(places).sum());
            let own: usize = free()
                .filter(|other| other.token == terms.token)
                .map(places)
                .sum();

            if own >= free_places.saturating_mul(RUNS_PER_FREE_PLACE) {
                return Err(Failure::busy(format!(
                    "your parts in progress take {own} places on the host, your share of this \
                     node's {PLACES}"
                )));
            }
        }
        Billing::Paid { is_job: true, .. } => {
            let jobs = in_progress()
                .filter(|other| matches!(other.billing, Billing::Paid { is_job: true, .. }));
            let places_max = PAID_PLACES_PER_SLOT
                .saturating_mul(limits.sandbox_slots as usize)
                .max(IN_PROGRESS_MAX);
            if jobs.map(places).sum::<usize>() >= places_max {
                return Err(too_many_runs());
            }
        }
    }
    Ok(())
}

/// Returns the number of places that a run in progress takes.
fn places(terms: &Terms) -> usize {
    terms.argument_bytes.div_ceil(PLACE_BYTES).max(1)
}

/// Returns the number of runs, and the size of their results in bytes.
fn totals<'a>(runs: impl Iterator<Item = &'a RunEntry>) -> (usize, u64) {
    runs.fold((0, 0), |(count, bytes), run| {
        (
            count.saturating_add(1),
            bytes.saturating_add(run.output_bytes()),
        )
    })
}

fn too_many_runs() -> Failure {
    Failure::busy("the host has too many runs in progress")
}
