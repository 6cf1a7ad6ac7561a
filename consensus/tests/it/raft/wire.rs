//! A zero-latency transport that works on any runtime.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use mesh30k_consensus::group::{GroupId, MemberId};
use mesh30k_consensus::raft::GroupSet;
use mesh30k_consensus::transport::{RaftLane, Transport, TransportError};
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

/// The members' group sets in id order, starting at id 1. The sets and their transports form a
/// reference cycle, so a test that restarts members must clear this list.
pub type Sets<RT> = Arc<Mutex<Vec<GroupSet<RT>>>>;

/// Delivers requests directly to the target's group set. It saves the last request, so that a test
/// can modify and replay it.
pub struct Wire<RT: AsyncRuntime> {
    pub sets: Sets<RT>,
    pub me: MemberId,
    pub last: Arc<Mutex<Option<Bytes>>>,
}

impl<RT: AsyncRuntime> Transport for Wire<RT> {
    fn call(
        &self,
        target: MemberId,
        group: GroupId,
        lane: RaftLane,
        request: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let set = self.sets.lock().get(target as usize - 1).cloned();
        let me = self.me;
        *self.last.lock() = Some(request.clone());
        Box::pin(async move {
            let set = set.ok_or_else(|| TransportError::Unreachable("down".into()))?;
            Ok(set.handle(me, group, lane, &request).await)
        })
    }
}
