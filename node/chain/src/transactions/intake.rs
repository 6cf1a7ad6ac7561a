//! Transaction admission: batch validation, insertion into the mempool, and forwarding.
//!
//! Transactions from clients, peers and the node's wallet all take this path. Their [`Origin`]
//! decides which limits apply, and whether this node forwards them. The checks run against the last
//! final state, so an accepted transaction may still be rejected when its block executes.

use std::time::Duration;

use mesh30k_chain_core::{Claim, MempoolError, STATE_SHARE_BYTES, StateQuota, transaction_span};
use mesh30k_ledger::execute::{
    Assessment, Urgency, assess, count_signed, invalid_signatures, urgency,
};
use mesh30k_ledger::features::upgrades::Outdated;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, MemberName, Scope, TimeMs, TxId};
use mesh30k_runtime::{clock, shared_tick, supervise};

use super::Transactions;

/// Time between two measurements of a private mesh's state.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);

/// The reason a submitted transaction was not accepted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SubmitError {
    /// The ledger would reject the transaction.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The mempool rejected the transaction.
    #[error(transparent)]
    Pool(#[from] MempoolError),
    /// A peer forwarded this transaction, or an earlier one in the same batch, with an invalid
    /// signature.
    #[error("the peer that forwarded this transaction sent an invalid signature")]
    Unverified,
    /// A member that this node refuses has signed the transaction.
    #[error("this node refuses member {0}, which was not kept when the node was restored")]
    NotKept(MemberName),
    /// The chain is halted.
    #[error("{0}")]
    Halted(String),
    /// The chain uses a protocol version that this node does not support.
    #[error(transparent)]
    Outdated(Outdated),
    /// The node is read-only because disk space is low.
    #[error("{0}")]
    ReadOnly(String),
    /// The state cannot be read.
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    /// The node is shutting down.
    #[error("the node is shutting down; try another node")]
    Closed,
}

/// The source of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Submitted to this node, which must forward it to the validators.
    Here,
    /// Forwarded by a peer, which is responsible for delivering it to the validators.
    Peer,
    /// Like `Peer`, but from a validator, which has applied the member's limits. A leader that
    /// refused such a transaction would be accused of censorship.
    Validator,
    /// Sent by an ordinary node that uses this node as its hub. This node must forward it.
    Relayed,
}

impl Transactions {
    /// Accepts a transaction into the mempool and forwards it to the validators until it is
    /// included or expires.
    ///
    /// # Errors
    /// Fails if the ledger would reject the transaction or the mempool has no capacity for it.
    pub fn submit(&self, signed: SignedTransaction) -> Result<TxId, SubmitError> {
        self.submit_at(TimeMs(clock::wall_ms()), signed)
    }

    /// Like [`Self::submit`], but checks the expiry against `now` instead of this node's clock,
    /// which may be wrong.
    ///
    /// # Errors
    /// As for [`Self::submit`].
    pub fn submit_at(&self, now: TimeMs, signed: SignedTransaction) -> Result<TxId, SubmitError> {
        let answer = self.submit_all_at(now, vec![signed], Origin::Here).pop();
        answer.unwrap_or_else(|| {
            Err(StateError::Storage(
                "internal error: no result for the submitted transaction".to_owned(),
            )
            .into())
        })
    }

    /// Like [`Self::submit`], but for API clients. Requests are queued and combined, so that
    /// signatures are verified in batches.
    ///
    /// Returns one result per transaction.
    ///
    /// # Errors
    /// The whole call fails if the ledger has stopped or the node is read-only. A read-only node
    /// rejects only client transactions. It still forwards its own.
    pub async fn admit(
        &self,
        batch: Vec<SignedTransaction>,
    ) -> Result<Vec<Result<TxId, SubmitError>>, SubmitError> {
        if let Some(reason) = self.0.disk.refusal() {
            return Err(SubmitError::ReadOnly(reason));
        }
        self.0
            .submissions
            .admit(batch)
            .await
            .ok_or(SubmitError::Closed)
    }

    /// Returns the lowest nonce from `next_nonce` on that no transaction from `account` in this
    /// node's mempool uses.
    pub fn pending_nonce(&self, account: &AccountId, next_nonce: u64) -> u64 {
        let pool = self.pool();
        (next_nonce..u64::MAX)
            .find(|nonce| !pool.holds_nonce(account, *nonce))
            .unwrap_or(u64::MAX)
    }

    /// Accepts or rejects each transaction individually. Cheap checks run first, then the
    /// signatures are verified as one batch.
    pub(crate) fn submit_all(
        &self,
        batch: Vec<SignedTransaction>,
        origin: Origin,
    ) -> Vec<Result<TxId, SubmitError>> {
        self.submit_all_at(TimeMs(clock::wall_ms()), batch, origin)
    }

    fn submit_all_at(
        &self,
        now: TimeMs,
        batch: Vec<SignedTransaction>,
        origin: Origin,
    ) -> Vec<Result<TxId, SubmitError>> {
        // An id is a hash, so compute it only if it is logged.
        let ids: Vec<TxId> = if tracing::enabled!(tracing::Level::DEBUG) {
            batch.iter().map(SignedTransaction::id).collect()
        } else {
            Vec::new()
        };
        let count = batch.len();
        let answers = self
            .insert_all(now, batch, origin)
            .unwrap_or_else(|error| vec![Err(error); count]);

        for (id, answer) in ids.into_iter().zip(&answers) {
            if let Err(reason) = answer {
                let _span = transaction_span(id).entered();
                tracing::debug!(?origin, %reason, "transaction refused");
            }
        }
        answers
    }

    /// Validates the batch, inserts the valid transactions into the mempool, and queues them for
    /// forwarding. The outer error applies to the whole batch.
    fn insert_all(
        &self,
        now: TimeMs,
        batch: Vec<SignedTransaction>,
        origin: Origin,
    ) -> Result<Vec<Result<TxId, SubmitError>>, SubmitError> {
        if let Some(reason) = self.0.halt_state.reason() {
            return Err(SubmitError::Halted(reason));
        }
        if let Some(outdated) = self.0.reader.outdated()? {
            return Err(SubmitError::Outdated(outdated));
        }

        // Read the state and verify the signatures first, while the mempool is not locked.
        let assessed = self.assess(now, &batch, origin)?;
        let overrides_frozen = self.overrides_frozen(origin)?;
        let mut claims = Vec::with_capacity(batch.len());
        for (signed, assessed) in batch.iter().zip(&assessed) {
            claims.push(match assessed {
                Ok(Some(_)) => self.claim(signed, origin),
                _ => Ok(None),
            });
        }

        // Insert each new transaction, within its sender's quota and rate limit.
        let arrived = clock::monotonic();
        let mut fresh = Vec::new();
        let mut pool = self.pool();
        let mut rates = self.0.member_rates.lock();
        let mut insert =
            |signed: SignedTransaction, assessed: Option<Assessment>, claim: Option<Claim>| {
                let id = signed.id();
                let Some(assessment) = assessed else {
                    return Ok(id);
                };

                if let Some(claim) = &claim {
                    rates.quota.check(claim, &pool)?;
                    if !rates.allows(claim.share, arrived) {
                        return Err(SubmitError::Pool(MempoolError::RateLimited));
                    }
                }

                if overrides_frozen {
                    pool.remove_frozen_conflict(&signed);
                }
                if pool.insert(now, id, signed.clone(), &assessment)? {
                    if let Some(claim) = claim {
                        rates.charge(claim.share, assessment.bytes, arrived);
                    }
                    fresh.push(signed);
                }
                Ok(id)
            };
        let checked = batch.into_iter().zip(assessed).zip(claims);
        let answers = checked
            .map(|((signed, assessed), claim)| insert(signed, assessed?, claim?))
            .collect();
        drop(rates);
        self.0.metrics.count_drops("pool", pool.take_evicted());
        drop(pool);

        // Wake the forwarding task, and the validator's event loop, which may now propose a block.
        if !fresh.is_empty() {
            if matches!(origin, Origin::Here | Origin::Relayed) {
                self.0.outbox.put(fresh);
                self.0.outbox_filled.notify_one();
            }
            self.0.pool_changed.notify_one();
        }
        Ok(answers)
    }

    /// Measures the state periodically, for the limit on what each plain member may add to it.
    pub(crate) async fn watch_state_size(self) {
        loop {
            let store = self.0.reader.store().clone();
            let measure = move || StateQuota::measure(&store, STATE_SHARE_BYTES);
            match supervise::spawn_blocking("state-scan", measure).await {
                Ok(Ok(quota)) => self.0.member_rates.lock().quota = quota,
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot measure the members' shares of the ledger; \
                        retrying later");
                }
                Err(_) => {}
            }
            shared_tick::sleep(MEASURE_INTERVAL).await;
        }
    }

    /// Returns whether an exempt transaction from `origin` replaces a frozen one with the same
    /// nonce.
    fn overrides_frozen(&self, origin: Origin) -> Result<bool, StateError> {
        Ok(origin == Origin::Validator
            && self
                .0
                .reader
                .read(|state| query::freeze(state, &Scope::Global))?
                .is_some())
    }

    /// Returns what a transaction claims of its sender's share, or `None` if no limit applies to
    /// it.
    fn claim(
        &self,
        signed: &SignedTransaction,
        origin: Origin,
    ) -> Result<Option<Claim>, StateError> {
        // Where transactions cost a fee, the fee limits them.
        if origin == Origin::Validator || self.0.reader.genesis().kind().is_work_paid() {
            return Ok(None);
        }
        self.0.reader.read(|state| Claim::of(state, &signed.tx))
    }

    /// Rejects the transactions of members that were not kept at a restore. Another member may
    /// forward them before the recovery has removed their signers.
    fn reject_refused_members<T>(
        &self,
        batch: &[SignedTransaction],
        verdicts: &mut [Result<T, SubmitError>],
    ) -> Result<(), StateError> {
        for member in self.0.reader.refused_members()? {
            for (signed, verdict) in batch.iter().zip(&mut *verdicts) {
                if signed.tx.account == member.account {
                    *verdict = Err(SubmitError::NotKept(member.name.clone()));
                }
            }
        }
        Ok(())
    }

    /// Validates each transaction against the ledger. The result is `None` for those already in the
    /// mempool.
    fn assess(
        &self,
        now: TimeMs,
        batch: &[SignedTransaction],
        origin: Origin,
    ) -> Result<Vec<Result<Option<Assessment>, SubmitError>>, StateError> {
        // Run the cheap checks first: keys, expiry, nonce and fee.
        let is_pooled: Vec<bool> = {
            let pool = self.pool();
            batch
                .iter()
                .map(|signed| pool.contains(&signed.id()))
                .collect()
        };
        let assessed = self.0.reader.read(|state| assess(state, now, batch))?;
        let fresh_only = |(verdict, is_pooled): (Result<_, Rejection>, bool)| {
            if is_pooled {
                Ok(None)
            } else {
                Ok(Some(verdict?))
            }
        };
        let mut verdicts: Vec<Result<_, SubmitError>> = assessed
            .into_iter()
            .zip(is_pooled)
            .map(fresh_only)
            .collect();
        if origin != Origin::Validator {
            self.reject_refused_members(batch, &mut verdicts)?;
        }

        // Verify the signatures of the transactions that have passed, as one batch.
        let (places, fresh): (Vec<usize>, Vec<&SignedTransaction>) = batch
            .iter()
            .enumerate()
            .filter(|(at, _)| matches!(verdicts.get(*at), Some(Ok(Some(_)))))
            .unzip();
        let oracle = self.0.signatures.as_ref();
        let errors: Vec<Option<SubmitError>> = match origin {
            // The batch may combine requests from several clients, so report each invalid signature
            // separately.
            Origin::Here => {
                let bad = invalid_signatures(&fresh, oracle).into_iter();
                bad.map(|key| key.map(|key| Rejection::BadSignature(key).into()))
                    .collect()
            }
            // Peers must forward only verified transactions. After one invalid signature, reject
            // the rest of the batch.
            Origin::Peer | Origin::Validator | Origin::Relayed => {
                let signed = count_signed(&fresh, oracle);
                (0..fresh.len())
                    .map(|at| (at >= signed).then_some(SubmitError::Unverified))
                    .collect()
            }
        };
        for (at, error) in places.into_iter().zip(errors) {
            if let (Some(verdict), Some(error)) = (verdicts.get_mut(at), error) {
                *verdict = Err(error);
            }
        }

        // A transaction is urgent only if its operation would succeed, which takes a dry run.
        for (signed, verdict) in batch.iter().zip(&mut verdicts) {
            if let Ok(Some(assessment)) = verdict
                && Urgency::claimed_by(&signed.tx.op) > Urgency::None
            {
                // Take the read lock per transaction, so that a block commit does not wait for the
                // whole batch.
                assessment.urgency = self.0.reader.read(|state| urgency(state, now, signed))?;
            }
        }
        Ok(verdicts)
    }
}
