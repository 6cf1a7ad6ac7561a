//! Carries out one purchase on the ledger and computes its cost. If the cost is uncertain, the maximum is assumed.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mesh30k_api::purchases::{Bill, Delivery, PurchaseState};
use mesh30k_client::ClientError;
use mesh30k_client::tasks::{self, PartResult, TaskError, TaskOrder};
use mesh30k_client::wallet::{Wallet, WalletError};
use mesh30k_ledger::operation::{EscrowCancel, Operation};
use mesh30k_ledger::types::{EscrowId, TxId, Uftns};

use crate::problem::sentence;

/// Amount reserved for the transaction fees of opening, paying and cancelling an escrow. It is sufficient while
/// `base_fee_max_uftns` has its default value.
const FEE_RESERVE: Uftns = Uftns(10_000);
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);
/// HTTP status that means that another transaction uses the same nonce. Here, that transaction comes from one of the
/// node's background jobs.
const NONCE_TAKEN: u16 = 409;
const NONCE_RETRIES: u32 = 20;
const NONCE_PAUSE: Duration = Duration::from_millis(250);

pub(super) fn max_cost(order: &TaskOrder) -> Uftns {
    sum([order.amount_per_part, order.reserve_per_part.unwrap_or(Uftns::ZERO), FEE_RESERVE])
}

pub(super) struct Payer {
    pub(super) wallet: Wallet,
    /// Serialises the account's transactions. The lock is held from reading the nonce until the transaction is final.
    pub(super) signing: Arc<Mutex<()>>,
}

impl Payer {
    /// Runs and pays for a single-part order. Returns the outcome and the total cost to the account.
    pub(super) fn buy(&self, order: &TaskOrder) -> (PurchaseState, Uftns) {
        let failed = |error: &TaskError| PurchaseState::Failed { reason: sentence(error) };
        let escrow = match self.with_signing_lock(|| tasks::open(&self.wallet, order)) {
            Ok(escrow) => escrow,
            Err(error) => return (failed(&error), self.fee_lost(&error)),
        };
        // An escrow's id is the id of the transaction that opened it.
        let opening = self.fee(escrow);
        match self.work(order, escrow) {
            Ok(PartResult {
                agent, output, usage, energy_mj, energy_method, carbon_ug, price_uftns, release, ..
            }) => {
                let cost_uftns = sum([opening, Uftns(price_uftns), self.fee(release)]);
                let bill = Bill { agent, cost_uftns, energy_mj, energy_method, carbon_ug, payment: release };
                let output = String::from_utf8_lossy(&output).into_owned();
                (PurchaseState::Done(Delivery { output, usage, bill }), cost_uftns)
            }
            Err(error) => {
                let fees = self.cancel(escrow).map(|cancelling| sum([opening, self.fee_lost(&error), cancelling]));
                (failed(&error), fees.unwrap_or_else(|| max_cost(order)))
            }
        }
    }

    fn work(&self, order: &TaskOrder, escrow: EscrowId) -> Result<PartResult, TaskError> {
        // Do not hold the signing lock while the agent works, so that other purchases can proceed.
        let done = tasks::work_unpaid(self.wallet.client(), order, escrow, &[0], &|_| ())?;
        let paid = self.with_signing_lock(|| tasks::pay(&self.wallet, escrow, done.clone(), &|_| ()))?;
        tasks::unseal(self.wallet.client(), order, paid)?.parts.pop().ok_or(TaskError::Parts(0))
    }

    /// Cancels an escrow and returns the fee for doing so. Returns `None` unless the ledger then shows that the whole
    /// escrow will be refunded.
    fn cancel(&self, id: EscrowId) -> Option<Uftns> {
        let cancel = || Ok(self.wallet.execute(Operation::EscrowCancel(EscrowCancel { escrow: id }), FINAL_TIMEOUT)?);
        let fee = self.with_signing_lock(cancel).map_or_else(|error| self.fee_lost(&error), |row| self.fee(row.id));
        let now = self.wallet.client().escrow(&id).ok()?;
        let is_over = now.escrow.release_deadline <= now.time;
        (is_over && now.escrow.released_parts == 0 && now.claims.is_empty()).then_some(fee)
    }

    fn with_signing_lock<T>(&self, transact: impl Fn() -> Result<T, TaskError>) -> Result<T, TaskError> {
        let _turn = self.signing.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in 0..NONCE_RETRIES {
            match transact() {
                Err(TaskError::Wallet(WalletError::Client(ClientError::Refused(problem))))
                    if problem.status == NONCE_TAKEN => {}
                other => return other,
            }
            std::thread::sleep(NONCE_PAUSE);
        }
        transact()
    }

    fn fee(&self, id: TxId) -> Uftns {
        self.wallet.client().transaction(&id).ok().and_then(|row| row.fee_uftns).unwrap_or(FEE_RESERVE)
    }

    fn fee_lost(&self, error: &TaskError) -> Uftns {
        match error {
            TaskError::Wallet(WalletError::Rejected { id, .. } | WalletError::NotFinal { id, .. }) => self.fee(*id),
            _ => Uftns::ZERO,
        }
    }
}

fn sum(amounts: [Uftns; 3]) -> Uftns {
    Uftns(amounts.iter().fold(0, |sum, amount| sum.saturating_add(amount.0)))
}
