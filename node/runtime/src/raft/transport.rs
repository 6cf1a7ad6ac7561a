//! Raft network transport. All groups of a process share two lanes on one connection per peer.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::future::BoxFuture;
use mesh30k_consensus::group::{GroupId, GroupKind, MemberId};
use mesh30k_consensus::raft::GroupSet;
use mesh30k_consensus::transport::{RaftLane, Transport, TransportError};
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, Inbound, Inbox, Lane, RequestError, Undecodable};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use super::RaftRuntime;
use super::reassembly::{CHUNK_BYTES, ChunkError, Reassembly, chunks};
use crate::access::Rule;
use crate::clock::monotonic;
use crate::lanes;
use crate::roster::SharedRoster;
use crate::supervise;

/// Maximum number of inbound Raft requests handled concurrently.
const SERVING_MAX: usize = 256;
/// The tag of a frame that holds one chunk of a snapshot.
const CHUNK_TAG: u8 = 3;

/// Sends Raft requests to other group members.
pub struct RaftTransport {
    control: Control,
    roster: SharedRoster,
}

impl RaftTransport {
    /// Creates a transport that resolves member ids through the roster.
    pub const fn new(control: Control, roster: SharedRoster) -> Self {
        Self { control, roster }
    }
}

const fn lane_of(lane: RaftLane) -> Lane {
    match lane {
        RaftLane::Vote => lanes::RAFT,
        RaftLane::Append | RaftLane::Snapshot => lanes::RAFT_APPEND,
    }
}

const fn tag_of(lane: RaftLane) -> u8 {
    match lane {
        RaftLane::Vote => 0,
        RaftLane::Append => 1,
        RaftLane::Snapshot => 2,
    }
}

const fn lane_of_tag(tag: u8) -> Option<RaftLane> {
    match tag {
        0 => Some(RaftLane::Vote),
        1 => Some(RaftLane::Append),
        2 | CHUNK_TAG => Some(RaftLane::Snapshot),
        _ => None,
    }
}

/// Returns the frames of a request: `tag | group | bytes`. Only a large snapshot has several.
fn frames(
    group: GroupId,
    lane: RaftLane,
    request: &[u8],
) -> Box<dyn Iterator<Item = Bytes> + Send + '_> {
    let frame = move |tag: u8, bytes: &[u8]| {
        let mut body = BytesMut::with_capacity(bytes.len() + GroupId::KEY_BYTES + 1);
        body.put_u8(tag);
        body.put_slice(&group.key());
        body.put_slice(bytes);
        body.freeze()
    };

    if lane == RaftLane::Snapshot && request.len() > CHUNK_BYTES {
        return Box::new(chunks(request).map(move |chunk| frame(CHUNK_TAG, &chunk)));
    }
    Box::new(std::iter::once(frame(tag_of(lane), request)))
}

impl Transport for RaftTransport {
    fn call(
        &self,
        target: MemberId,
        group: GroupId,
        lane: RaftLane,
        request: Bytes,
        ttl: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let peer = self.roster.load().peer_of(NodeId(target));
        let control = self.control.clone();
        Box::pin(async move {
            let peer = peer.ok_or_else(|| {
                TransportError::Unreachable(format!("node {target} is not on the ledger"))
            })?;

            let mut response = Bytes::new();
            for frame in frames(group, lane, &request) {
                response = control
                    .request(peer, lane_of(lane), frame, ttl)
                    .await
                    .map_err(|error| match error {
                        RequestError::Timeout { .. } => TransportError::Timeout { ttl },
                        RequestError::Refused { reason } => TransportError::Refused(reason),
                        other => TransportError::Unreachable(other.to_string()),
                    })?;
            }
            Ok(response)
        })
    }
}

/// Serves inbound Raft requests, rate-limited by `rule`, until the network shuts down.
pub async fn serve(
    mut inbox: Inbox,
    rule: Rule,
    groups: GroupSet<RaftRuntime>,
    roster: SharedRoster,
) {
    let serving = Arc::new(Semaphore::new(SERVING_MAX));
    let snapshots = Arc::new(Mutex::new(Reassembly::default()));
    while let Some(inbound) = inbox.recv().await {
        locked(&snapshots).expire(monotonic());
        // Apply the per-peer limit first. Otherwise one sector voter could exhaust the shared
        // concurrency limit and starve the validators' Raft group.
        let Ok(pass) = inbound.admit(&rule.quota) else {
            continue;
        };
        let Ok(permit) = Arc::clone(&serving).acquire_owned().await else {
            return;
        };

        let groups = groups.clone();
        let roster = roster.clone();
        let snapshots = Arc::clone(&snapshots);
        supervise::spawn("raft-answer", async move {
            answer(inbound, &groups, &roster, &snapshots).await;
            drop((permit, pass));
        });
    }
}

/// Parses the head of a frame. Returns its lane, whether it holds a chunk, its group and the length
/// of the head.
fn parse_head(frame: &[u8]) -> Result<(RaftLane, bool, GroupId, usize), Undecodable> {
    let (tag, rest) = frame.split_first().ok_or(Undecodable::Malformed)?;
    let lane = lane_of_tag(*tag).ok_or(Undecodable::Unknown)?;
    let key = rest
        .get(..GroupId::KEY_BYTES)
        .ok_or(Undecodable::Malformed)?;
    // A later version may have more kinds of groups.
    let group = GroupId::from_key(key).ok_or(Undecodable::Unknown)?;
    Ok((lane, *tag == CHUNK_TAG, group, 1 + GroupId::KEY_BYTES))
}

async fn answer(
    mut inbound: Inbound,
    groups: &GroupSet<RaftRuntime>,
    roster: &SharedRoster,
    snapshots: &Mutex<Reassembly>,
) {
    let Some((lane, is_chunk, group, head_bytes)) = inbound.decode(parse_head) else {
        return;
    };
    let request = &inbound.body[head_bytes..];
    let from = roster.load().node_of(&inbound.peer);
    let Some(reply) = inbound.reply else { return };
    let Some(from) = from else {
        reply.refuse("the sending node is not on the ledger: register it first");
        return;
    };

    if !is_chunk {
        reply.send(groups.handle(from.0, group, lane, request).await);
        return;
    }

    // Check the sender before buffering. The group checks it only once the snapshot is complete.
    let added = if groups.get(group).is_some() && is_voter(roster, from, group) {
        locked(snapshots).add((from, group), request, monotonic())
    } else {
        Err(ChunkError::NotVoter)
    };
    match added {
        Ok(Some(whole)) => reply.send(groups.handle(from.0, group, lane, &whole).await),
        Ok(None) => reply.send(Bytes::new()),
        Err(error) => reply.refuse(&error.to_string()),
    }
}

fn is_voter(roster: &SharedRoster, node: NodeId, group: GroupId) -> bool {
    match group.kind {
        GroupKind::Global => roster.validators().contains(&node),
        GroupKind::Sector => roster
            .load()
            .sectors_voted_in_by(node)
            .any(|sector| sector.0 == group.sector),
    }
}

fn locked(snapshots: &Mutex<Reassembly>) -> MutexGuard<'_, Reassembly> {
    snapshots.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_request_of_each_kind_fits_its_lane() {
        for lane in [RaftLane::Vote, RaftLane::Append, RaftLane::Snapshot] {
            let request = vec![0; lane.max_request_bytes()];
            for frame in frames(GroupId::sector(0, 0, 0), lane, &request) {
                assert!(frame.len() <= lane_of(lane).max_request_bytes(), "{lane:?}");
                assert_eq!(lane_of_tag(frame[0]), Some(lane));
            }
        }
    }
}
