//! What all tasks of a requester share.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mesh30k_blobs::Ticket;
use mesh30k_ledger::types::{AccountId, NodeId};
use mesh30k_p2p::RequestError;
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::{CallOptions, Request, call_with};
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::placement::calls::ObservedCalls;
use mesh30k_tasks_core::placement::observed::ObservedWaits;
use mesh30k_tasks_core::run::CallError;
use mesh30k_tasks_core::schedule::recent_failures::RecentFailures;
use mesh30k_tasks_core::spec::AgentQuery;
use mesh30k_tasks_wire::{Refusable, TaskCall};
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};

use super::backlog::BacklogHandle;
use super::driver::edits::SentProjects;
use super::driver::links::Links;
use super::error::TaskError;
use super::free_work::FreeWork;
use super::memory::Memory;
use super::storage::retention::RetainedTasks;
use super::submission::commitments::Commitments;
use super::submission::uploads::Uploads;
use super::submission::{AgentSearch, find_agents};
use crate::executor::Executor;
use crate::host::Host;
use crate::services::{Services, blocking};
use crate::verifier::Verifier;

/// The services and the memory that all tasks share.
pub struct Context {
    pub services: Arc<Services>,
    pub executor: Arc<Executor>,
    /// Takes this node's own runs.
    pub(super) host: Arc<Host>,
    pub(super) verifier: Arc<Verifier>,
    pub(super) backlog: BacklogHandle,
    pub(super) memory: Memory,
    /// All tasks of this node. Each of them holds this context.
    pub(super) tasks: Weak<RetainedTasks>,
    pub(super) recent_failures: Mutex<RecentFailures>,
    pub(super) observed_waits: Mutex<ObservedWaits>,
    pub(super) observed_calls: Mutex<ObservedCalls>,
    pub(super) links: Links,
    pub(super) sent_projects: SentProjects,
    pub(super) commitments: Commitments,
    /// Limits the tasks that unpack the files of their dependencies at the same time.
    pub(super) unpacking: Arc<tokio::sync::Semaphore>,
    pub free_work: Arc<FreeWork>,
    pub(crate) uploads: Uploads,
}

impl Context {
    /// Locks the record of the agents that have failed lately.
    pub fn recent_failures(&self) -> MutexGuard<'_, RecentFailures> {
        self.recent_failures.lock()
    }

    /// Sends a request on the task lane.
    pub(super) async fn call<T, R>(&self, node: NodeId, request: R) -> Result<T, CallError>
    where
        R: Request<TaskCall, Answer = Refusable<T>>,
    {
        self.call_within(node, request, R::SERVICE_TIME).await
    }

    /// Like [`Self::call`], with the service time that a run's patience allows.
    pub(super) async fn call_within<T>(
        &self,
        node: NodeId,
        request: impl Request<TaskCall, Answer = Refusable<T>>,
        service_time: Duration,
    ) -> Result<T, CallError> {
        let peer = self.services.ledger.reader().roster().peer_of(node);
        let peer =
            peer.ok_or_else(|| CallError::Unreachable(format!("node {node} is not registered")))?;
        if self
            .services
            .ledger
            .reader()
            .is_leaving(node)
            .map_err(Failure::from)?
        {
            return Err(CallError::Unreachable(format!(
                "node {node} was removed from the mesh"
            )));
        }

        let options = CallOptions {
            service_time: Some(service_time),
            ..CallOptions::default()
        };
        let answer = call_with(&self.services.control, peer, request, options).await;
        let answer = answer.map_err(|error| match error {
            RequestError::Malformed { reason } => {
                Failure::declined(format!("malformed answer: {reason}")).into()
            }
            // This is no refusal, because the node may still have runs from before an update.
            RequestError::Incompatible(versions) => {
                CallError::Unreachable(format!("{} {versions}", self.name_of(node)))
            }
            RequestError::Unreachable { .. } => {
                CallError::Unreachable(format!("node {node} is offline"))
            }
            RequestError::Timeout { .. } => {
                CallError::Unreachable(format!("node {node} did not answer in time"))
            }
            error => CallError::Unreachable(format!("node {node} is not reachable: {error}")),
        })?;
        Ok(answer.map_err(|refusal| refusal.claimed_by_peer(false))?)
    }

    /// Fails if a connected node runs another minor release. The text follows the node's name.
    pub(super) fn check_release(&self, node: NodeId) -> Result<(), Failure> {
        let Some(peer) = self.services.ledger.reader().roster().peer_of(node) else {
            return Ok(());
        };
        let checked = self.services.control.check_version(&peer, lanes::TASK);
        checked.map_err(|versions| Failure::incompatible(format!("it {versions}")))
    }

    /// Lets another node fetch the files of `work`.
    pub(super) fn ticket(&self, grantee: NodeId, work: &Work, valid: Duration) -> Ticket {
        let trees: Vec<_> = work.trees().collect();
        self.services
            .blobs
            .ticket(grantee, &work.files(), &trees, valid)
    }

    /// Returns the owner that a short agent name means on a public network, and pins the name on
    /// its first use.
    ///
    /// # Errors
    /// Fails if no agent matches, or the name is ambiguous.
    pub async fn pinned_owner(
        self: &Arc<Self>,
        query: AgentQuery,
    ) -> Result<Option<AccountId>, TaskError> {
        if let Some(owner) = query.name.and_then(|name| self.memory.pinned(name)) {
            return Ok(Some(owner));
        }
        let (agents, _) = find_agents(self, query, AgentSearch::default()).await?;
        self.pin(agents).await;
        Ok(agents.owner)
    }

    /// Pins the query's name to its owner, unless the name is already pinned.
    pub(super) async fn pin(self: &Arc<Self>, agents: AgentQuery) {
        if agents
            .name
            .zip(agents.owner)
            .is_some_and(|(name, owner)| self.memory.pin(name, owner))
        {
            self.save_memory().await;
        }
    }

    pub(super) async fn save_memory(self: &Arc<Self>) {
        let context = Arc::clone(self);
        blocking(move || context.memory.save()).await;
    }
}
