//! Decrypts an answer after it has been paid for.

use mesh30k_ledger::types::{Hash, TxId};

use super::{Attempt, DispatchError, Dispatcher};
use crate::assignments::Assignee;
use crate::seal::{apply_keystream, paid_by};
use crate::wire::{TaskAnswer, TaskCall};

impl Dispatcher {
    pub(crate) async fn unseal(&self, release: TxId, sealed: &[u8]) -> Result<Vec<u8>, DispatchError> {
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
