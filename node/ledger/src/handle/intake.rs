//! Transactions on their way in: looked at together, kept, and handed on.

use mesh30k_chain::PoolRefusal;
use mesh30k_ledger::execute::{Assessment, Urgency, assess, count_signed, invalid_signatures, urgency};
use mesh30k_ledger::features::upgrades::Outdated;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{TimeMs, TxId};
use mesh30k_runtime::clock;

use super::LedgerHandle;

/// Why a transaction was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// The ledger would reject it.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// No room for it.
    #[error(transparent)]
    Pool(#[from] PoolRefusal),
    /// Another node sent it, or one before it, without looking at its signature.
    #[error("it came from a node that passes on what nobody signed")]
    Unverified,
    /// The chain stands still.
    #[error("the chain is halted: {0}")]
    Halted(String),
    /// The chain has gone on without this node.
    #[error(transparent)]
    Outdated(Outdated),
    /// There is too little room on the disk.
    #[error("{0}")]
    ReadOnly(String),
    /// State can't be read.
    #[error("the ledger can't be read")]
    State(#[from] StateError),
    /// The node is ending.
    #[error("the node is ending; ask another one")]
    Closed,
}

/// Where a transaction came in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// At this node, which sees to it that the validators hear of it.
    Here,
    /// At another node, which does.
    Peer,
}

impl LedgerHandle {
    /// Accepts a transaction: it is kept here and sent to the validators until it is ordered or expires.
    ///
    /// # Errors
    /// When the ledger would reject it or there is no room.
    pub fn submit(&self, signed: SignedTransaction) -> Result<TxId, SubmitError> {
        let answer = self.submit_all(vec![signed], Origin::Here).pop();
        answer.unwrap_or_else(|| Err(StateError::Storage("a transaction was lost on its way in".to_owned()).into()))
    }

    /// As [`Self::submit`], for what programs hand in one by one or in batches: whatever waits is looked at together, so that
    /// signatures are verified in batches. Waits for its turn.
    ///
    /// # Errors
    /// When the ledger is not running (any more), or has no room on its disk; each transaction has an answer of its own. What this
    /// node itself submits still goes to those that have room.
    pub async fn admit(&self, batch: Vec<SignedTransaction>) -> Result<Vec<Result<TxId, SubmitError>>, SubmitError> {
        if let Some(reason) = self.disk().refusal() {
            return Err(SubmitError::ReadOnly(reason));
        }
        self.0.submissions.admit(batch).await.ok_or(SubmitError::Closed)
    }

    /// Accepts transactions, each on its own merits. Cheap checks come before signatures, which are verified all at once.
    pub(crate) fn submit_all(&self, batch: Vec<SignedTransaction>, origin: Origin) -> Vec<Result<TxId, SubmitError>> {
        if let Some(reason) = self.halted() {
            return batch.iter().map(|_| Err(SubmitError::Halted(reason.clone()))).collect();
        }
        if let Some(outdated) = self.outdated() {
            return batch.iter().map(|_| Err(SubmitError::Outdated(outdated))).collect();
        }
        let now = TimeMs(clock::wall_ms());
        let assessed = match self.assess(now, &batch, origin) {
            Ok(assessed) => assessed,
            Err(error) => return batch.iter().map(|_| Err(SubmitError::State(error.clone()))).collect(),
        };
        let mut fresh = Vec::new();
        let mut pool = self.pool();
        let mut keep = |signed: SignedTransaction, assessed: Result<Option<Assessment>, SubmitError>| {
            let id = signed.id();
            if let Some(assessment) = assessed?
                && pool.insert(now, id, signed.clone(), &assessment)?
            {
                fresh.push(signed);
            }
            Ok(id)
        };
        let answers = batch.into_iter().zip(assessed).map(|(signed, assessed)| keep(signed, assessed)).collect();
        self.0.metrics.count_drops("pool", pool.take_evicted());
        drop(pool);
        if !fresh.is_empty() {
            if origin == Origin::Here {
                self.0.outbox.put(fresh);
                self.0.outbox_filled.notify_one();
            }
            self.0.pool_changed.notify_one();
        }
        answers
    }

    /// What the ledger says of each transaction; nothing of those that are in the pool already.
    fn assess(
        &self,
        now: TimeMs,
        batch: &[SignedTransaction],
        origin: Origin,
    ) -> Result<Vec<Result<Option<Assessment>, SubmitError>>, StateError> {
        let known: Vec<bool> = {
            let pool = self.pool();
            batch.iter().map(|signed| pool.contains(&signed.id())).collect()
        };
        let assessed = self.read(|state| assess(state, now, batch))?;
        let fresh_only =
            |(verdict, known): (Result<_, Rejection>, bool)| if known { Ok(None) } else { Ok(Some(verdict?)) };
        let mut verdicts: Vec<Result<_, SubmitError>> = assessed.into_iter().zip(known).map(fresh_only).collect();
        let (places, fresh): (Vec<usize>, Vec<&SignedTransaction>) =
            batch.iter().enumerate().filter(|(at, _)| matches!(verdicts.get(*at), Some(Ok(Some(_))))).unzip();
        let oracle = self.0.signatures.as_ref();
        let errors: Vec<Option<SubmitError>> = match origin {
            // Programs of several people may have come in together: each has an answer of its own.
            Origin::Here => {
                let bad = invalid_signatures(&fresh, oracle).into_iter();
                bad.map(|key| key.map(|key| Rejection::BadSignature(key).into())).collect()
            }
            // Nodes pass on what they have verified. One that does not has the rest looked at by nobody.
            Origin::Peer => {
                let signed = count_signed(&fresh, oracle);
                (0..fresh.len()).map(|at| (at >= signed).then_some(SubmitError::Unverified)).collect()
            }
        };
        for (at, error) in places.into_iter().zip(errors) {
            if let (Some(verdict), Some(error)) = (verdicts.get_mut(at), error) {
                *verdict = Err(error);
            }
        }
        for (signed, verdict) in batch.iter().zip(&mut verdicts) {
            if let Ok(Some(assessment)) = verdict
                && Urgency::claimed_by(&signed.tx.op) > Urgency::None
            {
                // A look at the state for each: a commit waits for one of them, not for the batch.
                assessment.urgency = self.read(|state| urgency(state, now, signed))?;
            }
        }
        Ok(verdicts)
    }
}
