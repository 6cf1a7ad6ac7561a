//! Detects that this node was removed from the mesh, or that another member has recovered the mesh without it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::join_all;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::Control;
use mesh30k_runtime::{clock, shared_tick};
use tokio_util::sync::CancellationToken;

use super::server::was_removed;
use super::wire::{Request, Response};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The members are asked when no block has arrived for this long. An idle ledger makes a block every 5 s.
const SILENCE_MS: u64 = 6_000;
/// The members are also asked at this interval, because both sides of a fork make blocks.
const ASK_EVERY_MS: u64 = 60_000;

/// What this node knows about its own removal. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct RemovalWatch {
    /// Cancelled once this node has been removed, or has abandoned its ledger.
    pub removed: CancellationToken,
    forked: Arc<ArcSwap<BTreeSet<NodeId>>>,
}

impl RemovalWatch {
    /// Returns whether the member `node` follows a recovery that has removed this node. The node keeps running in that
    /// case, because only its owner knows whether the recovery was a mistake.
    #[must_use]
    pub fn has_forked(&self, node: NodeId) -> bool {
        self.forked.load().contains(&node)
    }

    /// Returns once this node's own ledger or another member says that this node was removed.
    pub(super) async fn run(&self, ledger: &LedgerHandle, control: &Control) {
        let mut finals = ledger.finals();
        let mut heard_at = clock::monotonic();
        let mut asked_at = None;
        let unreadable = |error: &StateError| tracing::warn!(rate_limited = true, %error, "cannot check whether this node was removed");
        while was_removed(ledger, &control.local_peer_id()).inspect_err(unreadable) != Ok(true) {
            shared_tick::sleep(POLL_INTERVAL).await;
            if ledger.branch().is_ledger_abandoned() {
                break;
            }
            let now = clock::monotonic();
            if finals.borrow_and_update().has_changed() {
                heard_at = now;
            }
            if now.since_ms(heard_at) >= SILENCE_MS || asked_at.is_none_or(|at| now.since_ms(at) >= ASK_EVERY_MS) {
                heard_at = now;
                asked_at = Some(now);
                if self.ask_members(ledger, control).await {
                    break;
                }
            }
        }
        self.removed.cancel();
    }

    /// Records the members that have forked, and returns whether a member on this node's chain has seen its removal.
    async fn ask_members(&self, ledger: &LedgerHandle, control: &Control) -> bool {
        let (Ok(tip), roster) = (ledger.read(query::tip), ledger.roster()) else { return false };
        let others = roster.nodes.values().filter(|node| node.peer != control.local_peer_id());
        let answers = join_all(others.map(|node| async move {
            match Request::Check.send(control, node.peer, CHECK_TIMEOUT).await {
                Ok(Response::Removed { round }) => Some((node.record.id, round)),
                _ => None,
            }
        }));
        let (same_chain, forked): (Vec<_>, Vec<_>) =
            answers.await.into_iter().flatten().partition(|(_, round)| *round == tip.round);
        self.forked.store(Arc::new(forked.into_iter().map(|(node, _)| node).collect()));
        !same_chain.is_empty()
    }
}
