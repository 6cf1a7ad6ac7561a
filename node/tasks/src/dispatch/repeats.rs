//! Detects wrong results by comparing repeated executions.
//!
//! Modules are deterministic, so if two outputs differ for the same input, at least one is wrong.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::Hash;
use mesh30k_membership_core::conflict::{Observation, Suspicion, Work};

use super::Dispatcher;
use crate::receipt_cache::DonePart;
use crate::wire::TaskRequest;

/// Maximum number of tasks in the output history. The oldest is evicted first.
const REMEMBERED_MAX: usize = 1_024;

/// The output hashes of tasks recently dispatched by this node, one per (module, input) pair.
#[derive(Default)]
pub(crate) struct OutputHistory(Mutex<VecDeque<Known>>);

#[derive(Clone, Copy)]
struct Known {
    first: TaskReceipt,
    /// The output hash from re-executing the task locally. The task is re-executed only if two hosts disagree.
    truth: Option<Hash>,
}

impl OutputHistory {
    /// Compares a receipt with earlier results for the same module and input. The first time that two results disagree,
    /// it awaits `run` to re-execute the task locally.
    ///
    /// Returns whether the receipt is accepted, and a list of suspect receipts. Each suspect receipt is paired with the
    /// conflicting output hash.
    async fn compare(
        &self,
        receipt: TaskReceipt,
        run: impl Future<Output = Option<Hash>>,
    ) -> (bool, Vec<(TaskReceipt, Hash)>) {
        let (Known { first, mut truth }, output) = (self.recall(receipt), receipt.report.output);
        let mut doubted = Vec::new();
        if truth.is_none() && first.report.output != output {
            truth = run.await;
            self.lock()
                .iter_mut()
                .filter(|known| known.first == first)
                .for_each(|known| known.truth = known.truth.or(truth));
            doubted.push((first, truth.unwrap_or(output)));
        }
        doubted.push((receipt, truth.unwrap_or(first.report.output)));
        doubted.retain(|(receipt, expected)| receipt.report.output != *expected);
        (truth.is_none_or(|truth| truth == output), doubted)
    }

    fn recall(&self, receipt: TaskReceipt) -> Known {
        let (mut all, task) = (self.lock(), |it: &TaskReceipt| (it.report.module, it.report.input));
        all.iter().copied().find(|known| task(&known.first) == task(&receipt)).unwrap_or_else(|| {
            let known = Known { first: receipt, truth: None };
            all.truncate(REMEMBERED_MAX - 1);
            all.push_front(known);
            known
        })
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Dispatcher {
    /// Compares a verified receipt with earlier results. Returns `false` if a local re-execution produces a different
    /// output.
    pub(super) async fn passes_comparison(&self, request: &TaskRequest, receipt: &TaskReceipt) -> bool {
        let run = async { self.host.re_execute(work_of(request)?).await };
        let (stands, doubted) = self.repeats.compare(*receipt, run).await;
        for (receipt, expected) in doubted {
            let observation = Observation::Repeat { receipt: Box::new(receipt), expected };
            self.host.arrival.suspect(Suspicion { agent: receipt.report.agent, observation, work: work_of(request) });
        }
        stands
    }

    /// Reports a conflict if an output does not match the hash in its receipt.
    pub(super) fn suspect_output(&self, request: &TaskRequest, part: &DonePart) {
        let (found, report) = (Hash::of(&part.output), &part.receipt.report);
        if found != report.output && report.agent == request.agent {
            let observation = Observation::Output { receipt: Box::new(part.receipt), found };
            self.host.arrival.suspect(Suspicion { agent: report.agent, observation, work: work_of(request) });
        }
    }
}

fn work_of(request: &TaskRequest) -> Option<Work> {
    Some(Work { module: request.module.binary()?.to_vec(), input: request.input.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::receipt_cache::tests::receipt;

    #[tokio::test]
    async fn refuted_output_stays_rejected_when_repeated() {
        let [lie, other_lie, honest] = [1, 2, 3].map(|output| {
            let mut receipt = receipt(0);
            receipt.report.output = Hash([output; 32]);
            receipt
        });
        let (repeats, truth) = (OutputHistory::default(), honest.report.output);
        let compare = |receipt, run| repeats.compare(receipt, std::future::ready(run));
        assert_eq!(compare(lie, None).await, (true, vec![]));
        assert_eq!(compare(honest, None).await, (true, vec![(lie, truth), (honest, lie.report.output)]));
        assert_eq!(compare(other_lie, Some(truth)).await, (false, vec![(lie, truth), (other_lie, truth)]));
        assert_eq!(compare(lie, None).await, (false, vec![(lie, truth)]));
        assert_eq!(compare(honest, None).await, (true, vec![]));
    }
}
