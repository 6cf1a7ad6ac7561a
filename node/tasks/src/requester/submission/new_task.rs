//! A request to start a task.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_ledger::types::{AgentId, NodeId, Uftns};
use mesh30k_tasks_core::spec::TaskSpec;
use mesh30k_types::caller::Caller;

/// What [`crate::TaskHandle::submit`] needs to start a task.
#[derive(Clone)]
pub struct NewTask {
    pub spec: TaskSpec,
    /// Who submits the task. A token is charged the task's spending limit in advance, and the task
    /// refunds what it does not spend.
    pub submitter: Caller,
    /// The contents of the blobs that `spec` names and that are not in the blob store yet.
    pub inline_inputs: Arc<[Vec<u8>]>,
    /// Whether the node has stored the inputs itself, so that the submitter has not uploaded them.
    pub has_inputs_of_node: bool,
    /// Whether the task runs on this node, where work is free, if the token or the node's account
    /// cannot pay.
    pub has_free_fallback: bool,
    /// The models that cannot chat. They get no part of a task with `all`, although they have the
    /// skill `infer`.
    pub skipped_agents: BTreeSet<AgentId>,
}

impl NewTask {
    /// Returns a task whose inputs are already in the blob store.
    pub fn new(spec: TaskSpec, submitter: Caller) -> Self {
        Self {
            spec,
            submitter,
            inline_inputs: Arc::default(),
            has_inputs_of_node: false,
            has_free_fallback: false,
            skipped_agents: BTreeSet::new(),
        }
    }

    /// Returns the same task, restricted to the node `me` and to a cost of 0.
    pub(crate) fn free_on(mut self, me: NodeId) -> Self {
        self.spec.options.hosts = vec![me];
        self.spec.options.max_cost_uftns = Some(Uftns::ZERO);
        self
    }
}
