//! What all tasks of a requester share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_blobs::Ticket;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{AccountId, NodeId};
use mesh30k_runtime::lanes;
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::recent_failures::RecentFailures;
use mesh30k_tasks_core::spec::AgentQuery;
use mesh30k_types::failure::Failure;

use super::error::TaskError;
use super::memory::Memory;
use super::own_work::OwnWork;
use super::submission::find_agents;
use crate::executor::Executor;
use crate::services::{Services, blocking};
use crate::verifier::Verifier;
use crate::wire::{MESSAGE_BYTES_MAX, TaskAnswer, TaskCall};

/// The services and the memory that all tasks share.
pub(crate) struct Context {
    pub(crate) services: Arc<Services>,
    pub(crate) executor: Arc<Executor>,
    pub(super) verifier: Arc<Verifier>,
    pub(super) memory: Memory,
    pub(super) recent_failures: Mutex<RecentFailures>,
    pub(crate) own_work: Arc<OwnWork>,
}

/// The reason why a call to another node has no useful answer.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("not reachable: {0}")]
    Unreachable(String),
    #[error(transparent)]
    Refused(#[from] Failure),
}

impl Context {
    pub(crate) fn recent_failures(&self) -> MutexGuard<'_, RecentFailures> {
        self.recent_failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request on the task lane.
    pub(super) async fn call(&self, node: NodeId, call: &TaskCall, timeout: Duration) -> Result<TaskAnswer, CallError> {
        let peer = self.services.ledger.roster().peer_of(node);
        let peer = peer.ok_or_else(|| CallError::Unreachable("the node is not registered".to_owned()))?;
        let bytes = self.services.control.request(peer, lanes::TASK, Bytes::from(encode(call)), timeout).await;
        let bytes = bytes.map_err(|error| CallError::Unreachable(error.to_string()))?;
        match decode(&bytes, MESSAGE_BYTES_MAX) {
            Ok(TaskAnswer::Refused(failure)) => {
                let is_frozen = matches!(call, TaskCall::Run(run) if self.executor.is_frozen(run.order.message.agent));
                Err(failure.claimed_by_peer(is_frozen).into())
            }
            Ok(answer) => Ok(answer),
            Err(error) => Err(Failure::declined(format!("malformed answer: {error}")).into()),
        }
    }

    /// Lets another node fetch the files of `work`.
    pub(super) fn ticket(&self, grantee: NodeId, work: &Work, valid: Duration) -> Ticket {
        let trees: Vec<_> = work.mounts().iter().map(|mount| mount.tree).collect();
        self.services.blobs.ticket(grantee, &work.files(), &trees, valid)
    }

    /// Returns the owner that a short agent name means on a public network, and pins the name on its first use.
    pub(crate) async fn pinned_owner(self: &Arc<Self>, query: AgentQuery) -> Result<Option<AccountId>, TaskError> {
        if let Some(owner) = query.name.and_then(|name| self.memory.pinned(name)) {
            return Ok(Some(owner));
        }
        let (agents, _) = find_agents(self, query, &[], 0).await?;
        self.pin(agents).await;
        Ok(agents.owner)
    }

    /// Pins the query's name to its owner, unless the name is already pinned.
    pub(super) async fn pin(self: &Arc<Self>, agents: AgentQuery) {
        if agents.name.zip(agents.owner).is_some_and(|(name, owner)| self.memory.pin(name, owner)) {
            self.save_memory().await;
        }
    }

    pub(super) async fn save_memory(self: &Arc<Self>) {
        let context = Arc::clone(self);
        blocking(move || context.memory.save()).await;
    }
}

impl CallError {
    /// Returns the failure of a call to `node`.
    pub(super) fn into_failure(self, node: NodeId) -> Failure {
        let failure = match self {
            Self::Unreachable(_) => Failure::unavailable(self.to_string()),
            Self::Refused(failure) => failure,
        };
        failure.context(format_args!("node {node}"))
    }

    pub(super) fn unexpected_answer() -> Self {
        Failure::declined("the answer does not fit the request").into()
    }
}
