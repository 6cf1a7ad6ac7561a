//! Leadership state and change notifications.

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::AsyncRuntime;
use openraft::type_config::alias::WatchReceiverOf;

use crate::group::MemberId;
use crate::raft::type_config::RaftConfig;

/// One member's view of a group's leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    /// Whether this member is the leader.
    pub is_leader: bool,
}

impl Leadership {
    pub(crate) fn of<RT: AsyncRuntime>(metrics: &RaftServerMetrics<RaftConfig<RT>>) -> Self {
        let is_leader = metrics.state.is_leader();
        Self {
            term: metrics.vote.leader_id().term,
            leader: metrics.current_leader,
            is_leader,
        }
    }
}

/// A subscription to leadership changes.
pub struct LeadershipWatch<RT: AsyncRuntime> {
    receiver: WatchReceiverOf<RaftConfig<RT>, RaftServerMetrics<RaftConfig<RT>>>,
    last: Option<Leadership>,
}

impl<RT: AsyncRuntime> LeadershipWatch<RT> {
    pub(crate) const fn new(
        receiver: WatchReceiverOf<RaftConfig<RT>, RaftServerMetrics<RaftConfig<RT>>>,
    ) -> Self {
        Self {
            receiver,
            last: None,
        }
    }

    /// Waits for the next change of term or leader and returns the new state. The first call
    /// returns the current state immediately. Returns `None` once the group has stopped.
    pub async fn changed(&mut self) -> Option<Leadership> {
        loop {
            // Do not hold the guard across an await, because it blocks openraft's writes.
            let current = Leadership::of(&self.receiver.borrow_and_update());
            if self.last != Some(current) {
                self.last = Some(current);
                return Some(current);
            }
            self.receiver.changed().await.ok()?;
        }
    }
}
