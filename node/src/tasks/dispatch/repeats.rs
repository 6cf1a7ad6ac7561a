//! A module gives the same output for the same input on every machine: of two that differ, one is false.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use mesh30k_core::conflict::{Observation, Suspicion, Work};
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::Hash;

use super::Dispatcher;
use crate::tasks::book::DonePart;
use crate::tasks::wire::TaskRequest;

/// Tasks whose output is remembered, the oldest forgotten first.
const REMEMBERED_MAX: usize = 1_024;

/// One receipt for each module and input that this node had run lately.
#[derive(Default)]
pub(in crate::tasks) struct Repeats(Mutex<VecDeque<TaskReceipt>>);

impl Repeats {
    /// The receipt that is remembered of the same task; this one, if it is the first.
    fn first(&self, receipt: &TaskReceipt) -> TaskReceipt {
        let task = |it: &TaskReceipt| (it.report.module, it.report.input);
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.iter().copied().find(|earlier| task(earlier) == task(receipt)).unwrap_or_else(|| {
            known.truncate(REMEMBERED_MAX - 1);
            known.push_front(*receipt);
            *receipt
        })
    }

    fn replace(&self, wrong: &TaskReceipt, other: &TaskReceipt) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.iter_mut().filter(|it| **it == *wrong).for_each(|it| *it = *other);
    }
}

impl Dispatcher {
    /// Compares a checked receipt with an earlier one. Where they differ the task is run here; false when that refutes this one.
    pub(super) async fn stands_comparison(&self, request: &TaskRequest, receipt: &TaskReceipt) -> bool {
        let earlier = self.repeats.first(receipt);
        if earlier.report.output == receipt.report.output {
            return true;
        }
        let Some(work) = work_of(request) else { return true };
        let truth = self.host.run_again(work.clone()).await;
        for (one, other) in [(&earlier, receipt), (receipt, &earlier)] {
            let expected = truth.unwrap_or(other.report.output);
            if one.report.output != expected {
                let observation = Observation::Repeat { receipt: Box::new(*one), expected };
                self.host.arrival.suspect(Suspicion { agent: one.report.agent, observation, work: Some(work.clone()) });
            }
        }
        if truth == Some(receipt.report.output) {
            self.repeats.replace(&earlier, receipt);
        }
        truth.is_none_or(|truth| truth == receipt.report.output)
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
