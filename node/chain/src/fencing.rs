//! Asks the peers of a fenced node for their last blocks, and ends the fence when [`FenceWatch`] allows it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain_core::{FenceExit, FenceSurvey, FenceWatch};
use mesh30k_config::datadir::keys_of;
use mesh30k_consensus::storage::StoreError;
use mesh30k_keys::identity::{IdentityError, renew_validator_key};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_p2p::PeerId;
use mesh30k_runtime::{clock, shared_tick};

use crate::chain_gap::credible_tip;
use crate::handle::LedgerHandle;
use crate::member_recovery::{self, RecoverError};
use crate::peers::Peers;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Why a fenced node signs nothing.
pub(crate) const CAUSE: &str = "this node was restored or has lost a file, and does not vote yet";

#[derive(Debug, thiserror::Error)]
enum LiftError {
    #[error(transparent)]
    Key(#[from] IdentityError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Returns this node's id if the validator set consists of its key.
pub(crate) fn only_seat(ledger: &LedgerHandle, state: &dyn StateRead) -> Result<Option<NodeId>, StateError> {
    let validators = query::validator_set(state)?;
    let [seat] = validators.0.as_slice() else { return Ok(None) };
    Ok((seat.key == ledger.wallet().validator_key()).then_some(seat.node))
}

/// Returns once the fence may end. Never returns on a node without a fence.
pub(crate) async fn wait(ledger: &LedgerHandle, peers: &Peers) -> FenceExit {
    let fence = ledger.reader().store().fence().unwrap_or_else(|error| crate::stop_process(&error));
    let Some(fence) = fence else { return std::future::pending().await };
    let mut watch = FenceWatch::new(fence, clock::monotonic());
    loop {
        let connected: BTreeSet<PeerId> = peers.connected().map(|info| info.peer).collect();
        let ask = |peer: PeerId| async move { credible_tip(ledger, peer).await.map(|tip| (peer, tip)) };
        let answers = join_all(connected.into_iter().map(ask)).await;
        // A node that keeps up fetches the reported blocks in this time.
        shared_tick::sleep(POLL_INTERVAL).await;
        let tips = answers.into_iter().flatten().collect();
        let surveyed = ledger.reader().read(|state| survey(ledger, state, tips));
        let (surveyed, absent) = surveyed.unwrap_or_else(|error| crate::stop_process(&error));
        // Only the owner may end a halt.
        let is_able = ledger.halt_state().reason().is_none() && !ledger.disk().is_read_only();
        if let Some(exit) = watch.step(clock::monotonic(), &surveyed)
            && is_able
        {
            return exit;
        }
        if surveyed.is_only_validator && !absent.is_empty() {
            let advice = "start them, or run `mesh30k node recover` to continue without those blocks";
            ledger
                .health()
                .set_silent(Some(&format!("{CAUSE}, because {} may have later blocks; {advice}", absent.join(", "))));
        }
    }
}

/// Compares the peers' last blocks with the state. Also returns the permanent members that have not answered.
fn survey(
    ledger: &LedgerHandle,
    state: &dyn StateRead,
    mut tips: BTreeMap<PeerId, Height>,
) -> Result<(FenceSurvey, Vec<String>), StateError> {
    let roster = ledger.reader().roster();
    let mut member_height = None;
    let mut absent = Vec::new();
    for member in query::members(state)?.into_iter().filter(|member| member.account != ledger.wallet().account()) {
        let tip = roster.peer_of(member.node).and_then(|peer| tips.remove(&peer));
        member_height = tip.max(member_height);
        if tip.is_none() && !member.is_temporary {
            absent.push(member.name.to_string());
        }
    }
    let survey = FenceSurvey {
        height: query::tip(state)?.height,
        is_only_validator: only_seat(ledger, state)?.is_some(),
        member_height,
        guest_height: tips.into_values().max(),
        has_absent_member: !absent.is_empty(),
    };
    Ok((survey, absent))
}

/// Ends the fence while the node has no role, and may replace its validator `key`. After a failure, the fence stays.
pub(crate) async fn lift(
    ledger: &LedgerHandle,
    dir: &Path,
    key: &mut SecretKey,
    account_key: &SecretKey,
    exit: FenceExit,
) {
    let lifted = match exit {
        FenceExit::NewKey => tokio::task::block_in_place(|| renew_key(ledger, dir, key)),
        FenceExit::NewRound { height } => start_round(ledger, key, account_key, height).await,
    };
    match lifted {
        Ok(()) => {
            tracing::info!(?exit, "this node may vote again");
            ledger.health().set_silent(None);
        }
        Err(error) => {
            tracing::error!(rate_limited = true, %error, "this node cannot vote again yet; will retry");
            ledger.health().set_silent(Some(&format!("{CAUSE}: {error}")));
        }
    }
}

fn renew_key(ledger: &LedgerHandle, dir: &Path, key: &mut SecretKey) -> Result<(), LiftError> {
    *key = renew_validator_key(&keys_of(dir))?;
    ledger.wallet().set_validator_key(key.clone());
    Ok(ledger.reader().store().set_fence(None)?)
}

async fn start_round(
    ledger: &LedgerHandle,
    key: &SecretKey,
    account_key: &SecretKey,
    height: Height,
) -> Result<(), LiftError> {
    let store = ledger.reader().store();
    let Some(me) = only_seat(ledger, store)? else { return Ok(()) };
    let round = query::tip(store)?.round;
    // A round cannot end before its first block. Nobody has one, so the round is as good as new.
    if height == Height(0) || store.block(height)?.is_some_and(|last| last.block.header.round < round) {
        return Ok(store.set_fence(None)?);
    }
    Ok(member_recovery::recover(ledger, key, account_key, me, Some(height)).await?)
}
