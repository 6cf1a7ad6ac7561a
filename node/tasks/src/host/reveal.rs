//! Gives out the keys of paid outputs: at once to the requester, and in batches to everyone.
//! The ledger pays this host only for keys that it has published.
//!
//! The loop needs no storage: the ledger lists the payments that wait, and each key is derived from
//! its payment's id.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::harness::Fault;
use mesh30k_ledger::features::escrow::{LockStatus, Seal};
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::operation::{MAX_REVEALED_KEYS, Operation, PaymentKey, RevealKeys};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, TxId};
use mesh30k_tasks_core::order::Slot;
use mesh30k_types::failure::Failure;
use tokio::time::{sleep, timeout};

use super::Host;
use crate::payer::of_wallet;
use crate::seal::output_key;

/// Keys are collected for this long, so that many share one transaction. Requesters do not wait for
/// it.
const INTERVAL: Duration = Duration::from_secs(5);
/// How long a node that is stopping waits for the releases of the outputs that it has just
/// delivered.
const RELEASE_WAIT: Duration = Duration::from_secs(2);
/// How long the last keys may delay a stop, including that wait.
const STOP_WAIT: Duration = Duration::from_secs(5);

impl Host {
    /// Returns the key of the output that `release` paid for. Only the node that made the payment
    /// gets it.
    pub(crate) async fn key(
        self: &Arc<Self>,
        from: &NodeRecord,
        release: TxId,
    ) -> Result<Hash, Failure> {
        let services = &self.services;
        let paid = self.payment(from.account, release).await?;
        let report = &paid.receipt.report;
        if services.lock_status(report)? == Some(LockStatus::Refunded) {
            return Err(Failure::declined(format!(
                "the payment in transaction {release} was refunded"
            )));
        }
        self.on_paid(
            from.id,
            Slot {
                escrow: paid.escrow,
                index: report.part,
            },
            report.input,
        );
        if services.arrival.harness().has_any(Fault::WithholdKey) {
            return Err(Failure::unavailable("the test harness withholds the key"));
        }
        Ok(output_key(
            &services.identity.transport_key(),
            &report.payment_id(&services.ledger.reader().context()),
        ))
    }

    /// Publishes keys until the node stops. It finishes its batch then, because a second
    /// transaction with the same keys would fail.
    pub(crate) async fn reveal_keys(&self) {
        loop {
            match self.reveal_batch().await {
                Ok(MAX_REVEALED_KEYS) => continue,
                Ok(_) => {}
                Err(cause) => tracing::warn!(%cause, "cannot publish the keys of paid outputs yet"),
            }
            if self
                .services
                .shutdown
                .run_until_cancelled(sleep(INTERVAL))
                .await
                .is_none()
            {
                return;
            }
        }
    }

    /// Publishes the remaining keys of a node that is stopping.
    pub(crate) async fn reveal_last_keys(&self) -> Result<(), Failure> {
        let expects_release = self.has_unpaid_delivery();
        let reveal = async {
            if expects_release {
                sleep(RELEASE_WAIT).await;
            }
            while self.reveal_batch().await? > 0 {}
            Ok::<_, Failure>(())
        };
        let too_slow = |_| {
            Failure::unavailable(format!(
                "the ledger did not confirm them within {} s",
                STOP_WAIT.as_secs()
            ))
        };
        timeout(STOP_WAIT, reveal).await.map_err(too_slow)?
    }

    /// Returns up to one batch of the keys that the ledger waits for.
    pub(crate) fn unpublished_keys(&self) -> Result<Vec<PaymentKey>, Failure> {
        let services = &self.services;
        let account = services.account();
        let locked = services
            .ledger
            .reader()
            .read(|state| query::unrevealed_payments(state, &account, MAX_REVEALED_KEYS))?;
        let mut keys = Vec::new();
        for (payment, lock) in locked {
            let output_key = output_key(&services.identity.transport_key(), &payment);
            // One wrong key would fail the whole transaction.
            if Seal::lock_of(&output_key) == lock {
                keys.push(PaymentKey {
                    payment,
                    output_key,
                });
            }
        }
        Ok(keys)
    }

    /// Publishes one batch of keys, and returns their number.
    async fn reveal_batch(&self) -> Result<usize, Failure> {
        let _turn = self.reveal_turn.lock().await;
        let keys = self.unpublished_keys()?;
        let count = keys.len();
        if count == 0 {
            return Ok(0);
        }
        let reveal = Operation::RevealKeys(RevealKeys { keys });
        let wallet = self.services.ledger.wallet();
        let executed = Box::pin(wallet.execute(reveal, |_| ()))
            .await
            .map_err(|it| of_wallet(&it))?;
        match executed.outcome.rejection() {
            Some(rejection) => Err(Failure::failed(rejection.to_string())),
            None => Ok(count),
        }
    }
}
