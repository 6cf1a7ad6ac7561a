//! A module gives the same output for the same input on every machine: of two that differ, one is false.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mesh30k_core::conflict::{Observation, Suspicion, Work};
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::Hash;

use super::Dispatcher;
use crate::tasks::book::DonePart;
use crate::tasks::wire::TaskRequest;

/// Tasks whose output is remembered, the oldest forgotten first.
const REMEMBERED_MAX: usize = 1_024;

/// What is known of each module and input that this node had run lately.
#[derive(Default)]
pub(in crate::tasks) struct Repeats(Mutex<VecDeque<Known>>);

#[derive(Clone, Copy)]
struct Known {
    first: TaskReceipt,
    /// The output of a run here, once two hosts have differed.
    truth: Option<Hash>,
}

impl Repeats {
    /// Compares a receipt with what is known of its task, which is `run` when hosts first differ. Gives whether it stands, and the
    /// receipts that are in doubt now, each with the output that contradicts it.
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
    /// False when a run here refutes this checked receipt.
    pub(super) async fn stands_comparison(&self, request: &TaskRequest, receipt: &TaskReceipt) -> bool {
        let run = async { self.host.run_again(work_of(request)?).await };
        let (stands, doubted) = self.repeats.compare(*receipt, run).await;
        for (receipt, expected) in doubted {
            let observation = Observation::Repeat { receipt: Box::new(receipt), expected };
            self.host.arrival.suspect(Suspicion { agent: receipt.report.agent, observation, work: work_of(request) });
        }
        stands
    }

    /// Reports an output that is not the one its receipt names.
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
    use crate::tasks::book::tests::receipt;

    #[tokio::test]
    async fn an_output_that_was_refuted_does_not_pass_for_being_told_again() {
        let [lie, other_lie, honest] = [1, 2, 3].map(|output| {
            let mut receipt = receipt(0);
            receipt.report.output = Hash([output; 32]);
            receipt
        });
        let (repeats, truth) = (Repeats::default(), honest.report.output);
        let compare = |receipt, run| repeats.compare(receipt, std::future::ready(run));
        assert_eq!(compare(lie, None).await, (true, vec![]));
        assert_eq!(compare(honest, None).await, (true, vec![(lie, truth), (honest, lie.report.output)]));
        assert_eq!(compare(other_lie, Some(truth)).await, (false, vec![(lie, truth), (other_lie, truth)]));
        assert_eq!(compare(lie, None).await, (false, vec![(lie, truth)]));
        assert_eq!(compare(honest, None).await, (true, vec![]));
    }
}
