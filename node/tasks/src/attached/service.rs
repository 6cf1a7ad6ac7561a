//! Attaching and detaching agents.
//!
//! Agents cannot be removed from the ledger. The id of a detached agent is therefore reused for the next agent with the
//! same skill. An id is not reused while it has saved state.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::agents::{AttachAnswer, Declaration};
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_membership::join::Registrar;
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_tasks_core::attached::{TOOLS_MAX, Tool};
use mesh30k_tasks_core::models::agent_name_of;
use mesh30k_types::agent_name::AgentName;
use tokio::sync::Mutex;

use super::attachment::AttachedRegistration;
use super::handle::Attached;
use super::tokens::{self, TokenError};
use crate::checkpoints::Checkpoints;

const FILE: &str = "agents.json";
/// Maximum number of concurrent jobs (slots), summed over all agents. Each slot allows two long polls, so this limits
/// agents to half of the API's concurrent request limit.
const SLOTS_MAX: u64 = 256;
/// Maximum number of entries in an agent's allowlist.
const ALLOWED_MAX: u64 = 64;
const LEASE_MS_MIN: u64 = 3_000;
const LEASE_MS_MAX: u64 = 3_600_000;
/// Maximum number of attempts to register an agent. An attempt can fail if another transaction from this node consumes
/// its nonce.
const REGISTER_TRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum wait for the checkpoints of unused agent ids to be restored, in `RETRY_PAUSE` intervals. One of these
/// checkpoints may belong to the agent being attached.
const RESTORE_PAUSES: usize = 20;

/// An error from attaching an agent.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    #[error("a program is already attached as {0}; choose another name or run `mesh30k agent detach {0}`")]
    Taken(AgentName),
    #[error("`{field}` is {value}, but must be between {min} and {max} on this node")]
    OutOfRange { field: &'static str, value: u64, min: u64, max: u64 },
    #[error("the agent {0} cannot serve a model with another name; attach it under the model's name")]
    ModelName(AgentName),
    #[error("{0} cannot check its own answers; name another checking agent")]
    ChecksItself(AgentName),
    #[error("cannot register the agent on the ledger: {0}")]
    Registration(String),
    #[error("cannot read the ledger")]
    State(#[from] StateError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Attaches and detaches agents, and assigns their ledger ids. Clones share the same state.
#[derive(Clone)]
pub struct AttachService {
    me: NodeId,
    path: PathBuf,
    ledger: LedgerHandle,
    attached: Attached,
    /// Submits agent registrations to the ledger. Its lock also serialises attach and detach operations.
    registrar: Arc<Mutex<Registrar>>,
}

impl AttachService {
    /// Loads the agents that were attached when the node last ran.
    ///
    /// # Errors
    /// Returns [`FileError`] if the registration file cannot be read.
    pub fn open(
        folder: &Path,
        me: NodeId,
        ledger: LedgerHandle,
        registrar: Registrar,
        checkpoints: Checkpoints,
    ) -> Result<Self, FileError> {
        let path = folder.join(FILE);
        let attached = Attached::new(ledger.wallet().account(), private_file::load(&path)?, checkpoints);
        Ok(Self { me, path, ledger, attached, registrar: Arc::new(Mutex::new(registrar)) })
    }

    #[must_use]
    pub const fn attached(&self) -> &Attached {
        &self.attached
    }

    /// Attaches an agent. If an agent with the same name exists but its program has disconnected, that agent is
    /// replaced.
    ///
    /// # Errors
    /// Returns [`AttachError`] if the name is in use, a value is out of range, or the agent cannot be registered or
    /// saved.
    pub async fn attach(&self, declared: Declaration) -> Result<AttachAnswer, AttachError> {
        let mut registrar = self.registrar.lock().await;
        if self.attached.rows().iter().any(|row| row.name == declared.name && row.is_present) {
            return Err(AttachError::Taken(declared.name));
        }
        if declared.model.as_ref().is_some_and(|model| agent_name_of(&model.id) != Ok(declared.name)) {
            return Err(AttachError::ModelName(declared.name));
        }
        if declared.checks.agents().any(|name| name == declared.name) {
            return Err(AttachError::ChecksItself(declared.name));
        }
        let mut registrations = self.registrations_without(declared.name);
        let slots: u64 = registrations.iter().map(|registration| u64::from(registration.declared.slots)).sum();
        within("the number of tools", declared.tools.len() as u64, 0, TOOLS_MAX as u64)?;
        within("slots", u64::from(declared.slots), 1, SLOTS_MAX.saturating_sub(slots))?;
        within("lease_ms", declared.lease_ms, LEASE_MS_MIN, LEASE_MS_MAX)?;
        within("allow.length", declared.allow.0.len() as u64, 0, ALLOWED_MAX)?;
        let agent = self.choose_agent_id(&mut registrar, &declared, &registrations).await?;
        let token = tokens::fresh()?;
        registrations.push(AttachedRegistration { agent, token: tokens::id_of(&token), declared });
        self.commit(&registrations)?;
        Ok(AttachAnswer { agent, owner: self.ledger.wallet().account(), token })
    }

    /// Replaces the tools of an attached agent.
    ///
    /// # Errors
    /// Returns [`AttachError`] if there are too many tools, or the registration file cannot be written.
    pub async fn set_tools(&self, agent: AgentId, tools: Vec<Tool>) -> Result<(), AttachError> {
        within("the number of tools", tools.len() as u64, 0, TOOLS_MAX as u64)?;
        let _one_at_a_time = self.registrar.lock().await;
        self.attached.with(agent, |it| it.registration.declared.tools = tools);
        Ok(self.commit(&self.attached.registrations())?)
    }

    /// Detaches an agent. Its token becomes invalid and its work moves to other agents.
    ///
    /// # Errors
    /// Returns [`FileError`] if the registration file cannot be written.
    pub async fn detach(&self, name: AgentName) -> Result<(), FileError> {
        let _one_at_a_time = self.registrar.lock().await;
        self.commit(&self.registrations_without(name))
    }

    /// Detaches an agent and deletes its saved state and log. Returns `false` if the name is unknown.
    ///
    /// # Errors
    /// Returns [`FileError`] if a file cannot be written.
    pub async fn forget(&self, name: AgentName) -> Result<bool, FileError> {
        let _one_at_a_time = self.registrar.lock().await;
        let agents = self.agents_called(name);
        self.commit(&self.registrations_without(name))?;
        agents.iter().try_for_each(|agent| self.attached.checkpoints().reset(*agent, name))?;
        Ok(!agents.is_empty())
    }

    fn agents_called(&self, name: AgentName) -> BTreeSet<AgentId> {
        let registered = self
            .attached
            .registrations()
            .into_iter()
            .map(|registration| (registration.agent, Some(registration.declared.name)));
        let kept = self.attached.checkpoints().rows().into_iter().map(|row| (row.agent, row.name));
        registered.chain(kept).filter(|(_, called)| *called == Some(name)).map(|(agent, _)| agent).collect()
    }

    /// Chooses an agent id. The first choice is the id previously used under this name. The second is an unused id
    /// without saved state. Otherwise a new id is registered.
    async fn choose_agent_id(
        &self,
        registrar: &mut Registrar,
        declared: &Declaration,
        taken: &[AttachedRegistration],
    ) -> Result<AgentId, AttachError> {
        let checkpoints = self.attached.checkpoints();
        let known = self.ledger.read(|state| attached_agent_ids(state, self.me, declared.skill))?;
        let mut free = known.clone();
        free.retain(|agent| taken.iter().all(|registration| registration.agent != *agent));
        for _ in 0..RESTORE_PAUSES {
            if free.iter().any(|agent| checkpoints.content(*agent).is_none()) {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        if let Some(agent) = self.agents_called(declared.name).into_iter().find(|agent| free.contains(agent)) {
            return Ok(agent);
        }
        let blank = free.into_iter().find(|agent| checkpoints.content(*agent).is_some_and(|it| it.state.is_empty()));
        let agent = match blank {
            Some(agent) => agent,
            None => self.register(registrar, declared.skill, &known).await?,
        };
        checkpoints.reset(agent, declared.name)?;
        Ok(agent)
    }

    async fn register(
        &self,
        registrar: &mut Registrar,
        skill: Skill,
        known: &[AgentId],
    ) -> Result<AgentId, AttachError> {
        // Do not register while catching up with the ledger. The node could mistake an old agent id for the new one and
        // erase that agent's state.
        if let Some(reason) = self.ledger.stalled() {
            return Err(AttachError::Registration(reason));
        }
        let all = || self.ledger.read(|state| attached_agent_ids(state, self.me, skill));
        let find = || all().map(|all| all.into_iter().rfind(|agent| !known.contains(agent)));
        let mut failure = "conflicted with other registrations from this node; try again".to_owned();
        for _ in 0..REGISTER_TRIES {
            if let Some(agent) = find()? {
                return Ok(agent);
            }
            if let Err(reason) = registrar.add_agent(skill.class(), skill.capabilities()).await {
                failure = reason.to_string();
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        find()?.ok_or(AttachError::Registration(failure))
    }

    fn registrations_without(&self, name: AgentName) -> Vec<AttachedRegistration> {
        self.attached.registrations().into_iter().filter(|registration| registration.declared.name != name).collect()
    }

    fn commit(&self, registrations: &[AttachedRegistration]) -> Result<(), FileError> {
        private_file::save(&self.path, &registrations)?;
        self.attached.set_registrations(registrations);
        Ok(())
    }
}

fn attached_agent_ids(state: &dyn StateRead, me: NodeId, skill: Skill) -> Result<Vec<AgentId>, StateError> {
    let mut registrations = Vec::new();
    for agent in query::node(state, me)?.into_iter().flat_map(|node| node.agents).flat_map(|range| range.iter()) {
        if query::agent(state, agent)?.is_some_and(|record| Skill::of(record.capabilities) == Some(skill)) {
            registrations.push(agent);
        }
    }
    Ok(registrations)
}

fn within(field: &'static str, value: u64, min: u64, max: u64) -> Result<(), AttachError> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(AttachError::OutOfRange { field, value, min, max }) }
}
