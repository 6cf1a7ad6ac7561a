//! Asks the other members whether this node still belongs to the mesh, and whether they can vote.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::join_all;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Hash, NodeId, Round};
use mesh30k_p2p::Control;
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick};
use tokio_util::sync::CancellationToken;

use super::server::{can_vote, was_removed};
use super::wire::{Check, Membership};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The members are asked when no block has arrived for this long. An idle ledger makes a block
/// every 5 s.
const SILENCE_MS: u64 = 6_000;

/// What this node knows about its own removal. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct RemovalWatch {
    /// Cancelled once this node has been removed. The node also cancels it when it abandons its
    /// ledger.
    pub removed: CancellationToken,
    standings: Arc<ArcSwap<BTreeMap<NodeId, Standing>>>,
}

/// What a member's answer to a check means for this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    CanVote,
    CannotVote,
    /// The member does not regard this node as a member, but it is not trusted to stop this node.
    Disputes,
    /// This node was removed.
    ConfirmsRemoval,
}

impl Standing {
    /// Interprets an answer. `is_trusted` says whether the member may remove this node.
    fn of(
        answer: &Membership,
        is_trusted: bool,
        own_round: Round,
        own_branch: Hash,
    ) -> Option<Self> {
        match answer {
            Membership::Member {
                can_vote: true,
                branch,
                ..
            } if *branch == own_branch => Some(Self::CanVote),
            Membership::Member { .. } => Some(Self::CannotVote),
            Membership::Removed { round } if is_trusted && *round >= own_round => {
                Some(Self::ConfirmsRemoval)
            }
            Membership::Removed { .. } => Some(Self::Disputes),
            // On the same branch, the member has only not seen the admission yet.
            Membership::Unknown { branch } => (*branch != own_branch).then_some(Self::Disputes),
        }
    }
}

impl RemovalWatch {
    /// Returns whether the member `node` says that this node is not a member. The node keeps
    /// running in that case, because any member could say so.
    pub fn has_forked(&self, node: NodeId) -> bool {
        self.standings.load().get(&node) == Some(&Standing::Disputes)
    }

    /// Returns the members that could not vote at the last check, for example because of a full
    /// disk. This node is included if it cannot vote now.
    pub fn non_voting(&self, ledger: &LedgerHandle, control: &Control) -> BTreeSet<NodeId> {
        let standings = self.standings.load_full();
        let others = standings
            .iter()
            .filter(|(_, standing)| **standing != Standing::CanVote)
            .map(|(node, _)| *node);
        let me = ledger.reader().roster().node_of(&control.local_peer_id());
        let mut nodes: BTreeSet<NodeId> = others.collect();
        if let Some(me) = me
            && !can_vote(ledger)
        {
            nodes.insert(me);
        }
        nodes
    }

    /// Returns once this node's own ledger or an operator says that this node was removed.
    pub(super) async fn run(&self, ledger: &LedgerHandle, control: &Control) {
        let mut finals = ledger.reader().finals();
        let mut heard_at = clock::monotonic();
        let mut asked_at = None;
        let unreadable = |error: &StateError| tracing::warn!(rate_limited = true, %error, "cannot check whether this node was removed");
        while was_removed(ledger, &control.local_peer_id()).inspect_err(unreadable) != Ok(true) {
            shared_tick::sleep(POLL_INTERVAL).await;
            let now = clock::monotonic();
            if finals.borrow_and_update().has_changed() {
                heard_at = now;
            }

            let is_settled = self
                .standings
                .load()
                .values()
                .all(|standing| *standing == Standing::CanVote);
            let interval_ms = if is_settled {
                // Keep asking at a low rate. Arriving blocks do not prove membership, because both
                // sides of a fork make blocks.
                ledger.survey_interval_ms()
            } else {
                SILENCE_MS
            };

            if now.since_ms(heard_at) >= SILENCE_MS
                || asked_at.is_none_or(|at| now.since_ms(at) >= interval_ms)
            {
                heard_at = now;
                asked_at = Some(now);
                if self
                    .ask_members(ledger, control)
                    .await
                    .inspect_err(unreadable)
                    == Ok(true)
                {
                    break;
                }
            }
        }

        self.removed.cancel();
    }

    /// Records the members' answers, and returns whether one of them confirms this node's removal.
    async fn ask_members(
        &self,
        ledger: &LedgerHandle,
        control: &Control,
    ) -> Result<bool, StateError> {
        let roster = ledger.reader().roster();
        let others = roster
            .nodes
            .values()
            .filter(|node| node.peer != control.local_peer_id());
        let answers = join_all(others.map(|node| async move {
            (
                node.record.id,
                node.peer,
                call(control, node.peer, Check).await,
            )
        }));
        let answers = answers.await;

        let me = roster.node_of(&control.local_peer_id());
        let own_record = ledger
            .reader()
            .read(query::members)?
            .into_iter()
            .find(|member| Some(member.node) == me);
        // No operator takes part in the eviction of a temporary member, or in the last step of a
        // validator's removal.
        let expects_removal =
            own_record.is_some_and(|member| member.is_temporary || member.is_leaving);

        let round = ledger.reader().read(query::tip)?.round;
        let mut standings = BTreeMap::new();
        for (node, peer, answer) in answers {
            let answer = match answer {
                Ok(answer) => answer,
                Err(error) => {
                    tracing::debug!(%node, %error, "member did not answer the membership check");
                    continue;
                }
            };
            let is_trusted = expects_removal || mesh30k_chain::is_known_operator(ledger, peer)?;
            standings.extend(
                Standing::of(&answer, is_trusted, round, ledger.trust().branch().id())
                    .map(|standing| (node, standing)),
            );
        }

        let is_removed = standings
            .values()
            .any(|standing| *standing == Standing::ConfirmsRemoval);
        self.standings.store(Arc::new(standings));
        Ok(is_removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_member_cannot_stop_a_node_by_claiming_its_removal() {
        let removed = |round, is_trusted| {
            Standing::of(
                &Membership::Removed {
                    round: Round(round),
                },
                is_trusted,
                Round(1),
                Hash::ZERO,
            )
        };
        assert_eq!(
            [removed(1, false), removed(0, true)],
            [Some(Standing::Disputes); 2]
        );
        assert_eq!(
            [removed(1, true), removed(2, true)],
            [Some(Standing::ConfirmsRemoval); 2]
        );
    }
}
