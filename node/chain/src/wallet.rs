//! The node's wallet: the only component that assigns nonces for the node's account.
//!
//! Each call reserves the lowest free nonce, signs, submits and waits, all in the caller's task.
//! Calls do not wait for each other, so many share a block. The mempool forwards a submitted
//! transaction until it is final or expires, also across leader changes and after its caller has
//! gone.
//!
//! A call that is not final within [`CHECK_INTERVAL`] looks for the cause:
//!
//! | Cause | Repair |
//! |---|---|
//! | The mempool evicted the transaction. | Submit the same transaction again. |
//! | An earlier nonce was abandoned. | Use it up with a transaction that has no effect. |
//! | The transaction expired, or another one used its nonce. | Sign the operation again with a new nonce. |
//!
//! [`NonceAllocator`] and [`InFlight`] hold the logic.

mod error;
mod reservation;

pub use error::WalletError;
pub use reservation::NonceReservation;

use std::sync::Arc;
use std::time::Duration;

use mesh30k_chain_core::{
    AccountView, Fate, InFlight, MempoolError, NonceAllocator, transaction_span,
};
use mesh30k_ledger::features::escrow::{Attestation, TaskReport};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::{Operation, RotateKey, SeatValidators, SignalReady, Transfer};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, Height, NodeId, TimeMs, TxId, Uftns};
use mesh30k_runtime::clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::reader::LedgerReader;
use crate::transactions::{SubmitError, Transactions, TxStatus};

/// Validity period of the node's transactions, in ms. A transaction cannot execute in a block whose
/// time is later.
pub const VALIDITY_MS: u64 = 30_000;
/// Maximum duration of [`NodeWallet::execute`]. It lets one transaction expire and gives a second
/// its full validity.
const WAIT_MAX: Duration = Duration::from_millis(2 * VALIDITY_MS + 15_000);
/// Interval at which a waiting call checks why its transaction is not final. Finality wakes the
/// call at once.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of calls with a transaction in flight: about half of an account's limit in the
/// mempool. Further calls wait (backpressure).
const IN_FLIGHT_MAX: usize = 1_024;
const FEE_LIMIT: Uftns = Uftns::ftns(1);

/// Signs and submits the transactions of the node's own account. Clones share the same state.
#[derive(Clone)]
pub struct NodeWallet(Arc<Inner>);

struct Inner {
    reader: LedgerReader,
    transactions: Transactions,
    key: SecretKey,
    account: AccountId,
    validator_key: Mutex<SecretKey>,
    nonces: Mutex<NonceAllocator>,
    in_flight: Semaphore,
}

/// A transaction in a final block. The ledger may have rejected its operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Executed {
    pub id: TxId,
    /// The fee paid, which is also charged for a rejected operation.
    pub fee: Uftns,
    pub outcome: Outcome,
}

impl Executed {
    fn of(id: TxId, status: TxStatus) -> Option<Self> {
        let TxStatus::Final(_, outcome) = status else {
            return None;
        };
        Some(Self {
            id,
            fee: outcome.fee(),
            outcome,
        })
    }
}

impl NodeWallet {
    pub(crate) fn new(
        reader: LedgerReader,
        transactions: Transactions,
        key: SecretKey,
        validator_key: SecretKey,
    ) -> Self {
        let account = KeyPolicy::single(key.public()).account();
        Self(Arc::new(Inner {
            reader,
            transactions,
            key,
            account,
            validator_key: Mutex::new(validator_key),
            nonces: Mutex::default(),
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
        }))
    }

    pub(crate) fn account_key(&self) -> PublicKey {
        self.0.key.public()
    }

    /// Returns the public validator key that this node holds. The ledger may know an older one.
    pub fn validator_key(&self) -> PublicKey {
        self.validator_secret().public()
    }

    /// Returns the rotation that publishes the validator key that this node holds.
    pub fn validator_key_rotation(&self) -> RotateKey {
        RotateKey::for_validator_key(
            &self.0.reader.context(),
            &self.account(),
            &self.validator_secret(),
        )
    }

    /// Returns this node's answer to a readiness check, which names its last final block.
    pub fn readiness_signal(&self) -> SignalReady {
        let reader = &self.0.reader;
        SignalReady::new(
            &reader.context(),
            &self.account(),
            reader.tip().time,
            &self.validator_secret(),
        )
    }

    /// Attests, as the validator `me`, that a host's report is false.
    pub fn attest(&self, me: NodeId, report: &TaskReport) -> Attestation {
        Attestation::sign(
            me,
            report,
            &self.0.reader.context(),
            &self.validator_secret(),
        )
    }

    pub(crate) fn set_validator_key(&self, key: SecretKey) {
        *self.validator_secret() = key;
    }

    fn validator_secret(&self) -> MutexGuard<'_, SecretKey> {
        self.0.validator_key.lock()
    }

    pub fn account(&self) -> AccountId {
        self.0.account
    }

    /// Approves `validators` as the next validators of a private mesh.
    pub fn approve_seating(&self, validators: &[NodeId]) -> Result<KeyedSignature, StateError> {
        let epoch = self.0.reader.read(query::epoch)?;
        Ok(SeatValidators::approve(
            &self.0.reader.context(),
            epoch,
            validators,
            &self.0.key,
        ))
    }

    /// Returns whether the account can currently pay the fee for `op`.
    pub fn can_pay(&self, op: Operation) -> bool {
        let tx = self.transaction(0, op);
        let affordable = self.0.reader.read(|state| {
            let account = query::account(state, &tx.account)?.unwrap_or_default();
            let funds = account
                .balance
                .0
                .saturating_add(query::grant(state, &tx.account)?.0);
            Ok::<_, StateError>(query::base_fee(state)?.fee(tx.weight()) <= Uftns(funds))
        });
        affordable.unwrap_or(false)
    }

    /// Executes `op` at most once, and waits up to 75 s until it is final. Any number of calls may
    /// run at once.
    ///
    /// `on_signed` receives each transaction's id before the transaction is submitted, so that the
    /// caller can persist it and call [`Self::executed`] after a crash. It is called again only
    /// when the earlier transaction can no longer execute. If the future is dropped, the last
    /// transaction may still execute within [`VALIDITY_MS`].
    ///
    /// # Errors
    /// After [`WalletError::Unresolved`], the operation may have executed or may still execute.
    /// After any other error, it has not executed and never will.
    pub async fn execute(
        &self,
        op: Operation,
        mut on_signed: impl FnMut(TxId) + Send,
    ) -> Result<Executed, WalletError> {
        let may_submit = |id| {
            on_signed(id);
            true
        };
        self.execute_if(op, may_submit).await
    }

    /// Like [`Self::execute`], but submits a transaction only if `may_submit` returns `true` for
    /// its id. This lets a caller withhold a transaction whose id it cannot persist.
    ///
    /// # Errors
    /// As for [`Self::execute`], or [`WalletError::Withheld`].
    pub async fn execute_if(
        &self,
        op: Operation,
        mut may_submit: impl FnMut(TxId) -> bool + Send,
    ) -> Result<Executed, WalletError> {
        let mut live = None;
        let finished = timeout(
            WAIT_MAX,
            self.sign_until_final(&op, &mut may_submit, &mut live),
        )
        .await;
        match (finished, live) {
            (Ok(Ok(executed)), _) => Ok(executed),
            (_, Some(id)) => Err(WalletError::Unresolved { id }),
            (Ok(Err(error)), None) => Err(error),
            (Err(_), None) => Err(WalletError::Busy {
                waited_s: WAIT_MAX.as_secs(),
            }),
        }
    }

    /// Returns a transaction's result, or `None` if it is in no final block that this node stores.
    pub fn executed(&self, id: &TxId) -> Result<Option<Executed>, StateError> {
        Ok(Executed::of(*id, self.0.transactions.status_of(id)?))
    }

    /// Reserves a nonce and waits up to `wait` until it is the account's next one.
    ///
    /// Use this for a sponsored transaction, which cannot queue behind others, and for an operation
    /// that is correct only in the state in which it was built. Later transactions wait, so drop
    /// the reservation soon.
    ///
    /// # Errors
    /// Fails if the earlier transactions are not final in time, or on a storage error.
    pub async fn reserve_turn(&self, wait: Duration) -> Result<NonceReservation, WalletError> {
        let turn = timeout(wait, self.await_turn())
            .await
            .map_err(|_| WalletError::Busy {
                waited_s: wait.as_secs(),
            })?;
        Ok(turn?)
    }

    async fn await_turn(&self) -> Result<NonceReservation, StateError> {
        let mut finals = self.0.reader.finals();
        let (mut reservation, _) = self.reserve()?;
        loop {
            match self.final_state()?.0.cmp(&reservation.nonce()) {
                std::cmp::Ordering::Equal => return Ok(reservation),
                std::cmp::Ordering::Greater => reservation = self.reserve()?.0,
                std::cmp::Ordering::Less => {
                    if timeout(CHECK_INTERVAL, finals.changed()).await.is_err() {
                        self.fill_gaps(reservation.nonce())?;
                    }
                }
            }
        }
    }

    /// Signs and submits `op` until a transaction is final. `live` holds the transaction that may
    /// execute, if any.
    async fn sign_until_final(
        &self,
        op: &Operation,
        may_submit: &mut (impl FnMut(TxId) -> bool + Send),
        live: &mut Option<TxId>,
    ) -> Result<Executed, WalletError> {
        let _permit = self.0.in_flight.acquire().await;
        loop {
            let (reservation, signed_at) = self.reserve()?;
            let signed = reservation.sign(op.clone(), None);
            if !may_submit(signed.id()) {
                return Err(WalletError::Withheld);
            }

            // A transaction that the mempool refuses has not left this node, so it is safe to sign
            // another.
            let pause = match self.0.transactions.submit(signed.clone()) {
                Ok(id) => {
                    *live = Some(id);
                    if let Some(executed) = self.wait_for_outcome(&signed, signed_at).await? {
                        return Ok(executed);
                    }
                    let _span = transaction_span(id).entered();
                    tracing::debug!(
                        "transaction expired or lost its nonce; signing the operation again"
                    );
                    *live = None;
                    continue;
                }
                Err(
                    SubmitError::Rejected(Rejection::Replayed { .. })
                    | SubmitError::Pool(MempoolError::NonceTaken { .. }),
                ) => Duration::ZERO,
                Err(SubmitError::Pool(
                    MempoolError::Full
                    | MempoolError::AccountFull { .. }
                    | MempoolError::RateLimited,
                )) => CHECK_INTERVAL,
                Err(error) => return Err(WalletError::of_refusal(self.account(), error)),
            };

            drop(reservation);
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits until a submitted transaction is final. Returns `None` once it can no longer execute.
    async fn wait_for_outcome(
        &self,
        signed: &SignedTransaction,
        signed_at: Height,
    ) -> Result<Option<Executed>, WalletError> {
        let id = signed.id();
        let sent = InFlight {
            nonce: signed.tx.nonce,
            valid_until: signed.tx.valid_until,
            signed_at,
        };

        loop {
            if let Some(executed) = Executed::of(
                id,
                self.0.transactions.wait_final(&id, CHECK_INTERVAL).await?,
            ) {
                return Ok(Some(executed));
            }

            let Some(view) = self.view()? else { continue };
            match sent.fate(&view) {
                Fate::Pending => {
                    if !self.0.transactions.pool().contains(&id) {
                        // If this fails, another node may still hold the transaction, so keep
                        // waiting.
                        let _ = self.0.transactions.submit(signed.clone());
                    }
                    self.fill_gaps(sent.nonce)?;
                }
                // The transaction became final after the wait ended. The next iteration returns it.
                Fate::Dead | Fate::Unknown if self.executed(&id)?.is_some() => {}
                Fate::Dead => return Ok(None),
                Fate::Unknown => return Err(WalletError::Unresolved { id }),
            }
        }
    }

    /// Uses up the abandoned nonces that block the nonce `blocked`. The ledger rejects a transfer
    /// of zero, but consumes its nonce.
    fn fill_gaps(&self, blocked: u64) -> Result<(), StateError> {
        while let Some(gap) = self.reserve_gap(blocked)? {
            let nothing = Transfer {
                to: self.account(),
                amount: Uftns(0),
                memo: "fills a nonce gap".to_owned(),
            };
            let submitted = self
                .0
                .transactions
                .submit(gap.sign(Operation::Transfer(nothing), None));
            let Ok(id) = submitted else { break };
            tracing::info!(nonce = gap.nonce(), %id, "filled a nonce gap");
        }
        Ok(())
    }

    /// Reserves the lowest free nonce. Also returns the height of the last final block.
    fn reserve(&self) -> Result<(NonceReservation, Height), StateError> {
        // Read the state under the lock. Otherwise a nonce could become final and be released in
        // between.
        let mut nonces = self.nonces();
        let (next_nonce, height, _) = self.final_state()?;
        let nonce = nonces.reserve(next_nonce, |nonce| self.is_pending(nonce));
        drop(nonces);
        Ok((NonceReservation::new(self.clone(), nonce), height))
    }

    fn reserve_gap(&self, blocked: u64) -> Result<Option<NonceReservation>, StateError> {
        let mut nonces = self.nonces();
        let gap = nonces.reserve_gap(self.final_state()?.0, blocked, |nonce| {
            self.is_pending(nonce)
        });
        drop(nonces);
        Ok(gap.map(|nonce| NonceReservation::new(self.clone(), nonce)))
    }

    /// Returns the account's state at the last final block. Returns `None` while that block is
    /// stored but not yet published, because `complete_above` would be out of date after a
    /// snapshot.
    fn view(&self) -> Result<Option<AccountView>, StateError> {
        let (next_nonce, height, time) = self.final_state()?;
        let is_published = self.0.reader.tip().height >= height;
        let complete_above = self.0.reader.complete_above();
        Ok(is_published.then_some(AccountView {
            next_nonce,
            time,
            complete_above,
        }))
    }

    /// Returns the account's next nonce, and the height and time of the last final block.
    fn final_state(&self) -> Result<(u64, Height, TimeMs), StateError> {
        self.0.reader.read(|state| {
            let tip = query::tip(state)?;
            Ok((
                query::next_nonce(state, &self.account())?,
                tip.height,
                tip.time,
            ))
        })
    }

    fn is_pending(&self, nonce: u64) -> bool {
        self.0
            .transactions
            .pool()
            .holds_nonce(&self.account(), nonce)
    }

    fn transaction(&self, nonce: u64, op: Operation) -> Transaction {
        let valid_until = TimeMs(clock::wall_ms().saturating_add(VALIDITY_MS));
        Transaction::new(
            &self.0.reader.context(),
            self.account(),
            nonce,
            valid_until,
            FEE_LIMIT,
            op,
        )
    }

    fn nonces(&self) -> MutexGuard<'_, NonceAllocator> {
        self.0.nonces.lock()
    }
}
