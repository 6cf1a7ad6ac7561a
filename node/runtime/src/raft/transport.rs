//! Raft network transport. All groups of a process share two lanes on one connection per peer.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::future::BoxFuture;
use mesh30k_consensus::group::{GroupId, MemberId};
use mesh30k_consensus::raft::GroupSet;
use mesh30k_consensus::transport::{RaftLane, Transport, TransportError};
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, Inbound, Inbox, Lane, RequestError};
use tokio::sync::Semaphore;

use super::RaftRuntime;
use crate::access::Rule;
use crate::lanes;
use crate::roster::SharedRoster;
use crate::supervise;

/// Maximum number of inbound Raft requests handled concurrently.
const SERVING_MAX: usize = 256;

/// Sends Raft requests to other group members.
pub struct RaftTransport {
    control: Control,
    roster: SharedRoster,
}

impl RaftTransport {
    /// Creates a transport that resolves member ids through the roster.
    #[must_use]
    pub const fn new(control: Control, roster: SharedRoster) -> Self {
        Self { control, roster }
    }
}

const fn lane_of(lane: RaftLane) -> Lane {
    match lane {
        RaftLane::Vote | RaftLane::Snapshot => lanes::RAFT,
        RaftLane::Append => lanes::RAFT_APPEND,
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
        2 => Some(RaftLane::Snapshot),
        _ => None,
    }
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
            let peer =
                peer.ok_or_else(|| TransportError::Unreachable(format!("node {target} is not on the ledger")))?;
            let mut body = BytesMut::with_capacity(request.len() + GroupId::KEY_BYTES + 1);
            body.put_u8(tag_of(lane));
            body.put_slice(&group.key());
            body.put_slice(&request);
            control.request(peer, lane_of(lane), body.freeze(), ttl).await.map_err(|error| match error {
                RequestError::Timeout { .. } => TransportError::Timeout { ttl },
                RequestError::Refused { reason } => TransportError::Refused(reason),
                other => TransportError::Unreachable(other.to_string()),
            })
        })
    }
}

/// Serves inbound Raft requests, rate-limited by `rule`, until the network shuts down.
pub async fn serve(mut inbox: Inbox, rule: Rule, groups: GroupSet<RaftRuntime>, roster: SharedRoster) {
    let serving = Arc::new(Semaphore::new(SERVING_MAX));
    while let Some(inbound) = inbox.recv().await {
        // Apply the per-peer limit first. Otherwise one sector voter could exhaust the shared concurrency limit and
        // starve the validators' Raft group.
        let Ok(pass) = inbound.admit(&rule.quota) else { continue };
        let Ok(permit) = Arc::clone(&serving).acquire_owned().await else { return };
        let groups = groups.clone();
        let from = roster.load().node_of(&inbound.peer);
        supervise::spawn("raft-answer", async move {
            answer(inbound, &groups, from).await;
            drop((permit, pass));
        });
    }
}

async fn answer(inbound: Inbound, groups: &GroupSet<RaftRuntime>, from: Option<NodeId>) {
    let Some(reply) = inbound.reply else { return };
    let Some(from) = from else {
        reply.refuse("the sending node is not on the ledger: register it first");
        return;
    };
    let parsed = inbound.body.split_first().and_then(|(tag, rest)| {
        let (key, request) = rest.split_at_checked(GroupId::KEY_BYTES)?;
        Some((lane_of_tag(*tag)?, GroupId::from_key(key)?, request))
    });
    let Some((lane, group, request)) = parsed else {
        reply.refuse("malformed Raft request");
        return;
    };
    reply.send(groups.handle(from.0, group, lane, request).await);
}
