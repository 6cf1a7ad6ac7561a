//! Opening an answer that was paid for.

use mesh30k_ledger::types::{Hash, TxId};

use super::{Attempt, DispatchError, Dispatcher};
use crate::tasks::assignments::Assignee;
use crate::tasks::seal::{apply_keystream, paid_by};
use crate::tasks::wire::{TaskAnswer, TaskCall};

impl Dispatcher {
    pub(in crate::tasks) async fn unseal(&self, release: TxId, sealed: &[u8]) -> Result<Vec<u8>, DispatchError> {
        let report = paid_by(&self.host.ledger, release).map_err(DispatchError::Refused)?.receipt.report;
        let answer = self.call(TaskCall::Key { release }, Assignee { agent: report.agent, host: report.host }).await;
        let output = match answer.map_err(DispatchError::NoKey)? {
            TaskAnswer::Key(key) => Some(apply_keystream(&key, sealed)),
            TaskAnswer::Refused(refusal) => return Err(DispatchError::NoKey(Attempt::Refused(refusal))),
            TaskAnswer::Done { .. } => None,
        };
        output.filter(|output| Hash::of(output) == report.output).ok_or(DispatchError::WrongKey(report.host))
    }
}
