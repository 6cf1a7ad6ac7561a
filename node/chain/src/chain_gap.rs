//! Detects that block sync is stuck in a private mesh, so that the node can use a snapshot instead.
//!
//! A member that started from a snapshot cannot serve the earlier blocks. The members of a private mesh are few and are
//! often switched off, so none of the running ones may have the blocks that a returning member needs.

use std::time::Duration;

use bytes::Bytes;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Height;
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::{lanes, shared_tick};

use super::handle::LedgerHandle;
use super::peers::Peers;
use super::validator_set_proof;
use super::wire::{ANSWER_BYTES_MAX, SyncAnswer, SyncRequest};

/// Time that block sync gets to make progress. Equals two idle block intervals.
const STUCK_AFTER: Duration = Duration::from_secs(10);
const TIP_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns once this node has received no block for [`STUCK_AFTER`] although a peer was ahead all that time. Never
/// returns on a public network.
pub(crate) async fn wait(ledger: &LedgerHandle, peers: &Peers) {
    if !ledger.genesis().kind().is_private() {
        return std::future::pending().await;
    }
    let (mut attempt, mut behind_at) = (0_usize, None);
    loop {
        let height = ledger.chain_status().tip.height;
        shared_tick::sleep(STUCK_AFTER).await;
        let is_waiting = ledger.halted().is_some() || ledger.disk().is_read_only();
        if is_waiting || ledger.chain_status().tip.height != height {
            continue;
        }
        if behind_at == Some(height) {
            return;
        }
        attempt = attempt.wrapping_add(1);
        if let Some((_, peer)) = peers.to_ask(attempt)
            && is_ahead(ledger, peer, height).await
        {
            behind_at = Some(height);
        }
    }
}

/// Returns whether `peer` has a later block. For a validator, the block must belong to a later epoch, because a
/// snapshot would not advance its Raft log.
async fn is_ahead(ledger: &LedgerHandle, peer: PeerId, own: Height) -> bool {
    if ledger.validator().is_none() {
        return ask_tip(ledger.control(), peer).await > Some(own);
    }
    let place = ledger.read(|state| Ok::<_, StateError>((query::epoch(state)?, query::tip(state)?.round)));
    let Ok(known) = place.and_then(|place| ledger.authority(place)) else { return false };
    let place = known.place();
    let shown = validator_set_proof::ask(ledger.control(), peer, place).await;
    shown.is_some_and(|shown| shown.verify(known).is_ok_and(|later| later.place() > place))
}

/// Asks `peer` for the height of its last final block. The answer is not verified.
pub(crate) async fn ask_tip(control: &Control, peer: PeerId) -> Option<Height> {
    let answer = control.request(peer, lanes::SYNC, Bytes::from(encode(&SyncRequest::Tip)), TIP_TIMEOUT).await.ok()?;
    match decode(&answer, ANSWER_BYTES_MAX) {
        Ok(SyncAnswer::Tip { height, .. }) => Some(height),
        _ => None,
    }
}
