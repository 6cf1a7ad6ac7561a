//! An audit of task payments that reads only the ledger, and never a task's own bill.

use std::collections::BTreeSet;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::operation::{Effect, Operation};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{AccountId, EscrowId, Hash, Height, TxId, Uftns};

use crate::mesh::TestMesh;
use crate::wait::{OUTCOME_TIMEOUT, wait_until};

/// Watches one payer. Between [`Audit::begin`] and [`Audit::finish`], the payer may spend only on
/// tasks and fees, and nobody else may open an escrow.
#[derive(Debug)]
pub struct Audit {
    api: ApiClient,
    before: AccountRow,
    locked_before: Uftns,
}

/// One successful `EscrowRelease`.
#[derive(Clone, Copy, Debug)]
pub struct Payment {
    pub transaction: TxId,
    pub receipt: TaskReceipt,
    /// The account that was paid.
    pub worker: AccountId,
    pub price: Price,
}

/// What happened on the ledger during an [`Audit`].
#[derive(Clone, Debug, Default)]
pub struct Statement {
    pub payments: Vec<Payment>,
    /// Each escrow that was opened, with the amount that it locked.
    pub escrows: Vec<(EscrowId, Uftns)>,
    /// The transaction fees that the payer paid.
    fees_uftns: u64,
}

impl Audit {
    /// Starts to watch the account of the key `payer`, through node `number`. It first waits until
    /// the tasks that have ended are paid.
    ///
    /// # Panics
    /// Panics if the node is unreachable.
    pub fn begin(mesh: &TestMesh, number: u32, payer: &str) -> Self {
        for other in mesh.others(number) {
            wait_for_earlier_payments(&mesh.api(other));
        }
        Self::of(mesh.api(number), mesh.account(payer))
    }

    /// Like [`Self::begin`], for any account.
    ///
    /// # Panics
    /// Panics if the node is unreachable.
    pub fn of(api: ApiClient, payer: AccountId) -> Self {
        wait_for_earlier_payments(&api);
        let before = api.account(&payer).expect("the payer's account");
        Self {
            locked_before: locked(&api),
            api,
            before,
        }
    }

    /// Waits until the node's tasks are settled and nothing new is locked, and returns what
    /// happened.
    ///
    /// # Panics
    /// Panics if money stays locked, a job was paid twice in one task, or the payer lost anything
    /// but prices and fees.
    #[track_caller]
    pub fn finish(self) -> Statement {
        let owner = self.api.as_owner().expect("the owner token");
        wait_until("all tasks are settled", OUTCOME_TIMEOUT, || {
            let unsettled = owner
                .tasks()
                .expect("the node's tasks")
                .into_iter()
                .find(|task| !task.is_settled);
            unsettled.map_or(Ok(()), |task| Err(format!("{task:?}")))
        });
        wait_until(
            "all locked money is paid or refunded",
            OUTCOME_TIMEOUT,
            || match locked(&self.api) {
                now if now <= self.locked_before => Ok(()),
                now => Err(format!(
                    "{now} is locked, and {} was before",
                    self.locked_before
                )),
            },
        );
        let after = self
            .api
            .account(&self.before.account)
            .expect("the payer's account");
        let statement = self.read(after.height);
        for (id, _) in &statement.escrows {
            let escrow = self
                .api
                .call(routes::ESCROW.at(id))
                .expect("an escrow")
                .escrow;
            assert!(
                escrow.locked.is_zero(),
                "money is still locked in {id}: {escrow:?}"
            );
        }
        let mut jobs = BTreeSet::new();
        for report in statement
            .payments
            .iter()
            .map(|payment| payment.receipt.report)
        {
            // A sum of runs names no job, so only its repetition can be detected.
            let job = if report.input == Hash::ZERO {
                Hash::of(&encode(&report))
            } else {
                report.input
            };
            assert!(jobs.insert((report.task, job)), "paid twice: {report:?}");
        }
        let spent = statement.cost_uftns() + statement.fees_uftns;
        assert_eq!(
            after.balance_uftns.0,
            self.before.balance_uftns.0 - spent,
            "{statement:?}"
        );
        statement
    }

    /// Returns what has happened so far, without waiting for payments. A task whose node was killed
    /// while it opened an escrow is settled only a minute later.
    ///
    /// # Panics
    /// Panics if the node is unreachable.
    pub fn so_far(&self) -> Statement {
        self.read(
            self.api
                .account(&self.before.account)
                .expect("the payer's account")
                .height,
        )
    }

    fn read(&self, last: Height) -> Statement {
        let mut statement = Statement::default();
        let blocks = (self.before.height.0 + 1..=last.0)
            .map(|height| self.api.block(Height(height)).expect("a block"));
        for transaction in blocks.flat_map(|block| block.transactions) {
            let final_receipt = self.api.receipt(&transaction).expect("a receipt");
            let sent = &final_receipt.transaction.tx;
            let outcome = &final_receipt.outcome;
            let (Outcome::Executed { fee, .. } | Outcome::Rejected { fee, .. }) = outcome;
            if sent.account == self.before.account {
                statement.fees_uftns += fee.0;
            }
            match (&sent.op, outcome) {
                (
                    _,
                    Outcome::Executed {
                        effect: Effect::EscrowOpened(opened),
                        ..
                    },
                ) => {
                    statement.escrows.push((opened.escrow, opened.locked));
                }
                (
                    Operation::EscrowRelease(release),
                    Outcome::Executed {
                        effect: Effect::PartReleased(part),
                        ..
                    },
                ) => {
                    let receipt = release.receipt;
                    let worker = part.worker;
                    let price = part.price;
                    statement.payments.push(Payment {
                        transaction,
                        receipt,
                        worker,
                        price,
                    });
                }
                _ => {}
            }
        }
        statement
    }
}

impl Statement {
    /// Returns the sum of all payments, including charges.
    pub fn cost_uftns(&self) -> u64 {
        self.payments
            .iter()
            .map(|payment| payment.price.total.0)
            .sum()
    }

    /// Returns the number of runs that were paid. One payment can cover many.
    pub fn runs(&self) -> usize {
        self.payments
            .iter()
            .map(|payment| payment.receipt.report.runs as usize)
            .sum()
    }

    /// Returns the sum of everything that was ever locked.
    pub fn locked_uftns(&self) -> u64 {
        self.escrows.iter().map(|(_, locked)| locked.0).sum()
    }
}

/// Waits until a node has paid for its tasks that have ended. A node that is down pays nothing.
pub fn wait_for_earlier_payments(api: &ApiClient) {
    wait_until("earlier tasks are paid", OUTCOME_TIMEOUT, || {
        let Ok(tasks) = api.as_owner().and_then(|owner| owner.tasks()) else {
            return Ok(());
        };
        let unpaid = tasks.iter().find(|task| {
            task.state.has_ended() && !task.is_settled && !task.bill.owed_uftns.is_zero()
        });
        unpaid.map_or(Ok(()), |task| Err(format!("{task:?}")))
    });
}

/// Returns the total that is locked on the whole ledger.
fn locked(api: &ApiClient) -> Uftns {
    CarbonTotals::fetch(api)
        .expect("the ledger's totals")
        .totals
        .escrows
}
