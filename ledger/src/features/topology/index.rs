//! Secondary indexes from account id, peer id and name to node id, and the index of volunteers.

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
/// Each node's [`NodeProfile`](super::profile::NodeProfile), if it has published one.
pub(crate) const PROFILES: &[u8] = b"tP";
/// The nodes that have published a name, ordered by that name with ASCII letters in lower case.
pub(crate) const NODE_OF_NAME: &[u8] = b"tN";
/// The block time at which each node registered. It is stored from protocol version 3.
pub(crate) const JOIN_TIMES: &[u8] = b"tJ";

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

pub(crate) fn profile(node: NodeId) -> Vec<u8> {
    key(PROFILES, &[&node.0.to_be_bytes()])
}

/// Returns the key prefix of the nodes whose names begin with `start`.
pub(crate) fn names_from(start: &str) -> Vec<u8> {
    // Unicode's case rules change between versions of Rust, so they cannot be consensus rules.
    key(NODE_OF_NAME, &[start.to_ascii_lowercase().as_bytes()])
}

/// A name contains no zero byte, so a name sorts before the longer names that begin with it.
pub(super) fn node_of_name(name: &str, node: NodeId) -> Vec<u8> {
    key(&names_from(name), &[&[0], &node.0.to_be_bytes()])
}

pub(crate) fn join_time(node: NodeId) -> Vec<u8> {
    key(JOIN_TIMES, &[&node.0.to_be_bytes()])
}
