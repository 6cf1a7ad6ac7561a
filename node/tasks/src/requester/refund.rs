//! Gets a part's price back from a host whose key opens other bytes than its receipt names.
//!
//! A key that never arrives needs no proof, because the ledger then refunds the price by itself.
//! The task's journal stores each dispute, so a claim continues after a restart, and it stores the
//! refund for the bill.

use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_blobs::Lease;
use mesh30k_ledger::features::escrow::LockStatus;
use mesh30k_ledger::types::{Hash, TxId};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::record::{Dispute, Event};
use mesh30k_types::failure::Failure;
use tokio::time::sleep;

use super::attempt::adopt;
use super::funding::Funding;
use super::proof::prove;
use crate::seal::opens_wrong_bytes;
use crate::services::blocking;
use crate::wire::Evidence;

/// Interval at which the ledger is checked for a late key or a refund.
const HOLD_CHECK: Duration = Duration::from_secs(5);
/// Validators check only six proofs of one node per minute.
const PROOF_RETRY: Backoff = Backoff::from_millis(2_000, 60_000);

/// A paid output that this node could not use.
struct RefundClaim {
    funding: Funding,
    dispute: Dispute,
    /// The encrypted output, until it has been checked.
    sealed: Option<Lease>,
    /// The key, if the host has sent it.
    key: Option<Hash>,
}

impl Funding {
    /// Disputes the payment `tx` of a paid part. `key` is set if the host has sent one that opens
    /// wrong bytes.
    pub(super) fn claim_refund(&self, part: u32, tx: TxId, sealed: Lease, key: Option<Hash>) {
        if self.task.record().dispute(&tx).is_some() {
            return;
        }
        self.task.log(Event::Disputed { part });
        let Some(dispute) = self.task.record().dispute(&tx) else {
            return;
        };
        RefundClaim {
            funding: self.clone(),
            dispute,
            sealed: Some(sealed),
            key,
        }
        .start();
    }

    /// Continues the task's claims after a restart.
    pub(super) fn resume_refund_claims(&self) {
        let disputes: Vec<_> = self.task.record().disputes().copied().collect();
        for dispute in disputes {
            if matches!(
                self.context.services.lock_status(&dispute.receipt.report),
                Ok(None)
            ) {
                continue;
            }
            let funding = self.clone();
            spawn("task-refund", async move {
                let blobs = funding.context.services.blobs.clone();
                let owners = [funding.context.services.me(), dispute.receipt.report.host];
                let blob = dispute.sealed;
                let sealed =
                    blocking(move || owners.into_iter().find_map(|owner| blobs.get(owner, &blob)))
                        .await;
                RefundClaim {
                    funding,
                    dispute,
                    sealed,
                    key: None,
                }
                .start();
            });
        }
    }
}

impl RefundClaim {
    /// Pursues the claim in the background, for as long as the ledger holds the payment. It may
    /// outlive its task.
    fn start(mut self) {
        let shutdown = self.funding.context.services.shutdown.clone();
        let host = self.dispute.receipt.report.host;
        let pursue = async move {
            for retries in 0.. {
                let Err(cause) = Box::pin(self.pursue()).await else {
                    return;
                };
                tracing::warn!(%cause, %host, "cannot prove a wrong output yet");
                sleep(PROOF_RETRY.delay(retries)).await;
            }
        };
        spawn("task-refund", shutdown.run_until_cancelled_owned(pursue));
    }

    /// Returns once the payment has reached its host or is refunded.
    async fn pursue(&mut self) -> Result<(), Failure> {
        loop {
            let key = match self
                .funding
                .context
                .services
                .lock_status(&self.dispute.receipt.report)?
            {
                None => return Ok(()),
                Some(LockStatus::Refunded) => {
                    self.funding.task.log(Event::Refunded {
                        tx: self.dispute.tx,
                    });
                    return Ok(());
                }
                Some(LockStatus::Revealed(key)) => Some(key),
                Some(LockStatus::Unrevealed) => self.key,
            };
            if let Some((key, sealed)) = key.zip(self.sealed.clone()) {
                self.prove_if_wrong(key, sealed).await?;
                self.sealed = None;
            } else {
                sleep(HOLD_CHECK).await;
            }
        }
    }

    async fn prove_if_wrong(&self, key: Hash, sealed: Lease) -> Result<(), Failure> {
        let context = &self.funding.context;
        let receipt = &self.dispute.receipt;
        // Proofs take turns. Two at once could each occupy half of the validators, and both fail.
        let _turn = context.proof_turn.lock().await;
        let services = &context.services;
        if matches!(
            services.lock_status(&receipt.report)?,
            None | Some(LockStatus::Refunded)
        ) {
            return Ok(());
        }
        let blobs = services.blobs.clone();
        let me = services.me();
        let output = receipt.report.output;
        let evidence = blocking(move || {
            if !opens_wrong_bytes(&key, &blobs, &sealed, &output)? {
                return Ok::<_, Failure>(None);
            }
            // Validators fetch only blobs that this node owns.
            Ok(Some(
                blobs
                    .get(me, &sealed.blob())
                    .map_or_else(|| adopt(&blobs, me, &sealed), Ok)?,
            ))
        });
        let Some(own) = evidence.await? else {
            return Ok(());
        };
        let (tx, outcome) = prove(
            context,
            receipt,
            &Evidence::Output {
                sealed: own.blob(),
                key,
            },
        )
        .await?;
        tracing::info!(%tx, %outcome, "proved that a host delivered a wrong output");
        Ok(())
    }
}
