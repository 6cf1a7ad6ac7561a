//! Attaching and detaching agents.
//!
//! Agents cannot be removed from the ledger. The id of a detached agent is therefore reused for the
//! next agent with the same skill. An id is not reused while it has saved state.
//!
//! A subscriber without slots is registered without a skill. No task can select such an id, and it
//! has no checkpoint, so attaching thousands of them takes a few transactions and one file write.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents_core::{TOOLS_MAX, Tool};
use mesh30k_api::agents::{AttachAnswer, Declaration, GroupAnswer, definition_file};
use mesh30k_chain::LedgerHandle;
use mesh30k_home::tokens::{self as tokens, TokenError, TokenId};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::operation::MAX_AGENTS_PER_HOST;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId};
use mesh30k_membership::join::Registrar;
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_models_core::calls::agent_name_of;
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_types::agent_name::AgentName;
use tokio::sync::{Mutex, watch};

use super::attachment::AttachedRegistration;
use super::contexts::Contexts;
use super::handle::Attached;
use crate::checkpoints::{Checkpoints, REPLICA_DIR};

pub(super) const FILE: &str = "agents.json";
/// Maximum number of concurrent jobs (slots), summed over all agents. Each slot allows two long
/// polls, so this limits agents to half of the API's concurrent request limit.
const SLOTS_MAX: u64 = 256;
/// Maximum number of entries in an agent's allowlist.
const ALLOWED_MAX: u64 = 64;
/// The highest rate limit that an owner can give a subscriber.
const EVENTS_PER_HOUR_MAX: u64 = 1_000_000;
const LEASE_MS_MIN: u64 = 3_000;
const LEASE_MS_MAX: u64 = 3_600_000;
/// Maximum number of failed attempts to register agents. An attempt can fail if another transaction
/// from this node consumes its nonce.
const REGISTER_TRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum wait for the checkpoints of unused agent ids to be restored, in `RETRY_PAUSE` intervals.
/// One of these checkpoints may belong to the agent being attached.
const RESTORE_PAUSES: usize = 20;

/// An error from attaching an agent.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    #[error(
        "a program is already attached as {0}; choose another name or run \
         `mesh30k agent detach {0}`"
    )]
    Taken(AgentName),
    #[error("`{field}` is {value}, but must be between {min} and {max} on this node")]
    OutOfRange {
        field: &'static str,
        value: u64,
        min: u64,
        max: u64,
    },
    #[error(
        "the agent {0} cannot serve a model with another name; attach it under the model's name"
    )]
    ModelName(AgentName),
    #[error("{0} cannot check its own answers; name another checking agent")]
    ChecksItself(AgentName),
    #[error(
        "{0} is a model or an MCP server, which cannot subscribe to events; attach a program that \
         calls it"
    )]
    CannotSubscribe(AgentName),
    #[error("{0} has `events_per_hour`, but does not subscribe to events; also set `on_event`")]
    NotSubscribed(AgentName),
    #[error("{name} has the skill `{skill}`, but no slots; give it a slot, or the skill `run`")]
    SkillWithoutSlots { name: AgentName, skill: Skill },
    #[error("the group names {0} more than once; give each agent its own name")]
    Duplicate(AgentName),
    #[error("{0} has `slots` or `spend_uftns`, which must be 0 in a group; attach it by itself")]
    NotForGroup(AgentName),
    #[error(
        "{0} would spend your money for any caller, even one that never pays; name its callers \
         with `--allow owner` or `--allow ACCOUNT` (`allow=` in Python)"
    )]
    SpendsForAnyone(AgentName),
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
    pub(super) me: NodeId,
    path: PathBuf,
    /// Restoring a backup puts this node's own checkpoints here.
    replica_dir: PathBuf,
    pub(super) ledger: LedgerHandle,
    attached: Attached,
    /// The tokens that saved agents had before the node started. Their processes are exiting, but a
    /// last poll can make them look connected.
    orphans: Arc<BTreeSet<TokenId>>,
    /// Submits agent registrations to the ledger. Its lock also serialises attach and detach
    /// operations.
    pub(super) registrar: Arc<Mutex<Registrar>>,
    /// Whether the ledger agrees with the registrations. It changes only under the registrar's
    /// lock.
    pub(super) is_reconciled: watch::Sender<bool>,
    /// Announces each update that failed because nobody pays its fee, with the error's message.
    pub(super) unpaid: watch::Sender<String>,
}

impl AttachService {
    /// Loads the agents that were attached when the node last ran. `folder` is directly in the data
    /// directory.
    pub fn open(
        folder: &Path,
        me: NodeId,
        ledger: LedgerHandle,
        registrar: Registrar,
        checkpoints: Checkpoints,
    ) -> Result<Self, FileError> {
        let path = folder.join(FILE);
        let contexts = Contexts::open(folder)?;
        let attached = Attached::new(
            ledger.wallet().account(),
            private_file::load(&path)?,
            checkpoints,
            contexts,
        );

        let is_saved = |it: &AttachedRegistration| {
            folder
                .parent()
                .is_some_and(|data_dir| definition_file(data_dir, it.declared.name).is_file())
        };
        let orphans = attached
            .registrations()
            .into_iter()
            .filter(is_saved)
            .map(|it| it.token)
            .collect();

        Ok(Self {
            me,
            path,
            replica_dir: folder.with_file_name(REPLICA_DIR),
            ledger,
            attached,
            orphans: Arc::new(orphans),
            registrar: Arc::new(Mutex::new(registrar)),
            is_reconciled: watch::Sender::new(false),
            unpaid: watch::Sender::new(String::new()),
        })
    }

    pub const fn attached(&self) -> &Attached {
        &self.attached
    }

    /// Attaches an agent. If an agent with the same name exists but its program has disconnected,
    /// that agent is replaced.
    ///
    /// # Errors
    /// Returns [`AttachError`] if the name is in use, a value is out of range, or the agent cannot
    /// be registered or saved.
    pub async fn attach(
        &self,
        mesh: &MeshHandle,
        declared: Declaration,
    ) -> Result<AttachAnswer, AttachError> {
        // An agent spends before its caller pays, and strangers can create any number of accounts
        // to exploit that.
        let allows_strangers = declared.allow.allows_anyone()
            && !self.ledger.reader().genesis().kind().is_membership_closed();
        if allows_strangers && !declared.spend_uftns.is_zero() {
            return Err(AttachError::SpendsForAnyone(declared.name));
        }

        let mut registrar = self.registrar.lock().await;
        let group = std::slice::from_ref(&declared);
        let mut registrations = self.registrations_beside(group)?;
        let slots: u64 = registrations
            .iter()
            .map(|registration| u64::from(registration.declared.slots))
            .sum();
        validate(&declared, SLOTS_MAX.saturating_sub(slots))?;

        let quarantined = mesh.sectors().registry().quarantined();
        let agent = if declared.takes_calls() {
            self.choose_agent_id(&mut registrar, &declared, &registrations, &quarantined)
                .await?
        } else {
            first_id(
                &self
                    .choose_subscriber_ids(&mut registrar, group, &registrations, &quarantined)
                    .await?,
            )?
        };

        let token = tokens::fresh()?;
        registrations.push(AttachedRegistration {
            agent,
            token: tokens::id_of(&token),
            declared,
        });
        self.commit(&registrations)?;
        Ok(AttachAnswer {
            agent,
            owner: self.ledger.wallet().account(),
            token,
        })
    }

    /// Attaches subscribers without slots, which share one token. Attaches all of them or none.
    ///
    /// # Errors
    /// As for [`Self::attach`].
    pub async fn attach_group(
        &self,
        mesh: &MeshHandle,
        group: Vec<Declaration>,
    ) -> Result<GroupAnswer, AttachError> {
        within("agents.length", group.len() as u64, 1, MAX_AGENTS_PER_HOST)?;
        for declared in &group {
            validate(declared, SLOTS_MAX)?;
            if declared.takes_calls() || !declared.spend_uftns.is_zero() {
                return Err(AttachError::NotForGroup(declared.name));
            }
        }

        let mut registrar = self.registrar.lock().await;
        let mut registrations = self.registrations_beside(&group)?;
        let quarantined = mesh.sectors().registry().quarantined();
        let agents = self
            .choose_subscriber_ids(&mut registrar, &group, &registrations, &quarantined)
            .await?;

        let token = tokens::fresh()?;
        for (&agent, declared) in agents.iter().zip(group) {
            registrations.push(AttachedRegistration {
                agent,
                token: tokens::id_of(&token),
                declared,
            });
        }
        self.commit(&registrations)?;
        Ok(GroupAnswer {
            agents,
            owner: self.ledger.wallet().account(),
            token,
        })
    }

    /// Replaces the tools of an attached agent.
    ///
    /// # Errors
    /// Returns [`AttachError`] if there are too many tools, or the registration file cannot be
    /// written.
    pub async fn set_tools(&self, agent: AgentId, tools: Vec<Tool>) -> Result<(), AttachError> {
        within(
            "the number of tools",
            tools.len() as u64,
            0,
            TOOLS_MAX as u64,
        )?;
        let _one_at_a_time = self.registrar.lock().await;
        if let Some(subscription) = self.attached.subscription(agent) {
            return Err(AttachError::CannotSubscribe(subscription.name));
        }
        self.attached
            .with(agent, |it| it.registration.declared.tools = tools);
        Ok(self.commit(&self.attached.registrations())?)
    }

    /// Gives an attached agent the price, the allowlist and the slots of `terms`. Its running calls
    /// continue.
    ///
    /// # Errors
    /// Returns [`AttachError`] if a value is out of range, or the registration file cannot be
    /// written.
    pub async fn set_terms(&self, agent: AgentId, terms: &Declaration) -> Result<(), AttachError> {
        let terms_of = |it: &Declaration| (it.price_uftns, it.allow.clone(), it.slots);
        if self
            .attached
            .with(agent, |it| terms_of(&it.registration.declared))
            .is_none_or(|it| it == terms_of(terms))
        {
            return Ok(());
        }

        let _one_at_a_time = self.registrar.lock().await;
        let others = self
            .attached
            .registrations()
            .into_iter()
            .filter(|it| it.agent != agent);
        validate(
            terms,
            SLOTS_MAX.saturating_sub(others.map(|it| u64::from(it.declared.slots)).sum()),
        )?;

        self.attached.with(agent, |it| {
            let declared = &mut it.registration.declared;
            (declared.price_uftns, declared.allow, declared.slots) = terms_of(terms);
            it.worker.set_slots(terms.slots.into());
        });
        Ok(self.commit(&self.attached.registrations())?)
    }

    /// Detaches an agent. Its token becomes invalid and its work moves to other agents.
    pub async fn detach(&self, name: AgentName) -> Result<(), FileError> {
        self.detach_where(|registration| registration.declared.name == name)
            .await
    }

    /// Detaches every agent that `token` authenticates.
    pub async fn detach_token(&self, token: &str) -> Result<(), FileError> {
        let token = tokens::id_of(token);
        self.detach_where(|registration| registration.token == token)
            .await
    }

    async fn detach_where(
        &self,
        is_detached: impl Fn(&AttachedRegistration) -> bool,
    ) -> Result<(), FileError> {
        let one_at_a_time = self.registrar.lock().await;
        let (detached, remaining): (Vec<_>, Vec<_>) = self
            .attached
            .registrations()
            .into_iter()
            .partition(is_detached);
        self.commit(&remaining)?;
        drop(one_at_a_time);
        if detached
            .iter()
            .any(|registration| registration.declared.on_event)
        {
            self.await_reconciled().await;
        }
        Ok(())
    }

    /// Detaches an agent and deletes its saved state, log and context. Returns `false` if the name
    /// is unknown.
    pub async fn forget(&self, name: AgentName) -> Result<bool, FileError> {
        let one_at_a_time = self.registrar.lock().await;
        let agents = self.agents_called(name);
        let was_subscriber = agents
            .iter()
            .any(|agent| self.attached.subscription(*agent).is_some());
        let mut with_state = agents.clone();
        with_state.retain(|agent| {
            self.attached
                .row(*agent)
                .is_none_or(|row| row.takes_calls())
        });

        self.commit(&self.registrations_without(name))?;
        for agent in with_state {
            self.attached.checkpoints().reset(agent, name)?;
        }
        drop(one_at_a_time);

        if was_subscriber {
            self.await_reconciled().await;
        }
        let had_context = self.attached.contexts().forget(name);
        Ok(had_context || !agents.is_empty())
    }

    fn agents_called(&self, name: AgentName) -> BTreeSet<AgentId> {
        let registered = self
            .attached
            .registrations()
            .into_iter()
            .map(|registration| (registration.agent, Some(registration.declared.name)));
        let checkpointed = self
            .attached
            .checkpoints()
            .rows()
            .into_iter()
            .map(|row| (row.agent, row.name));
        registered
            .chain(checkpointed)
            .filter(|(_, called)| *called == Some(name))
            .map(|(agent, _)| agent)
            .collect()
    }

    /// Chooses an agent id. The first choice is the id previously used under this name. The second
    /// is an unused id with neither saved state nor a quarantine.
    /// Otherwise a new id is registered.
    async fn choose_agent_id(
        &self,
        registrar: &mut Registrar,
        declared: &Declaration,
        taken: &[AttachedRegistration],
        quarantined: &BTreeSet<AgentId>,
    ) -> Result<AgentId, AttachError> {
        let checkpoints = self.attached.checkpoints();
        let taken: BTreeSet<AgentId> = taken
            .iter()
            .map(|registration| registration.agent)
            .collect();
        let is_lost = |agent: &AgentId| checkpoints.content(*agent).is_none();

        // Give lost checkpoints some time to be restored, because one of them may belong to this
        // name.
        let was_fenced = self.ledger.reader().store().fence() != Ok(None);
        let mut known_ids = self.ids_with(Some(declared.skill))?;
        for _ in 0..RESTORE_PAUSES {
            if known_ids.difference(&taken).any(is_lost) {
                tokio::time::sleep(RETRY_PAUSE).await;
                // Reload the ids, since the ledger may have caught up. An id missing from this set
                // would be treated as new, and its checkpoint erased.
                known_ids = self.ids_with(Some(declared.skill))?;
            }
        }

        let free = &known_ids - &taken;
        // Search for lost checkpoints first, so that one restored concurrently is found by at least
        // one of the two searches.
        let lost: Vec<AgentId> = free.iter().copied().filter(is_lost).collect();
        if let Some(agent) = self
            .agents_called(declared.name)
            .into_iter()
            .find(|agent| free.contains(agent))
        {
            return Ok(agent);
        }
        if let Some(agent) = checkpoints.find_in_backup(&self.replica_dir, &lost, declared.name)? {
            return Ok(agent);
        }

        // A fenced node restores no checkpoints, and the agent may be younger than the backup.
        if was_fenced && !lost.is_empty() {
            let reason =
                "this node is still restoring the state of its agents; try again in a minute";
            return Err(AttachError::Registration(reason.to_owned()));
        }

        let blank = free.difference(quarantined).copied().find(|agent| {
            checkpoints
                .content(*agent)
                .is_some_and(|it| it.state.is_empty())
        });
        let agent = match blank {
            Some(agent) => agent,
            None => {
                self.register_unused(registrar, declared, known_ids, &taken)
                    .await?
            }
        };
        checkpoints.assign(agent, declared.name)?;
        Ok(agent)
    }

    /// Registers an id that no other agent of this node uses. After a lost fork, the ledger hands
    /// out their ids again.
    async fn register_unused(
        &self,
        registrar: &mut Registrar,
        declared: &Declaration,
        mut known_ids: BTreeSet<AgentId>,
        taken: &BTreeSet<AgentId>,
    ) -> Result<AgentId, AttachError> {
        let capabilities = declared
            .skill
            .capabilities()
            .with(Capabilities::ACTUATE, declared.on_event);
        loop {
            let agent = first_id(
                &self
                    .register(registrar, 1, capabilities, &known_ids)
                    .await?,
            )?;
            if !taken.contains(&agent)
                && self
                    .attached
                    .checkpoints()
                    .is_free_for(agent, declared.name)
            {
                return Ok(agent);
            }
            known_ids.insert(agent);
        }
    }

    /// Chooses an id for each subscriber without slots. One that replaces a disconnected namesake
    /// keeps its id.
    async fn choose_subscriber_ids(
        &self,
        registrar: &mut Registrar,
        group: &[Declaration],
        taken: &[AttachedRegistration],
        quarantined: &BTreeSet<AgentId>,
    ) -> Result<Vec<AgentId>, AttachError> {
        // A subscriber that is replaced keeps its id, but no other one inherits a quarantine.
        let mut unavailable = quarantined.clone();
        for row in self.attached.rows() {
            unavailable.remove(&row.agent);
        }
        unavailable.extend(taken.iter().map(|registration| registration.agent));

        let mut known_ids = self.ids_with(None)?;
        let mut free = self
            .attached
            .checkpoints()
            .unnamed(&known_ids - &unavailable);

        while free.len() < group.len() {
            let capabilities = Capabilities::ATTACHED.union(Capabilities::ACTUATE);
            let added = self
                .register(
                    registrar,
                    group.len() - free.len(),
                    capabilities,
                    &known_ids,
                )
                .await?;
            known_ids.extend(added);
            // After a lost fork, the ledger hands out the ids of other agents again.
            free = self
                .attached
                .checkpoints()
                .unnamed(&known_ids - &unavailable);
        }

        let replaced = self
            .attached
            .rows()
            .into_iter()
            .filter(|row| free.remove(&row.agent));
        let previous: BTreeMap<AgentName, AgentId> =
            replaced.map(|row| (row.name, row.agent)).collect();

        let choose = |declared: &Declaration| {
            previous
                .get(&declared.name)
                .copied()
                .or_else(|| free.pop_first())
        };
        group
            .iter()
            .map(choose)
            .collect::<Option<_>>()
            .ok_or_else(conflicted)
    }

    /// Registers agents until at least `count` ids have their skill and are not in `known_ids`.
    /// Returns those ids.
    async fn register(
        &self,
        registrar: &mut Registrar,
        count: usize,
        capabilities: Capabilities,
        known_ids: &BTreeSet<AgentId>,
    ) -> Result<Vec<AgentId>, AttachError> {
        // Do not register while catching up with the ledger. The node could mistake an old agent id
        // for the new one and erase that agent's state.
        if let Some(reason) = self.ledger.health().stalled() {
            return Err(AttachError::Registration(reason));
        }

        // If the attach fails or is cancelled from here on, the new ids must lose their
        // subscriptions.
        self.is_reconciled.send_replace(false);
        let skill = Skill::of(capabilities);
        let class = skill.unwrap_or(Skill::Run).class();
        let find = || {
            self.ids_with(skill)
                .map(|all| Vec::from_iter(&all - known_ids))
        };

        let mut added = find()?;
        let mut failures = 0;
        while added.len() < count {
            let added_before = added.len();
            let submitted = registrar
                .add_agents(count - added_before, class, capabilities)
                .await;
            if let Err(error) = &submitted {
                tracing::debug!(%error, "could not add agents to the ledger");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            added = find()?;

            failures += usize::from(added.len() <= added_before);
            if failures == REGISTER_TRIES {
                submitted.map_err(|reason| AttachError::Registration(reason.to_string()))?;
                return Err(conflicted());
            }
        }
        Ok(added)
    }

    /// Returns the ledger records of this node's attached agents, including the detached ones.
    pub(super) fn records(&self) -> Result<Vec<AgentRecord>, StateError> {
        self.ledger.reader().read(|state| {
            let ranges = query::node(state, self.me)?
                .into_iter()
                .flat_map(|node| node.agents);
            let mut records = Vec::new();
            for agent in ranges.flat_map(|range| range.iter()) {
                let record = query::agent(state, agent)?;
                records.extend(
                    record.filter(|record| record.capabilities.contains(Capabilities::ATTACHED)),
                );
            }
            Ok(records)
        })
    }

    fn ids_with(&self, skill: Option<Skill>) -> Result<BTreeSet<AgentId>, StateError> {
        let records = self
            .records()?
            .into_iter()
            .filter(|record| Skill::of(record.capabilities) == skill);
        Ok(records.map(|record| record.id).collect())
    }

    /// Returns the registrations that `group` does not replace. Fails if one of its names is in
    /// use.
    fn registrations_beside(
        &self,
        group: &[Declaration],
    ) -> Result<Vec<AttachedRegistration>, AttachError> {
        let mut names = BTreeSet::new();
        if let Some(repeated) = group.iter().find(|declared| !names.insert(declared.name)) {
            return Err(AttachError::Duplicate(repeated.name));
        }

        let mut registrations = self.attached.registrations();
        let is_orphan = |agent| {
            registrations
                .iter()
                .any(|it| it.agent == agent && self.orphans.contains(&it.token))
        };
        let rows = self.attached.rows();
        if let Some(row) = rows
            .iter()
            .find(|row| row.is_present && names.contains(&row.name) && !is_orphan(row.agent))
        {
            return Err(AttachError::Taken(row.name));
        }

        registrations.retain(|registration| !names.contains(&registration.declared.name));
        Ok(registrations)
    }

    fn registrations_without(&self, name: AgentName) -> Vec<AttachedRegistration> {
        self.attached
            .registrations()
            .into_iter()
            .filter(|registration| registration.declared.name != name)
            .collect()
    }

    pub(super) fn commit(&self, registrations: &[AttachedRegistration]) -> Result<(), FileError> {
        private_file::save(&self.path, &registrations)?;
        self.attached.set_registrations(registrations);
        self.attached.registered().send_replace(());
        self.is_reconciled.send_replace(false);
        Ok(())
    }
}

fn validate(declared: &Declaration, free_slots: u64) -> Result<(), AttachError> {
    if declared
        .model
        .as_ref()
        .is_some_and(|model| agent_name_of(&model.id) != Ok(declared.name))
    {
        return Err(AttachError::ModelName(declared.name));
    }
    if declared.checks.agents().any(|name| name == declared.name) {
        return Err(AttachError::ChecksItself(declared.name));
    }

    within(
        "the number of tools",
        declared.tools.len() as u64,
        0,
        TOOLS_MAX as u64,
    )?;
    within(
        "slots",
        u64::from(declared.slots),
        u64::from(!declared.on_event),
        free_slots,
    )?;
    within("lease_ms", declared.lease_ms, LEASE_MS_MIN, LEASE_MS_MAX)?;
    within(
        "allow.length",
        declared.allow.0.len() as u64,
        0,
        ALLOWED_MAX,
    )?;

    let is_model = declared.skill == Skill::Infer || declared.model.is_some();
    if declared.on_event && (is_model || !declared.tools.is_empty()) {
        return Err(AttachError::CannotSubscribe(declared.name));
    }
    if !declared.takes_calls() && declared.skill != Skill::Run {
        return Err(AttachError::SkillWithoutSlots {
            name: declared.name,
            skill: declared.skill,
        });
    }

    match declared.events_per_hour {
        Some(_) if !declared.on_event => Err(AttachError::NotSubscribed(declared.name)),
        Some(limit) => within("events_per_hour", u64::from(limit), 1, EVENTS_PER_HOUR_MAX),
        None => Ok(()),
    }
}

fn first_id(agents: &[AgentId]) -> Result<AgentId, AttachError> {
    agents.first().copied().ok_or_else(conflicted)
}

fn conflicted() -> AttachError {
    AttachError::Registration(
        "conflicted with other registrations from this node; try again".to_owned(),
    )
}

fn within(field: &'static str, value: u64, min: u64, max: u64) -> Result<(), AttachError> {
    if (min..=max).contains(&value) {
        Ok(())
    } else {
        Err(AttachError::OutOfRange {
            field,
            value,
            min,
            max,
        })
    }
}
