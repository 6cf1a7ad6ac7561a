//! The state of one served model, which its keeper and its requests share.

use std::sync::Arc;

use mesh30k_agents::Attached;
use mesh30k_api::work::ModelReport;
use mesh30k_ledger::types::AgentId;
use mesh30k_models_core::calls::ModelState;
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use tokio::sync::{Notify, watch};

use super::admission::TokenCache;
use super::llama::Llama;
use super::log::ModelLog;
use super::residency::Residency;
use super::settings::ModelOptions;
use crate::files::ModelListing;
use crate::files::store::Trust;
use crate::upstream;

/// Everything that a model's server depends on. When any of it changes, the server is replaced.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Spec {
    pub(super) listing: ModelListing,
    pub(super) trust: Trust,
    /// Includes the model's own arguments.
    pub(super) llama: Llama,
    pub(super) options: ModelOptions,
    pub(super) slots: u16,
    pub(super) gpus: Option<u32>,
}

/// A server that has loaded its model, as requests use it.
pub(super) struct Server {
    pub(super) spec: Arc<Spec>,
    pub(super) client: upstream::Model,
    pub(super) cache: Arc<TokenCache>,
    /// The names of the members that hold parts of the model.
    pub(super) lenders: Option<String>,
    /// Notified when a request has ended after a long silence of the server.
    pub(super) timeouts: Notify,
}

/// A model with an attached agent. It may not be loaded.
pub(super) struct ServedModel {
    pub(super) name: String,
    pub(super) agent_name: AgentName,
    pub(super) agent: AgentId,
    /// The agent's token.
    pub(super) token: String,
    pub(super) log: ModelLog,
    /// Held while the agent runs its model or lends memory for it. It never does both at once.
    pub(super) exclusive_use: tokio::sync::Mutex<()>,
    attached: Attached,
    state: watch::Sender<State>,
}

pub(super) struct State {
    /// `None` once the model is no longer served. That is final.
    pub(super) spec: Option<Arc<Spec>>,
    pub(super) residency: Residency<Arc<Server>>,
    /// What the mesh is told about the model.
    pub(super) report: ModelReport,
    /// Whether something waits for memory that the model holds.
    pub(super) is_awaited: bool,
}

impl Spec {
    /// Returns what is known about the model before its files are read.
    pub(super) fn first_report(&self) -> ModelReport {
        ModelReport {
            state: ModelState::Unloaded,
            kind: self.options.kind.or(Some(self.listing.kind)),
            file: Some(self.listing.blob.hash),
            parameters: self.listing.parameters,
            ..ModelReport::default()
        }
    }
}

impl State {
    pub(super) fn is_current(&self, spec: &Arc<Spec>) -> bool {
        self.spec
            .as_ref()
            .is_some_and(|current| Arc::ptr_eq(current, spec))
    }

    /// Replaces the spec, unless it is the same. Returns whether it did.
    fn set_spec(&mut self, spec: Option<Spec>) -> bool {
        if self.spec.is_none() || self.spec.as_deref() == spec.as_ref() {
            return false;
        }
        if let Some(spec) = &spec {
            self.report = spec.first_report();
        }
        self.spec = spec.map(Arc::new);
        self.residency.on_changed();
        true
    }
}

impl ServedModel {
    pub(super) fn new(
        spec: Spec,
        agent_name: AgentName,
        agent: AgentId,
        token: String,
        log: ModelLog,
        attached: Attached,
    ) -> Self {
        let name = spec.listing.name.clone();
        let report = spec.first_report();
        let state = State {
            spec: Some(Arc::new(spec)),
            residency: Residency::new(),
            report,
            is_awaited: false,
        };
        let exclusive_use = tokio::sync::Mutex::default();
        Self {
            name,
            agent_name,
            agent,
            token,
            log,
            exclusive_use,
            attached,
            state: watch::Sender::new(state),
        }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.borrow())
    }

    pub(super) fn spec(&self) -> Option<Arc<Spec>> {
        self.read(|state| state.spec.clone())
    }

    /// Changes the state, and wakes those who wait for it.
    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        self.state.send_modify(change);
    }

    /// Waits until the predicate `holds` is true. It is evaluated after each change of the state.
    pub(super) async fn until(&self, holds: impl FnMut(&State) -> bool) {
        // This value owns the sender, so the channel is open.
        drop(self.state.subscribe().wait_for(holds).await);
    }

    /// Applies the result of `wanted`, which is called under the lock so that an older answer
    /// cannot replace a newer one.
    pub(super) fn update_spec<E>(
        &self,
        wanted: impl FnOnce() -> Result<Option<Spec>, E>,
    ) -> Result<(), E> {
        let mut result = Ok(());
        self.state.send_if_modified(|state| {
            let has_changed = wanted()
                .map(|spec| state.set_spec(spec))
                .unwrap_or_else(|error| {
                    result = Err(error);
                    false
                });
            if has_changed {
                self.attached.report_model(self.agent, state.report.clone());
            }
            has_changed
        });
        result
    }

    /// Ends the service of this model. Its running requests finish.
    pub(super) fn close(&self) {
        self.change(|state| _ = state.set_spec(None));
    }

    /// Changes what the mesh is told, unless `spec` has been replaced.
    pub(super) fn report(&self, spec: &Arc<Spec>, change: impl FnOnce(&mut ModelReport)) {
        self.change(|state| {
            if state.is_current(spec) {
                change(&mut state.report);
                self.attached.report_model(self.agent, state.report.clone());
            }
        });
    }

    /// Reports a state that is not a failure.
    pub(super) fn set_state(&self, spec: &Arc<Spec>, state: ModelState) {
        self.report(spec, |report| {
            report.state = state;
            report.failure = None;
        });
    }

    /// Waits until the model is loaded, and starts a request. The caller must end it with
    /// [`Residency::finish`].
    ///
    /// Returns `None` if the model is no longer served, and the reason if it cannot be loaded.
    pub(super) async fn start_request(&self) -> Option<Result<Arc<Server>, Failure>> {
        let mut changes = self.state.subscribe();
        let mut is_first = true;
        loop {
            let mut outcome = None;
            self.state.send_if_modified(|state| {
                outcome = if state.spec.is_none() {
                    Some(None)
                } else {
                    state.residency.start(monotonic()).map(Some)
                };
                // On the first pass, wake the keeper, because a backoff may have expired since it
                // last checked.
                outcome.is_none() && std::mem::take(&mut is_first)
            });
            if let Some(outcome) = outcome {
                return outcome;
            }
            changes.changed().await.ok()?;
        }
    }
}
