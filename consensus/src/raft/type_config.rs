//! The openraft type configuration.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

use openraft::impls::{BoxedErrorSource, EmptyNode, InlineBatch, ProgressResponder};
use openraft::type_config::AsyncRuntime;
use openraft::vote::RaftLeaderId;
use openraft::{ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig};

use crate::app::LogPosition;
use crate::group::MemberId;
use crate::raft::Opaque;

/// The openraft type configuration for runtime `RT`, which is tokio or a simulated runtime.
///
/// It uses the standard Raft leader id: a term has at most one leader, and (term, index) identifies
/// an entry.
pub struct RaftConfig<RT>(PhantomData<fn() -> RT>);

type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, MemberId>;
pub(crate) type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
pub(crate) type LogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Membership = openraft::Membership<MemberId, EmptyNode>;
type Payload = EntryPayload<Opaque, Membership>;
pub(crate) type Entry = openraft::Entry<CommittedLeaderId, Payload>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;
pub(crate) type Snapshot = openraft::Snapshot<CommittedLeaderId, Membership, bytes::Bytes>;

impl<RT: AsyncRuntime> RaftTypeConfig for RaftConfig<RT> {
    type D = Opaque;
    type R = Opaque;
    type NodeId = MemberId;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<MemberId, EmptyNode>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = RT;
    type Responder<T>
        = ProgressResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Converts an openraft log id to a position.
pub(crate) fn position(id: LogId) -> LogPosition {
    LogPosition {
        term: id.leader_id.term,
        index: id.index,
    }
}

/// Converts a position to an openraft log id.
pub(crate) fn log_id(position: LogPosition) -> LogId {
    LogId::new(
        CommittedLeaderId {
            term: position.term,
        },
        position.index,
    )
}

// Implemented by hand because deriving would add unnecessary bounds on `RT`.
impl<RT> fmt::Debug for RaftConfig<RT> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RaftConfig")
    }
}

impl<RT> Clone for RaftConfig<RT> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<RT> Copy for RaftConfig<RT> {}

impl<RT> Default for RaftConfig<RT> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<RT> PartialEq for RaftConfig<RT> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<RT> Eq for RaftConfig<RT> {}

impl<RT> PartialOrd for RaftConfig<RT> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<RT> Ord for RaftConfig<RT> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}
