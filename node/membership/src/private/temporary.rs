//! Removal of temporary members: by themselves when they stop, and by the leader when they vanish.

use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::operation::{Operation, RemoveMember};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_membership_core::eviction::EvictionTimer;
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick};

use super::seating::candidates;
use super::server::was_removed;
use super::wire::{Check, Membership};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time that a stopping node waits for its removal. Slurm kills a job 30 s after SIGTERM.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(20);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

/// The reason why a temporary member may still be listed after it has stopped.
#[derive(Debug, thiserror::Error)]
pub enum LeaveError {
    /// No validator confirmed the removal in time.
    #[error("no validator confirmed the removal within {} s", LEAVE_TIMEOUT.as_secs())]
    Unconfirmed,
    /// The ledger state cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
}

/// Removes this node from the mesh if it is a temporary member.
///
/// # Errors
/// Fails if the removal is not confirmed. The leader then removes the member for its absence.
pub async fn leave_if_temporary(
    ledger: &LedgerHandle,
    control: &Control,
) -> Result<(), LeaveError> {
    let Some(me) = ledger.reader().roster().node_of(&control.local_peer_id()) else {
        return Ok(());
    };
    if !ledger
        .reader()
        .read(|state| query::member(state, me))?
        .is_some_and(|member| member.is_temporary)
    {
        return Ok(());
    }
    let submit = async {
        remove(ledger, me).await;
        std::future::pending().await
    };
    tokio::select! {
        never = submit => never,
        confirmed = await_removal(ledger, control) => Ok(confirmed?),
        () = tokio::time::sleep(LEAVE_TIMEOUT) => Err(LeaveError::Unconfirmed),
    }
}

/// Waits until this node is removed. It may never receive that block, so it also asks the
/// validators.
async fn await_removal(ledger: &LedgerHandle, control: &Control) -> Result<(), StateError> {
    let roster = ledger.reader().roster();
    let validators = ledger.reader().read(query::validator_set)?;
    let peers: Vec<PeerId> = validators
        .0
        .iter()
        .filter_map(|seat| roster.peer_of(seat.node))
        .collect();

    let confirm = |peer| async move {
        let answer = call(control, peer, Check).await;
        matches!(answer, Ok(Membership::Removed { .. }))
    };
    while !was_removed(ledger, &control.local_peer_id())? {
        tokio::time::sleep(CONFIRM_INTERVAL).await;
        if join_all(peers.iter().copied().map(confirm))
            .await
            .contains(&true)
        {
            break;
        }
    }
    Ok(())
}

/// Removes absent temporary members while this node is the leader. Runs until the future is
/// dropped.
pub(super) async fn evict_absent(ledger: &LedgerHandle, control: &Control) {
    let mut timer = EvictionTimer::default();
    loop {
        shared_tick::sleep(POLL_INTERVAL).await;
        let me = ledger.reader().roster().node_of(&control.local_peer_id());
        if me.is_none() || ledger.health().chain_status().leader != me {
            timer = EvictionTimer::default();
            continue;
        }

        match candidates(ledger, control) {
            Ok(members) => {
                let overdue = timer.observe(TimeMs(clock::wall_ms()), &members);
                join_all(overdue.into_iter().map(|node| remove(ledger, node))).await;
            }
            Err(error) => {
                tracing::error!(rate_limited = true, %error, "cannot read the members from the ledger")
            }
        }
    }
}

async fn remove(ledger: &LedgerHandle, node: NodeId) {
    tracing::info!(%node, "removing a temporary member");
    match ledger
        .wallet()
        .execute(Operation::RemoveMember(RemoveMember { node }), |_| {})
        .await
    {
        Ok(executed) => {
            if let Some(rejection) = executed.outcome.rejection() {
                tracing::warn!(%node, %rejection, "the ledger rejected the removal of a temporary member");
            }
        }
        Err(error) => tracing::warn!(%node, %error, "cannot remove a temporary member"),
    }
}
