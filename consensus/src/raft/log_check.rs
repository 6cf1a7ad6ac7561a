//! Validation of a leader's entries, commit index, snapshots and memberships against the local log.
//! openraft assumes that they are consistent, and panics or corrupts its state if they are not.

use std::collections::BTreeSet;

use openraft::RaftState;
use openraft::type_config::AsyncRuntime;

use crate::app::LogPosition;
use crate::group::MemberId;
use crate::raft::format::{AppendRequest, Membership, Vote};
use crate::raft::proof::Electorate;
use crate::raft::rpc_error::RpcError;
use crate::raft::type_config::{RaftConfig, position};

/// Maximum number of learners in a membership. A new voter that never catches up stays a learner.
pub(crate) const LEARNERS_MAX: usize = 64;

/// A consistent copy of this member's Raft state.
pub(crate) struct Local {
    pub(crate) vote: Vote,
    pub(crate) committed: Option<LogPosition>,
    last: Option<LogPosition>,
    id_at: Box<dyn Fn(u64) -> Option<LogPosition> + Send + Sync>,
    /// The voter sets in effect: one, or two during a membership change.
    voter_sets: Vec<BTreeSet<MemberId>>,
}

/// The reason why a membership is refused.
pub(crate) struct MembershipRefused {
    pub(crate) reason: RpcError,
    /// `false` if a lagging ledger on either side could explain the membership.
    pub(crate) is_offence: bool,
}

impl Local {
    pub(crate) fn of<RT: AsyncRuntime>(state: &RaftState<RaftConfig<RT>>) -> Self {
        let ids = state.log_ids.clone();
        Self {
            vote: (*state.vote_ref()).into(),
            committed: state.local_committed().copied().map(position),
            last: ids.last().copied().map(position),
            id_at: Box::new(move |index| ids.get(index).map(position)),
            voter_sets: state
                .membership_state
                .effective()
                .get_joint_config()
                .clone(),
        }
    }

    /// Returns whether the log has an entry with this id.
    pub(crate) fn has(&self, id: &LogPosition) -> bool {
        (self.id_at)(id.index) == Some(*id)
    }

    /// Rewrites a well-formed append so that it can neither change committed entries nor commit
    /// beyond the log.
    ///
    /// A conflict with committed entries is not an offence. A Byzantine leader can commit different
    /// entries on different members, and an honest successor inherits one of these logs. The part
    /// of the append that covers committed entries is dropped instead of refused, so that this
    /// member keeps counting towards the quorum.
    pub(crate) fn fit(&self, append: &mut AppendRequest) -> Result<(), RpcError> {
        self.raise_inherited_terms(append);

        // Drop the part that covers committed entries.
        if let Some(committed) = self.committed
            && append
                .prev_log_id
                .is_none_or(|prev| prev.index <= committed.index)
        {
            append.prev_log_id = (end_index(append) >= Some(committed.index)).then_some(committed);
            append
                .entries
                .retain(|entry| entry.log_id.index > committed.index);
            if append
                .entries
                .first()
                .is_some_and(|first| first.log_id < committed)
            {
                return Err(RpcError::StaleEntries { committed });
            }
        }

        // If the last entry is from this leader, the whole log is a prefix of the leader's log.
        let own_end = self
            .last
            .filter(|last| last.term == append.vote.term)
            .map(|last| last.index);
        let conflict = log_ids(append)
            .find(|id| Some(id.index) <= own_end && Some(*id) != self.committed && !self.has(id));
        if let Some(id) = conflict {
            return Err(RpcError::TruncatesOwnEntries { id });
        }

        // Limit the commit index to the entries that are known to match the leader's log.
        let is_consecutive = append
            .prev_log_id
            .is_none_or(|prev| Some(prev) == self.committed || self.has(&prev));
        let commit = if is_consecutive {
            append
                .leader_commit
                .map(|id| id.index)
                .min(end_index(append).max(own_end))
        } else {
            None
        };
        let commit = commit.and_then(|index| {
            log_ids(append)
                .find(|id| id.index == index)
                .or_else(|| (self.id_at)(index))
        });
        append.leader_commit = commit;
        Ok(())
    }

    /// Raises the term of each entry after the local commit index to at least that of the last
    /// committed entry, because terms must not decrease along the log.
    ///
    /// Only a leader that has inherited the other side of a split order has such entries. If this
    /// member refused them, that leader might never commit again.
    fn raise_inherited_terms(&self, append: &mut AppendRequest) {
        let term = append.vote.term;
        let Some(committed) = self.committed.filter(|committed| committed.term < term) else {
            return;
        };
        let ids = append
            .prev_log_id
            .iter_mut()
            .chain(append.entries.iter_mut().map(|entry| &mut entry.log_id));
        for id in ids.filter(|id| id.index > committed.index) {
            id.term = id.term.max(committed.term);
        }
    }

    /// Checks a membership against the voters that the ledger has named.
    ///
    /// The ledger keeps no history of voters, but a new member must replay old memberships. The
    /// rule is therefore that each voter set has the size of the named set, and keeps every named
    /// voter that the group already has. Unless a replacement is in progress, only the named set
    /// passes.
    pub(crate) fn check_membership(
        &self,
        membership: &Membership,
        electorate: &Electorate,
    ) -> Result<(), MembershipRefused> {
        let named: BTreeSet<MemberId> = electorate.voters().into_keys().collect();
        let sets = &membership.voter_sets;
        let voters = membership.voters();
        let (sets_max, learners_max) = if electorate.is_fixed {
            (1, 0)
        } else {
            (2, LEARNERS_MAX)
        };
        let is_well_formed = (1..=sets_max).contains(&sets.len())
            && sets.iter().all(|set| set.len() == named.len())
            && voters.is_subset(&membership.members)
            && membership.learners().len() <= learners_max;

        let is_seated = |voter: &&MemberId| {
            let own = &self.voter_sets;
            electorate.is_fixed || (!own.is_empty() && own.iter().all(|set| set.contains(*voter)))
        };
        if is_well_formed
            && named
                .iter()
                .filter(is_seated)
                .all(|voter| sets.iter().all(|set| set.contains(voter)))
        {
            return Ok(());
        }

        let voters: Vec<MemberId> = voters.into_iter().take(2 * named.len()).collect();
        let reason = RpcError::WrongVoters { voters, named };
        Err(MembershipRefused {
            reason,
            is_offence: electorate.is_fixed || !is_well_formed,
        })
    }
}

/// Returns the id before an append's entries, followed by the ids of the entries.
fn log_ids(append: &AppendRequest) -> impl Iterator<Item = LogPosition> {
    let entries = append.entries.iter().map(|entry| entry.log_id);
    append.prev_log_id.into_iter().chain(entries)
}

/// Returns the index at which the log ends after an append.
fn end_index(append: &AppendRequest) -> Option<u64> {
    log_ids(append).last().map(|id| id.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::format::{Entry, Payload};

    fn id(term: u64, index: u64) -> LogPosition {
        LogPosition { term, index }
    }

    /// The leader of term 5 committed entry 10 only here. The next leader still has the entries of
    /// term 4.
    #[test]
    fn member_follows_leader_from_other_side_of_split() {
        let committed = id(5, 10);
        let local = Local {
            vote: Vote::new_committed(5, 1),
            committed: Some(committed),
            last: Some(committed),
            id_at: Box::new(move |index| (index == committed.index).then_some(committed)),
            voter_sets: Vec::new(),
        };
        let blank = |log_id| Entry {
            log_id,
            payload: Payload::Blank,
        };
        let mut append = AppendRequest {
            vote: Vote::new_committed(6, 2),
            prev_log_id: Some(id(4, 9)),
            entries: [id(4, 10), id(4, 11), id(6, 12)].map(blank).into(),
            leader_commit: Some(id(6, 12)),
        };
        assert!(local.fit(&mut append).is_ok());
        let ids: Vec<LogPosition> = append.entries.iter().map(|entry| entry.log_id).collect();
        assert_eq!(append.prev_log_id, Some(committed));
        assert_eq!(ids, [id(5, 11), id(6, 12)]);
    }
}
