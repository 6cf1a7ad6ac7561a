//! One purchase on the ledger, and what it cost. Where that is in doubt, it is the most.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mesh30k_api::client::ClientError;
use mesh30k_api::client::tasks::{self, PartResult, TaskError, TaskOrder};
use mesh30k_api::client::wallet::{Wallet, WalletError};
use mesh30k_api::purchases::{Bill, Delivery, PurchaseState};
use mesh30k_ledger::operation::{EscrowCancel, Operation};
use mesh30k_ledger::types::{EscrowId, TxId, Uftns};

use crate::api::problem::sentence;

/// Held for the fees of opening, paying and cancelling: enough at the default of `base_fee_max_uftns`.
const FEES_HELD: Uftns = Uftns(10_000);
const FINAL_TIMEOUT: Duration = Duration::from_secs(20);
/// How a node says that another transaction has the nonce: here, one of its own duties.
const NONCE_TAKEN: u16 = 409;
const NONCE_RETRIES: u32 = 20;
const NONCE_PAUSE: Duration = Duration::from_millis(250);

pub(super) fn most_cost(order: &TaskOrder) -> Uftns {
    sum([order.amount_per_part, order.reserve_per_part.unwrap_or(Uftns::ZERO), FEES_HELD])
}

pub(super) struct Payer {
    pub(super) wallet: Wallet,
    /// Held from reading the account's nonce until the transaction is final.
    pub(super) signing: Arc<Mutex<()>>,
}

impl Payer {
    /// Has an order of one part done and paid: how that ended, and what it took from the account.
    pub(super) fn buy(&self, order: &TaskOrder) -> (PurchaseState, Uftns) {
        let failed = |error: &TaskError| PurchaseState::Failed { reason: sentence(error) };
        let escrow = match self.in_turn(|| tasks::open(&self.wallet, order)) {
            Ok(escrow) => escrow,
            Err(error) => return (failed(&error), self.fee_lost(&error)),
        };
        // An escrow is named by the transaction that opened it.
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
                (failed(&error), fees.unwrap_or_else(|| most_cost(order)))
            }
        }
    }

    fn work(&self, order: &TaskOrder, escrow: EscrowId) -> Result<PartResult, TaskError> {
        // Others sign while the agent works.
        let done = tasks::work_unpaid(self.wallet.client(), order, escrow, &[0], &|_| ())?;
        let paid = self.in_turn(|| tasks::pay(&self.wallet, escrow, done.clone(), &|_| ()))?;
        tasks::unseal(self.wallet.client(), order, paid)?.parts.pop().ok_or(TaskError::Parts(0))
    }

    /// The fee of cancelling, if the ledger then shows that all of the escrow comes back.
    fn cancel(&self, id: EscrowId) -> Option<Uftns> {
        let cancel = || Ok(self.wallet.execute(Operation::EscrowCancel(EscrowCancel { escrow: id }), FINAL_TIMEOUT)?);
        let fee = self.in_turn(cancel).map_or_else(|error| self.fee_lost(&error), |row| self.fee(row.id));
        let now = self.wallet.client().escrow(&id).ok()?;
        let is_over = now.escrow.release_deadline <= now.time;
        (is_over && now.escrow.released_parts == 0 && now.claims.is_empty()).then_some(fee)
    }

    fn in_turn<T>(&self, transact: impl Fn() -> Result<T, TaskError>) -> Result<T, TaskError> {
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
        self.wallet.client().transaction(&id).ok().and_then(|row| row.fee_uftns).unwrap_or(FEES_HELD)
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
