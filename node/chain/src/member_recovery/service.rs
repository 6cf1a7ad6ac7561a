//! The node's side of `mesh30k node recover`: checks each request, and applies a confirmed recovery.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain_core::{Finalized, MemberRecoveryError, recover_as_member};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Height, NodeId, TimeMs};
use mesh30k_runtime::{clock, shared_tick};
use tokio::sync::{mpsc, oneshot};

use super::files::{self, Request};
use super::plan::{RecoveryPlan, Refusal, StalledMesh};
use crate::chain_gap::ask_tip;
use crate::handle::LedgerHandle;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The chain counts as stalled after this long without a block. Equals two idle block intervals.
const STALLED_AFTER_MS: u64 = 10_000;
/// Maximum time to wait while old blocks keep arriving.
const CATCH_UP_MAX_MS: u64 = 60_000;
/// Maximum time to wait for the first block after a recovery.
const FIRST_BLOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A confirmed recovery, for the epoch supervisor to apply while the node has no role.
pub(crate) struct RecoveryOrder {
    me: NodeId,
    /// The last final block when the plan was made.
    height: Height,
    done: oneshot::Sender<Result<(), RecoverError>>,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Recovery(#[from] MemberRecoveryError),
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    #[error("the node is shutting down or needs an update; restart it, and run `mesh30k node recover` again")]
    Closed,
}

/// Answers the requests in the data directory `dir`. `own_key` is this node's validator key.
pub(crate) async fn serve(ledger: LedgerHandle, dir: PathBuf, own_key: PublicKey, orders: mpsc::Sender<RecoveryOrder>) {
    loop {
        shared_tick::sleep(POLL_INTERVAL).await;
        let Some(Request { sent, confirmed }) = files::take_request(&dir, TimeMs(clock::wall_ms())) else { continue };
        let outcome = handle(&ledger, own_key, confirmed, &orders).await.map_err(|error| with_causes(&error));
        if let Err(error) = tokio::task::block_in_place(|| files::answer(&dir, sent, outcome)) {
            tracing::error!(%error, "cannot answer `mesh30k node recover`");
        }
    }
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

async fn handle(
    ledger: &LedgerHandle,
    own_key: PublicKey,
    confirmed: Option<RecoveryPlan>,
    orders: &mpsc::Sender<RecoveryOrder>,
) -> Result<RecoveryPlan, RecoverError> {
    wait_for_stall(ledger).await?;
    let (me, plan) = survey(ledger, own_key).await?.plan()?;
    let Some(confirmed) = confirmed else { return Ok(plan) };
    if confirmed != plan {
        return Err(Refusal::Changed.into());
    }
    let (done, applied) = oneshot::channel();
    orders.send(RecoveryOrder { me, height: plan.height, done }).await.map_err(|_| RecoverError::Closed)?;
    applied.await.map_err(|_| RecoverError::Closed)??;
    // The recovery is stored either way. Other members follow it only once the survivor has certified a block.
    tokio::time::timeout(FIRST_BLOCK_TIMEOUT, ledger.finals().changed()).await.ok();
    Ok(plan)
}

/// Waits until no block has arrived for [`STALLED_AFTER_MS`]. Fails if the validators make a new one.
async fn wait_for_stall(ledger: &LedgerHandle) -> Result<(), Refusal> {
    let asked = TimeMs(clock::wall_ms());
    let started = clock::monotonic();
    let first = ledger.chain_status().tip.height;
    while ledger.still_ms() < STALLED_AFTER_MS {
        let tip = ledger.chain_status().tip;
        if tip.height > first && tip.time >= asked {
            return Err(Refusal::Working);
        }
        if clock::monotonic().since_ms(started) > CATCH_UP_MAX_MS {
            return Err(Refusal::CatchingUp);
        }
        shared_tick::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Asks every other member for its last block.
async fn survey(ledger: &LedgerHandle, own_validator_key: PublicKey) -> Result<StalledMesh, StateError> {
    let roster = ledger.roster();
    let control = ledger.control();
    let others = roster.nodes.values().filter(|node| node.peer != control.local_peer_id());
    let others: Vec<_> = others.map(|node| (node.record.id, node.peer)).collect();
    let tips = join_all(others.into_iter().map(|(node, peer)| async move {
        // A member that is connected but does not answer is not lost.
        let tip = ask_tip(control, peer).await.or_else(|| control.is_connected(&peer).then_some(Height(0)));
        tip.map(|tip| (node, tip))
    }));
    let reachable = tips.await.into_iter().flatten().collect();
    ledger.read(|state| {
        Ok(StalledMesh {
            own_validator_key,
            height: query::tip(state)?.height,
            members: query::members(state)?,
            validators: query::validator_set(state)?,
            operator_keys: query::operators(state)?.keys,
            reachable,
        })
    })
}

/// Applies a recovery and reports the outcome to the sender of the order. The global Raft group must not be running.
pub(crate) async fn apply(ledger: &LedgerHandle, key: &SecretKey, order: RecoveryOrder) {
    let RecoveryOrder { me, height, done } = order;
    // The receiver is gone only during shutdown.
    done.send(recover(ledger, key, me, height).await).ok();
}

async fn recover(ledger: &LedgerHandle, key: &SecretKey, me: NodeId, height: Height) -> Result<(), RecoverError> {
    if ledger.chain_status().tip.height != height {
        return Err(Refusal::Changed.into());
    }
    let now = TimeMs(clock::wall_ms());
    let retained = tokio::task::block_in_place(|| recover_as_member(ledger.store(), me, key, now))?;
    let (synced, on_disk) = oneshot::channel();
    ledger.store().flush(Box::new(move |result| drop(synced.send(result))));
    if let Err(error) = on_disk.await.unwrap_or(Err(StoreError::Closed)) {
        crate::stop_process(&error);
    }
    for Finalized { stored, changes, transactions } in &retained {
        ledger.publish(stored, changes, transactions, false);
    }
    ledger.clear_halt();
    ledger.refresh_roster();
    tracing::warn!(%height, retained = retained.len(), "recovered the mesh; this node is now its only validator");
    Ok(())
}
