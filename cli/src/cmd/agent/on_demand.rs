//! The agent of a model that is loaded on demand.
//!
//! The agent stays attached, so that requests can find it. `mesh30k model serve` starts and stops the model's server,
//! and tells the agent about it.

mod demand;
mod residency;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::agents::{AttachAnswer, MODEL_SERVICE, TrialAnswer, TrialRequest};
use mesh30k_api::models::{ModelInfo, ModelState, agent_name_of};
use mesh30k_api::work::{Accepted, ModelOrders, ModelReport, ReserveAnswer, ReserveRequest};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::{AccountId, AgentId, SpanMs, TimeMs, Uftns};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::attached::{AllowList, Caller};
use mesh30k_terminal::millis;
use mesh30k_types::agent_name::AgentName;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use self::demand::Demand;
use self::residency::Residency;
use super::definition::{Definition, MODEL_SLOTS};
use super::model::{Found, Model};
use super::runner::patient_owner;
use super::serve::{REQUEST_TIMEOUT, Server};
use super::{save, trial};
use crate::exit::RefusedError;
use crate::output::note;
use crate::render::announce;
use crate::session::Session;

/// On which terms a node serves its models. The fields are those of [`Definition`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::cmd) struct ModelTerms {
    allow: Option<Vec<Caller>>,
    price: Option<String>,
    slots: Option<u16>,
    pub(in crate::cmd) timeout_s: u64,
}

/// An attached agent whose model may not be loaded.
pub(in crate::cmd) struct ModelAgent {
    pub(in crate::cmd) id: AgentId,
    server: Arc<Server>,
    demand: Arc<Demand>,
    turn: Mutex<()>,
    orders: Mutex<Option<ModelOrders>>,
}

impl ModelTerms {
    pub(in crate::cmd) fn new(
        session: &Session,
        allow: &[String],
        price: Option<Uftns>,
        slots: Option<u16>,
        timeout_s: u64,
    ) -> Result<Self> {
        let caller = |who: &String| who.parse::<Caller>().or_else(|_| session.account(who).map(Caller::Account));
        let allow: Vec<Caller> = allow.iter().map(caller).collect::<Result<_>>()?;
        let allow = (!allow.is_empty()).then_some(allow);
        Ok(Self { allow, price: price.map(|price| price.to_string()), slots, timeout_s })
    }

    /// Returns whether `account` may call the models of a node whose account is `owner`.
    pub(in crate::cmd) fn allows(&self, owner: &AccountId, account: &AccountId) -> bool {
        self.allow.clone().map(AllowList).unwrap_or_default().allows(owner, account)
    }

    fn definition(&self, model: &str) -> Definition {
        Definition {
            model: Some(model.to_owned()),
            allow: self.allow.clone(),
            price: self.price.clone(),
            slots: self.slots.or(Some(MODEL_SLOTS)),
            timeout_s: self.timeout_s,
            ..Definition::default()
        }
    }
}

impl ModelAgent {
    /// Attaches the agent, and serves its requests on new threads.
    pub(in crate::cmd) fn attach(session: &Session, model: &str, terms: &ModelTerms) -> Result<Self> {
        let definition = terms.definition(model);
        let owner = patient_owner(session, &definition)?;
        let mut declared = definition.declaration(agent_name_of(model)?, owner.status()?.kind, None)?;
        declared.model = Some(ModelInfo { id: model.to_owned(), state: ModelState::Unloaded, ..ModelInfo::default() });
        let attached: AttachAnswer = owner.post("/v1/agents", &declared)?;
        let demand = Arc::new(Demand::new());
        let backend = Arc::clone(&demand);
        let server = Arc::new(Server {
            client: owner.with_new_timeout(REQUEST_TIMEOUT).with_token(&attached.token),
            backend,
            limit: SpanMs(definition.timeout_s.saturating_mul(1_000)),
            prints_results: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        });
        for _ in 0..declared.slots {
            let server = Arc::clone(&server);
            thread::spawn(move || {
                server.serve();
                server.is_stopping.store(true, Ordering::Relaxed);
            });
        }
        Ok(Self { id: attached.agent, server, demand, turn: Mutex::default(), orders: Mutex::default() })
    }

    /// Takes the right to report and to reserve, if it is free. An agent either runs its model or lends memory for it.
    pub(in crate::cmd) fn take_turn(&self) -> Option<MutexGuard<'_, ()>> {
        self.turn.try_lock()
    }

    /// Returns the node's answer to the last report.
    pub(in crate::cmd) fn last_orders(&self) -> Option<ModelOrders> {
        *self.orders.lock()
    }

    pub(in crate::cmd) fn detach(&self) {
        self.server.is_stopping.store(true, Ordering::Relaxed);
        self.demand.change(|_| ());
        // If the node has stopped, the next process replaces this agent.
        drop(self.server.client.post::<_, Accepted>("/v1/work/detach", &()));
    }

    pub(in crate::cmd) fn is_detached(&self) -> bool {
        self.server.is_stopping.load(Ordering::Relaxed)
    }

    /// Waits up to `timeout` for a request that needs a load. Returns whether there is one.
    pub(in crate::cmd) fn await_request(&self, timeout: Duration) -> bool {
        self.demand.wait_until(timeout, |state| self.is_detached() || state.wants_load(monotonic()))
            && !self.is_detached()
    }

    /// Reports the model's state. A model that is not loading, loaded or lending gives up its reservation.
    pub(in crate::cmd) fn report(&self, report: &ModelReport) -> Result<ModelOrders, ClientError> {
        let orders: ModelOrders = self.server.client.post("/v1/work/model", report)?;
        *self.orders.lock() = Some(orders);
        if report.state != ModelState::Loaded {
            self.demand.state().on_released();
        }
        Ok(orders)
    }

    /// Reserves memory and GPUs, and returns the variables that select the GPUs.
    pub(in crate::cmd) fn reserve(&self, wanted: ReserveRequest) -> Result<BTreeMap<String, String>, ClientError> {
        let ReserveAnswer { variables } = self.server.client.post("/v1/work/model/reserve", &wanted)?;
        Ok(variables)
    }

    /// Sends the waiting requests to a server. `lenders` names the members that hold parts of its model.
    pub(in crate::cmd) fn on_loaded(&self, found: Found, lenders: Option<String>) {
        *self.demand.lenders() = lenders;
        self.demand.change(|state| state.on_loaded(Arc::new(Model::new(found)), monotonic()));
    }

    /// Fails the waiting requests, and those that come during the backoff.
    pub(in crate::cmd) fn on_failed(&self, reason: String) {
        self.demand.change(|state| state.on_failed(reason, monotonic()));
    }

    pub(in crate::cmd) fn on_no_room(&self, reason: String) {
        self.demand.change(|state| state.on_no_room(reason, monotonic()));
    }

    pub(in crate::cmd) fn on_crashed(&self) {
        self.demand.change(Residency::on_crashed);
    }

    /// Returns whether the server must stop, because it is evicted or has been idle for `idle_ms`.
    pub(in crate::cmd) fn unload_if_idle(&self, idle_ms: u64) -> bool {
        self.demand.state().unload_if_idle(idle_ms, monotonic())
    }

    /// Asks the least recently used idle model to unload, unless an earlier eviction is still in progress.
    pub(in crate::cmd) fn evict_one(agents: &[Arc<Self>]) {
        if agents.iter().any(|agent| agent.demand.state().is_evicted()) {
            return;
        }
        let idle = agents.iter().filter_map(|agent| Some((agent.idle_since()?, agent)));
        if let Some((_, agent)) = idle.min_by_key(|(since, _)| *since) {
            agent.demand.state().evict();
        }
    }

    fn idle_since(&self) -> Option<TimeMs> {
        self.demand.state().idle_since()
    }
}

/// Saves the settings of the model service, and waits until it has attached `models`. Returns the file's path.
///
/// `is_named` says that the user has asked for each of these models. If one of them cannot be attached or fails its
/// trial, the previous settings are restored.
pub(in crate::cmd) fn save_model_service(
    session: &Session,
    text: &str,
    terms: &ModelTerms,
    models: &[String],
    is_named: bool,
    has_trial: bool,
) -> Result<PathBuf> {
    let service: AgentName = MODEL_SERVICE.parse()?;
    let owner = patient_owner(session, &terms.definition(MODEL_SERVICE))?;
    let (saved, _) = save::list(&owner)?;
    let mut names = Vec::new();
    for model in models {
        let name = agent_name_of(model)?;
        if name != service && saved.iter().all(|row| row.name != name) {
            names.push(name);
        } else if is_named {
            bail!(RefusedError(format!("a saved agent is named {name}; run `mesh30k agent detach {name}` first")));
        } else {
            note(format_args!("{model} is left out, because a saved agent has its name."));
        }
    }
    let (file, ()) = save::install(&owner, service, text, move |owner, revision| {
        for row in save::wait_for_agents(owner, service, revision, &names)? {
            trial::wait_listed(owner, &row)?;
            if has_trial {
                run_trial(owner, row.name)?;
            }
        }
        Ok(())
    })?;
    Ok(file)
}

fn run_trial(owner: &ApiClient, name: AgentName) -> Result<()> {
    note(format_args!("Loading {name} for a trial request."));
    let request = TrialRequest { input: b"Say hello in five words.".to_vec() };
    let answer = owner.post::<_, TrialAnswer>(&format!("/v1/agents/{name}/trial"), &request);
    let answer = answer.with_context(|| format!("the trial of {name} failed (skip it with --no-trial)"))?;
    announce(format!("{name} answered in {}", millis(answer.wall_us)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_admit_only_the_owner_and_the_named_accounts() {
        let accounts = [1, 2, 3].map(|byte| AccountId([byte; 20]));
        let admitted = |allow: Option<Vec<Caller>>| {
            let terms = ModelTerms { allow, price: None, slots: None, timeout_s: 1 };
            accounts.map(|account| terms.allows(&accounts[0], &account))
        };
        assert_eq!(admitted(None), [true, true, true]);
        assert_eq!(admitted(Some(vec![Caller::Owner])), [true, false, false]);
        assert_eq!(admitted(Some(vec![Caller::Account(accounts[1])])), [true, true, false]);
    }
}
