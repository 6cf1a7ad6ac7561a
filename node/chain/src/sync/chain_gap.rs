//! Detects that block sync is stuck, so that the node can use a snapshot instead.
//!
//! A member that started from a snapshot cannot serve the earlier blocks. The members of a private
//! mesh are few and are often switched off, so none of the running ones may have the blocks that a
//! returning member needs. On any network, a node's peers may have pruned them.

use std::time::Duration;

use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::request::{MEMORY_TIME, call};
use mesh30k_runtime::shared_tick;
use tokio::sync::mpsc;

use super::validator_set_proof;
use crate::handle::LedgerHandle;
use crate::observer::Feed;
use crate::peers::Peers;
use crate::wire::{BLOCKS_PER_ANSWER, GetBlocks, GetTip, Pruned};

/// Time that block sync gets to make progress. Equals two idle block intervals.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// Returns once this node has received no block for [`STUCK_AFTER`] although a peer was ahead all
/// that time. On a public network, that peer must have pruned the next block.
///
/// Never returns on an archive node, which must not skip blocks. An archive node that is not a
/// validator fetches the missing blocks from other peers and sends them to `feeder`.
pub(crate) async fn wait(ledger: &LedgerHandle, peers: &Peers, feeder: &mpsc::Sender<Feed>) {
    let is_closed = ledger.reader().genesis().kind().is_membership_closed();
    if ledger.reader().is_archive() && ledger.role().validator().is_some() {
        return std::future::pending().await;
    }

    let mut attempt = 0_usize;
    let mut sources_asked = 0_usize;
    let mut behind_at = None;
    loop {
        let height = ledger.reader().tip().height;
        shared_tick::sleep(STUCK_AFTER).await;
        let is_waiting = ledger.halt_state().reason().is_some() || ledger.disk().is_read_only();
        if is_waiting || ledger.reader().tip().height != height {
            continue;
        }
        if behind_at == Some(height) {
            return;
        }

        attempt = attempt.wrapping_add(1);
        let Some((_, peer)) = peers.to_ask(attempt) else {
            continue;
        };
        let has_gap = if is_closed {
            is_ahead(ledger, peer, height).await
        } else {
            has_pruned_next(ledger.control(), peer, height).await
                && (ledger.role().validator().is_none() || is_ahead(ledger, peer, height).await)
        };
        if has_gap && ledger.reader().is_archive() {
            fetch_history(ledger, peers, sources_asked, feeder).await;
            sources_asked = sources_asked.wrapping_add(1);
        } else if has_gap {
            behind_at = Some(height);
        }
    }
}

/// Fetches blocks from one peer until this node has caught up or makes no progress. It tries the
/// validators of its own epoch, and then its other peers, which may be archive nodes.
async fn fetch_history(
    ledger: &LedgerHandle,
    peers: &Peers,
    attempt: usize,
    feeder: &mpsc::Sender<Feed>,
) {
    let mut sources: Vec<_> = peers.validators().collect();
    let others = peers
        .connected()
        .map(|info| (peers.node_of(&info.peer).unwrap_or(NodeId(0)), info.peer));
    let others: Vec<_> = others.filter(|other| !sources.contains(other)).collect();
    sources.extend(others);
    let Some(&(node, peer)) = attempt
        .checked_rem(sources.len())
        .and_then(|at| sources.get(at))
    else {
        return;
    };

    let mut finals = ledger.reader().finals();
    loop {
        let own = finals.borrow().height;
        let request = GetBlocks::after(own, BLOCKS_PER_ANSWER);
        let Ok(Ok(blocks)) = call(ledger.control(), peer, request).await else {
            tracing::warn!(
                height = %own.next(), %peer,
                "this archive node cannot get a pruned block from a peer; add an archive node to \
                 `network.bootstrap`, or start from a snapshot with `ledger.archive=false` and \
                 then enable it again"
            );
            return;
        };

        let last = Height(own.0.saturating_add(blocks.len() as u64));
        if blocks.is_empty()
            || feeder
                .try_send(Feed::Blocks((node, peer), 0, blocks))
                .is_err()
        {
            return;
        }
        if tokio::time::timeout(STUCK_AFTER, finals.wait_for(|tip| tip.height >= last))
            .await
            .is_err()
        {
            return;
        }
    }
}

async fn has_pruned_next(control: &Control, peer: PeerId, tip: Height) -> bool {
    call(control, peer, GetBlocks::after(tip, 1)).await == Ok(Err(Pruned))
}

/// Returns whether `peer` has a later block.
///
/// A validator stops voting to look for a snapshot, so it needs proof. The block must also belong
/// to a later epoch, or the peer must have pruned the next one. Otherwise the Raft log or block
/// sync will deliver it.
async fn is_ahead(ledger: &LedgerHandle, peer: PeerId, own: Height) -> bool {
    if ledger.role().validator().is_none() {
        return credible_tip(ledger, peer).await > Some(own);
    }

    let place = ledger
        .reader()
        .read(|state| Ok::<_, StateError>((query::epoch(state)?, query::tip(state)?.round)));
    let Ok(authority) = place.and_then(|place| ledger.reader().authority(place)) else {
        return false;
    };

    let place = authority.place();
    let proof = validator_set_proof::ask(ledger.control(), peer, place).await;
    // Ignore recoveries that this node has not accepted. Any member could otherwise interrupt a
    // validator with a recovery of its own.
    let proof = proof.filter(|proof| {
        proof
            .validator_set_changes
            .iter()
            .all(|change| ledger.trust().branch().admits(change))
    });
    let Some(proof) = proof else { return false };
    let Ok(later) = proof.verify(authority) else {
        return false;
    };

    if later.place() > place {
        return true;
    }
    proof
        .certificate
        .is_some_and(|certificate| certificate.height > own)
        && has_pruned_next(ledger.control(), peer, own).await
}

/// Asks a peer of a private mesh for its last block. A guest must prove every answer, and a member
/// must prove a block that this node lacks. An answer without the required proof counts as no
/// answer.
pub(crate) async fn credible_tip(ledger: &LedgerHandle, peer: PeerId) -> Option<Height> {
    if ledger.reader().roster().node_of(&peer).is_none() {
        return proven_tip(ledger, peer).await;
    }
    let (claimed, _) = call(ledger.control(), peer, GetTip).await.ok()?;
    let own = ledger.reader().tip().height;
    check_claim(claimed, own, proven_tip(ledger, peer)).await
}

/// Returns the credible height of a member. Awaits `proven` only if the member claims to be ahead.
async fn check_claim(
    claimed: Height,
    own: Height,
    proven: impl Future<Output = Option<Height>>,
) -> Option<Height> {
    if claimed <= own {
        return Some(claimed);
    }
    // A member on a branch that this node has not accepted proves only an older block. It may still
    // have later ones.
    proven.await.filter(|height| *height > own)
}

/// Returns the last block on this node's branch for which `peer` shows a certificate.
async fn proven_tip(ledger: &LedgerHandle, peer: PeerId) -> Option<Height> {
    let authority = ledger
        .reader()
        .current_authority()
        .unwrap_or_else(|error| crate::stop_process(&error));
    let request = validator_set_proof::ask(ledger.control(), peer, authority.place());
    // Use a short timeout, because callers wait for all peers and a slow guest would delay them.
    let limit = MEMORY_TIME + ledger.control().round_trip_timeout(&peer);
    let proof = tokio::time::timeout(limit, request).await.ok()??;
    proof.proven_height(authority, &ledger.trust().branch().record().branch)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn member_must_prove_a_later_block() {
        let own = Height(10);
        let claimed = Height(u64::MAX);
        assert_eq!(check_claim(own, own, ready(None)).await, Some(own));
        assert_eq!(check_claim(claimed, own, ready(None)).await, None);
        assert_eq!(check_claim(claimed, own, ready(Some(own))).await, None);
        assert_eq!(
            check_claim(claimed, own, ready(Some(Height(11)))).await,
            Some(Height(11))
        );
    }
}
