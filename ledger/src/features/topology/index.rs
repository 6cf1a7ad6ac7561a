//! Secondary indexes from account id and peer id to node id, and the index of volunteers.

use crate::state::keyspace::key;
use crate::types::{AccountId, NodeId};

pub(crate) const NODE_OF_ACCOUNT: &[u8] = b"to";
pub(crate) const NODE_OF_TRANSPORT: &[u8] = b"tx";
/// The transport keys of the members that were removed from a private mesh.
pub(crate) const REMOVED_TRANSPORT: &[u8] = b"tR";
/// The last node record of each temporary member that has left.
pub(crate) const DEPARTED: &[u8] = b"tT";
/// Each node's declared [`Hardware`](crate::types::Hardware).
pub(crate) const HARDWARE: &[u8] = b"th";
/// Each node's attested grid [`Zone`](crate::types::Zone).
pub(crate) const ZONE: &[u8] = b"tz";
/// The volunteers that can take another seat, ordered by their number of seats. Empty in a private
/// mesh.
pub(crate) const VOLUNTEERS: &[u8] = b"tV";
/// Each demoted node, with the day on which its demotion ends, in days since 1970.
pub(crate) const DEMOTIONS: &[u8] = b"tD";

/// Each `(is_proven, is_demoted)` group in the index of volunteers.
pub(super) const VOLUNTEER_GROUPS: [(bool, bool); 4] =
    [(true, false), (true, true), (false, false), (false, true)];

/// Returns the key prefix of one group of volunteers. Each group has its own prefix, so that it
/// cannot hide another.
pub(super) fn volunteers(is_proven: bool, is_demoted: bool) -> Vec<u8> {
    key(
        VOLUNTEERS,
        &[&[u8::from(is_proven) | (u8::from(is_demoted) << 1)]],
    )
}

pub(super) fn demotion(node: NodeId) -> Vec<u8> {
    key(DEMOTIONS, &[&node.0.to_be_bytes()])
}

pub(crate) fn node_of_account(id: &AccountId) -> Vec<u8> {
    key(NODE_OF_ACCOUNT, &[&id.0])
}

pub(crate) fn node_of_transport(transport: &[u8]) -> Vec<u8> {
    key(NODE_OF_TRANSPORT, &[transport])
}

pub(crate) fn removed_transport(transport: &[u8]) -> Vec<u8> {
    key(REMOVED_TRANSPORT, &[transport])
}

pub(crate) fn departed(node: NodeId) -> Vec<u8> {
    key(DEPARTED, &[&node.0.to_be_bytes()])
}

pub(crate) fn hardware(node: NodeId) -> Vec<u8> {
    key(HARDWARE, &[&node.0.to_be_bytes()])
}

pub(crate) fn zone(node: NodeId) -> Vec<u8> {
    key(ZONE, &[&node.0.to_be_bytes()])
}
