//! Attaching and detaching. The ledger forgets no agent, so one that was detached leaves its seat to the next of the same skill.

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
use crate::join::Registrar;

const FILE: &str = "agents.json";
/// Slots of all agents together. Two requests may wait for each, which leaves half of the API's places to others.
const SLOTS_MAX: u64 = 256;
const LEASE_MS_MIN: u64 = 3_000;
const LEASE_MS_MAX: u64 = 3_600_000;
/// A registration may lose its nonce to another transaction of the node.
const REGISTER_TRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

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
    pub fn open(folder: &Path, me: NodeId, ledger: LedgerHandle, registrar: Registrar) -> Result<Self, FileError> {
        let path = folder.join(FILE);
        let attached = Attached::new(store::load(&path)?);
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
        let agent = self.free_agent(&mut registrar, declared.skill, &seats).await?;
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

    async fn free_agent(
        &self,
        registrar: &mut Registrar,
        skill: Skill,
        taken: &[Seat],
    ) -> Result<AgentId, AttachError> {
        let find = || self.ledger.read(|state| find_free(state, self.me, skill, taken));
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

fn find_free(state: &dyn StateRead, me: NodeId, skill: Skill, taken: &[Seat]) -> Result<Option<AgentId>, StateError> {
    let hosted = query::node(state, me)?.into_iter().flat_map(|node| node.agents).flat_map(|range| range.iter());
    for agent in hosted.filter(|agent| taken.iter().all(|seat| seat.agent != *agent)) {
        if query::agent(state, agent)?.is_some_and(|record| Skill::of(record.capabilities) == Some(skill)) {
            return Ok(Some(agent));
        }
    }
    Ok(None)
}

fn within(field: &'static str, value: u64, min: u64, max: u64) -> Result<(), AttachError> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(AttachError::OutOfRange { field, value, min, max }) }
}
