//! Asks the peers of a fenced node for their last blocks, and ends the fence when [`FenceWatch`]
//! allows it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_chain_core::{FenceExit, FenceSurvey, FenceWatch, is_sole_authority};
use mesh30k_consensus::storage::StoreError;
use mesh30k_home::config::datadir::keys_of;
use mesh30k_home::keys::identity::{IdentityError, renew_validator_key};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_p2p::PeerId;
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick};
use tokio::sync::mpsc;

use super::member_recovery::{self, RecoverError};
use crate::handle::LedgerHandle;
use crate::observer::Feed;
use crate::peers::Peers;
use crate::sync::chain_gap::credible_tip;
use crate::wire::{BLOCKS_PER_ANSWER, GetBlocks};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Why a fenced node signs nothing.
const CAUSE: &str = "this node was restored or has lost a file, and does not vote yet";

#[derive(Debug, thiserror::Error)]
enum LiftError {
    #[error("this node is no longer the only validator")]
    NotOnlyValidator,
    #[error(transparent)]
    Key(#[from] IdentityError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Returns this node's id if it is the only validator.
pub(crate) fn only_seat(
    ledger: &LedgerHandle,
    state: &dyn StateRead,
) -> Result<Option<NodeId>, StateError> {
    let validators = query::validator_set(state)?;
    let [seat] = validators.0.as_slice() else {
        return Ok(None);
    };
    // On a public network, also match by account, because an old backup may have an earlier
    // validator key. A private mesh waits for its owner to run `node recover` in that case.
    let has_account = seat.account == ledger.wallet().account()
        && !query::network_kind(state)?.is_membership_closed();
    Ok((has_account || seat.key == ledger.wallet().validator_key()).then_some(seat.node))
}

/// Returns once the fence may end. Never returns on a node without a fence.
pub(crate) async fn wait(
    ledger: &LedgerHandle,
    peers: &Peers,
    feeder: &mpsc::Sender<Feed>,
) -> FenceExit {
    let fence = ledger
        .reader()
        .store()
        .fence()
        .unwrap_or_else(|error| crate::stop_process(&error));
    let Some(fence) = fence else {
        return std::future::pending().await;
    };

    let mut watch = FenceWatch::new(fence, ledger.reader().genesis().kind(), clock::monotonic());
    loop {
        let tips = ask_tips(ledger, peers).await;
        fetch_from_highest(ledger, peers, &tips, feeder).await;
        // Wait before evaluating the answers, so that this node can fetch the blocks that they
        // report.
        shared_tick::sleep(POLL_INTERVAL).await;

        let step = |state: &dyn StateRead| -> Result<Option<FenceExit>, StateError> {
            let (fence_survey, absent) = survey(ledger, state, tips)?;
            ledger
                .health()
                .set_silent(advice(ledger, state, &absent)?.as_deref());
            let exit = watch.step(clock::monotonic(), &fence_survey);
            // Only the owner may end a halt.
            let may_resume =
                ledger.halt_state().reason().is_none() && !ledger.disk().is_read_only();
            let needs_operators =
                fence_survey.is_only_validator && !may_recover_alone(ledger, state)?;
            Ok(exit.filter(|_| may_resume && !needs_operators))
        };
        if let Some(exit) = ledger
            .reader()
            .read(step)
            .unwrap_or_else(|error| crate::stop_process(&error))
        {
            return exit;
        }
    }
}

/// Returns the last block of each connected peer whose answer is credible.
pub(crate) async fn ask_tips(ledger: &LedgerHandle, peers: &Peers) -> BTreeMap<PeerId, Height> {
    let connected: BTreeSet<PeerId> = peers.connected().map(|info| info.peer).collect();
    let ask = |peer: PeerId| async move { credible_tip(ledger, peer).await.map(|tip| (peer, tip)) };
    join_all(connected.into_iter().map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Fetches the next blocks from the peer that is furthest ahead. The observer's own round-robin
/// would take minutes if only one of hundreds of peers has them.
async fn fetch_from_highest(
    ledger: &LedgerHandle,
    peers: &Peers,
    tips: &BTreeMap<PeerId, Height>,
    feeder: &mpsc::Sender<Feed>,
) {
    let own = ledger.reader().tip().height;
    let Some((&peer, _)) = tips
        .iter()
        .filter(|(_, tip)| **tip > own)
        .max_by_key(|(_, tip)| **tip)
    else {
        return;
    };
    let request = GetBlocks::after(own, BLOCKS_PER_ANSWER);
    if let Ok(Ok(blocks)) = call(ledger.control(), peer, request).await {
        // If the queue is full, blocks are arriving anyway.
        feeder
            .try_send(Feed::Blocks(
                (peers.node_of(&peer).unwrap_or(NodeId(0)), peer),
                0,
                blocks,
            ))
            .ok();
    }
}

/// Returns whether this node may start a new round without other operators. Always `true` in a
/// private mesh, where the recovery itself checks that this member is an operator.
fn may_recover_alone(ledger: &LedgerHandle, state: &dyn StateRead) -> Result<bool, StateError> {
    Ok(query::network_kind(state)?.is_membership_closed()
        || is_sole_authority(state, ledger.wallet().account_key())?)
}

/// Returns a message that tells the owner of a fenced node what the node waits for, in the form
/// `problem; advice`. `absent` names the members that have not answered. Returns `None` on a public
/// network if this node is not a validator.
pub(crate) fn advice(
    ledger: &LedgerHandle,
    state: &dyn StateRead,
    absent: &[String],
) -> Result<Option<String>, StateError> {
    let is_only_validator = only_seat(ledger, state)?.is_some();
    if query::network_kind(state)?.is_membership_closed() {
        return Ok(Some(if is_only_validator && !absent.is_empty() {
            format!(
                "{CAUSE}, because {} may have later blocks; start them, or run \
                 `mesh30k node recover` to continue without those blocks",
                absent.join(", ")
            )
        } else {
            format!(
                "{CAUSE}; it waits for the other members. If they are all lost, run \
                 `mesh30k node recover`"
            )
        }));
    }

    if query::validator_set(state)?
        .0
        .iter()
        .all(|seat| seat.account != ledger.wallet().account())
    {
        return Ok(None);
    }

    let remedy = if !is_only_validator {
        "it gets a new validator key by itself, once it has caught up and the other validators \
         make blocks"
    } else if may_recover_alone(ledger, state)? {
        "it fetches the newest blocks from the other nodes, and then continues by itself. If no \
         other node will connect, run `mesh30k node recover`"
    } else {
        "the operators must restart the chain in four steps, see `mesh30k node recover --help`"
    };
    Ok(Some(format!("{CAUSE}; {remedy}")))
}

/// Compares the peers' last blocks with the state. Also returns the permanent members that have not
/// answered.
fn survey(
    ledger: &LedgerHandle,
    state: &dyn StateRead,
    tips: BTreeMap<PeerId, Height>,
) -> Result<(FenceSurvey, Vec<String>), StateError> {
    let roster = ledger.reader().roster();
    let (listed, guests): (BTreeMap<_, _>, BTreeMap<_, _>) = tips
        .into_iter()
        .partition(|(peer, _)| roster.node_of(peer).is_some());

    let mut others = query::members(state)?;
    others.retain(|member| member.account != ledger.wallet().account() && !member.is_temporary);
    let awaits_owner = ledger
        .reader()
        .kept_members()
        .is_some_and(|kept| others.iter().any(|member| kept.awaits_decision_on(member)));

    let mut absent = Vec::new();
    for member in others {
        if !ledger.reader().refuses(&member)
            && roster
                .peer_of(member.node)
                .is_none_or(|peer| !listed.contains_key(&peer))
        {
            absent.push(member.name.to_string());
        }
    }

    // The nodes of a public network are never all online, so one answer is enough there.
    let has_absent_member = if query::network_kind(state)?.is_membership_closed() {
        awaits_owner || !absent.is_empty()
    } else {
        listed.is_empty() && roster.nodes.len() > 1
    };

    let survey = FenceSurvey {
        height: query::tip(state)?.height,
        is_only_validator: only_seat(ledger, state)?.is_some(),
        member_height: listed.into_values().max(),
        guest_height: guests.into_values().max(),
        has_absent_member,
    };
    Ok((survey, absent))
}

/// Ends the fence while the node has no role, and may replace its validator `key`. After a failure,
/// the fence stays.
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
            tracing::error!(rate_limited = true, %error, "this node cannot vote again yet; will retry")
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
    let me = only_seat(ledger, store)?.ok_or(LiftError::NotOnlyValidator)?;
    let round = query::tip(store)?.round;
    // A round cannot end before its first block. No node has a block of this round, so lift the
    // fence without starting a new one.
    if height == Height(0)
        || store
            .block(height)?
            .is_some_and(|last| last.block.header.round < round)
    {
        member_recovery::remove_refused_members(ledger)?;
        return Ok(store.set_fence(None)?);
    }
    Ok(member_recovery::recover(ledger, key, account_key, me, Some(height)).await?)
}
