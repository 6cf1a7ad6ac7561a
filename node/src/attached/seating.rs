//! Attaching and detaching. The ledger forgets no agent, so one that was detached leaves its seat to the next of the same skill, unless it
//! left a state there.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::agents::{AttachAnswer, Declaration};
use mesh30k_core::attached::{AgentName, Skill};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_ledger_service::LedgerHandle;
use tokio::sync::Mutex;

use super::attachment::Seat;
use super::handle::Attached;
use super::store::{self, FileError};
use super::tokens::{self, TokenError};
use crate::checkpoints::Checkpoints;
use crate::join::Registrar;

const FILE: &str = "agents.json";
/// Slots of all agents together. Two requests may wait for each, which leaves half of the API's places to others.
const SLOTS_MAX: u64 = 256;
const LEASE_MS_MIN: u64 = 3_000;
const LEASE_MS_MAX: u64 = 3_600_000;
/// A registration may lose its nonce to another transaction of the node.
const REGISTER_TRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// So many pauses a seat is waited for whose checkpoint is being restored: it may be that of the name that comes.
const RESTORE_PAUSES: usize = 20;

/// Why an agent was not attached.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    #[error("a program is attached as {0} already; choose another name, or `mesh30k agent detach {0}`")]
    Taken(AgentName),
    #[error("`{field}` is {value}, and can be {min} to {max} here")]
    OutOfRange { field: &'static str, value: u64, min: u64, max: u64 },
    #[error("the ledger did not take the agent: {0}")]
    Registration(String),
    #[error("the ledger can't be read")]
    State(#[from] StateError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Gives agents their seats. Clones are the same.
#[derive(Clone)]
pub struct Seating {
    me: NodeId,
    path: PathBuf,
    ledger: LedgerHandle,
    attached: Attached,
    /// Held for the whole of a change: one at a time.
    registrar: Arc<Mutex<Registrar>>,
}

impl Seating {
    /// Seats those again who were attached when the node last ran.
    ///
    /// # Errors
    /// A file that can't be read.
    pub fn open(
        folder: &Path,
        me: NodeId,
        ledger: LedgerHandle,
        registrar: Registrar,
        checkpoints: Checkpoints,
    ) -> Result<Self, FileError> {
        let path = folder.join(FILE);
        let attached = Attached::new(store::load(&path)?, checkpoints);
        Ok(Self { me, path, ledger, attached, registrar: Arc::new(Mutex::new(registrar)) })
    }

    #[must_use]
    pub const fn attached(&self) -> &Attached {
        &self.attached
    }

    /// Attaches an agent, in the place of one of its name whose program is gone.
    ///
    /// # Errors
    /// [`AttachError`].
    pub async fn attach(&self, declared: Declaration) -> Result<AttachAnswer, AttachError> {
        let mut registrar = self.registrar.lock().await;
        if self.attached.rows().iter().any(|row| row.name == declared.name && row.is_present) {
            return Err(AttachError::Taken(declared.name));
        }
        let mut seats = self.seats_without(declared.name);
        let slots: u64 = seats.iter().map(|seat| u64::from(seat.declared.slots)).sum();
        within("slots", u64::from(declared.slots), 1, SLOTS_MAX.saturating_sub(slots))?;
        within("lease_ms", declared.lease_ms, LEASE_MS_MIN, LEASE_MS_MAX)?;
        let agent = self.seat_for(&mut registrar, &declared, &seats).await?;
        let token = tokens::fresh()?;
        seats.push(Seat { agent, token: tokens::id_of(&token), declared });
        self.commit(&seats)?;
        Ok(AttachAnswer { agent, token })
    }

    /// Detaches an agent: its token opens nothing more, and its work goes on elsewhere.
    ///
    /// # Errors
    /// A file that can't be written.
    pub async fn detach(&self, name: AgentName) -> Result<(), FileError> {
        let _one_at_a_time = self.registrar.lock().await;
        self.commit(&self.seats_without(name))
    }

    /// Drops the state and the log that a name left, and detaches it; false if there is nothing of that name.
    ///
    /// # Errors
    /// A file that can't be written.
    pub async fn forget(&self, name: AgentName) -> Result<bool, FileError> {
        let _one_at_a_time = self.registrar.lock().await;
        let agents = self.agents_called(name);
        self.commit(&self.seats_without(name))?;
        agents.iter().try_for_each(|agent| self.attached.checkpoints().reset(*agent, name))?;
        Ok(!agents.is_empty())
    }

    fn agents_called(&self, name: AgentName) -> BTreeSet<AgentId> {
        let seated = self.attached.seats().into_iter().map(|seat| (seat.agent, Some(seat.declared.name)));
        let kept = self.attached.checkpoints().rows().into_iter().map(|row| (row.agent, row.name));
        seated.chain(kept).filter(|(_, called)| *called == Some(name)).map(|(agent, _)| agent).collect()
    }

    /// The seat that the name had, else one without a state, else a new one.
    async fn seat_for(
        &self,
        registrar: &mut Registrar,
        declared: &Declaration,
        taken: &[Seat],
    ) -> Result<AgentId, AttachError> {
        let checkpoints = self.attached.checkpoints();
        let known = self.ledger.read(|state| seats_of(state, self.me, declared.skill))?;
        let mut free = known.clone();
        free.retain(|agent| taken.iter().all(|seat| seat.agent != *agent));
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
        // A node that catches up would take an old seat for the new one, and wipe its state.
        if let Some(reason) = self.ledger.stalled() {
            return Err(AttachError::Registration(reason));
        }
        let all = || self.ledger.read(|state| seats_of(state, self.me, skill));
        let find = || all().map(|all| all.into_iter().rfind(|agent| !known.contains(agent)));
        let mut failure = "other registrations of this node came between; try again".to_owned();
        for _ in 0..REGISTER_TRIES {
            if let Some(agent) = find()? {
                return Ok(agent);
            }
            if let Err(reason) = registrar.add_agent(skill.class(), skill.capabilities()).await {
                failure = reason;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        find()?.ok_or(AttachError::Registration(failure))
    }

    fn seats_without(&self, name: AgentName) -> Vec<Seat> {
        self.attached.seats().into_iter().filter(|seat| seat.declared.name != name).collect()
    }

    fn commit(&self, seats: &[Seat]) -> Result<(), FileError> {
        store::save(&self.path, &seats)?;
        self.attached.set_seats(seats);
        Ok(())
    }
}

fn seats_of(state: &dyn StateRead, me: NodeId, skill: Skill) -> Result<Vec<AgentId>, StateError> {
    let mut seats = Vec::new();
    for agent in query::node(state, me)?.into_iter().flat_map(|node| node.agents).flat_map(|range| range.iter()) {
        if query::agent(state, agent)?.is_some_and(|record| Skill::of(record.capabilities) == Some(skill)) {
            seats.push(agent);
        }
    }
    Ok(seats)
}

fn within(field: &'static str, value: u64, min: u64, max: u64) -> Result<(), AttachError> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(AttachError::OutOfRange { field, value, min, max }) }
}
