//! Freezes and thaws: signed by operators, effective when received, recorded on the ledger.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::FreezeRecord;
use crate::features::topology::{AgentRecord, ClusterRecord, SectorRecord};
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::rejection::{Rejection, within};
use crate::types::{Scope, TimeMs};
use crate::working::{Call, Stop, Working};

/// Bytes of a reason, at most.
pub const MAX_REASON_BYTES: usize = 256;
/// The longest a freeze lasts: 72 h.
pub const MAX_FREEZE_MS: u64 = 72 * 3_600 * 1_000;

/// Stops a part of the mesh until a time.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Freeze {
    /// What stops.
    pub scope: Scope,
    /// Why, 1 to [`MAX_REASON_BYTES`].
    pub reason: String,
    /// Ends by itself; at most [`MAX_FREEZE_MS`] after the block it is recorded in.
    pub until: TimeMs,
}

/// Lifts the freeze of exactly this scope.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Thaw {
    /// As it was frozen.
    pub scope: Scope,
    /// Why, 1 to [`MAX_REASON_BYTES`].
    pub reason: String,
}

/// A scope was frozen.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{scope} frozen until {until}")]
pub struct Frozen {
    pub scope: Scope,
    /// Until when.
    pub until: TimeMs,
}

/// A scope was thawed.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{scope} thawed")]
pub struct Thawed {
    pub scope: Scope,
}

impl Freeze {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Frozen, Stop> {
        check_order(working, call, &self.reason)?;
        check_scope(working, &self.scope)?;
        let (deadline, time, latest) = (self.until, working.now, working.now.plus_ms(MAX_FREEZE_MS));
        if deadline <= time {
            return Err(Rejection::DeadlinePassed { deadline, time }.into());
        }
        if deadline > latest {
            return Err(Rejection::DeadlineTooFar { deadline, latest }.into());
        }
        let key = FreezeRecord::key(&self.scope);
        let before: Option<FreezeRecord> = working.read(&key)?;
        let since = before.map_or(time, |freeze| freeze.since);
        let record =
            FreezeRecord { scope: self.scope, reason: self.reason.clone(), since, until: self.until, order: call.id };
        working.write(key, &record);
        working.schedule(self.until, &Due::FreezeEnds(self.scope));
        if self.scope == Scope::Global {
            working.globals_mut().frozen_since = Some(since);
        }
        Ok(Frozen { scope: self.scope, until: self.until })
    }
}

impl Thaw {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Thawed, Stop> {
        check_order(working, call, &self.reason)?;
        if working.get(&FreezeRecord::key(&self.scope))?.is_none() {
            return Err(Rejection::NotFrozen(self.scope).into());
        }
        lift(working, &self.scope);
        Ok(Thawed { scope: self.scope })
    }
}

/// Ends a freeze whose time is over; one that was renewed meanwhile stays.
pub(crate) fn expire(working: &mut Working<'_>, scope: &Scope, events: &mut Vec<DueEvent>) -> Result<(), Stop> {
    let freeze: Option<FreezeRecord> = working.read(&FreezeRecord::key(scope))?;
    if freeze.is_some_and(|freeze| freeze.until <= working.now) {
        lift(working, scope);
        events.push(DueEvent::FreezeEnded { scope: *scope });
    }
    Ok(())
}

fn lift(working: &mut Working<'_>, scope: &Scope) {
    working.remove(FreezeRecord::key(scope));
    if *scope == Scope::Global {
        let now = working.now;
        let globals = working.globals_mut();
        globals.frozen_ms = globals.frozen_ms_at(now);
        globals.frozen_since = None;
    }
}

fn check_order(working: &Working<'_>, call: &Call<'_>, reason: &str) -> Result<(), Rejection> {
    within("reason (bytes)", reason.len() as u64, 1, MAX_REASON_BYTES as u64)?;
    let operators = &working.chain.operators;
    // Every signature in the envelope was verified; what counts here is whose they are.
    let signed = call.signatures.iter().filter(|keyed| operators.keys.contains(&keyed.key)).count() as u64;
    let threshold = u64::from(operators.threshold);
    if signed < threshold {
        return Err(Rejection::NotEnoughOperators { found: signed, threshold });
    }
    Ok(())
}

fn check_scope(working: &Working<'_>, scope: &Scope) -> Result<(), Stop> {
    let exists = match scope {
        Scope::Global => true,
        Scope::Sector(sector) => working.read::<SectorRecord>(&SectorRecord::key(*sector))?.is_some(),
        Scope::Cluster(cluster) => working.read::<ClusterRecord>(&ClusterRecord::key(*cluster))?.is_some(),
        Scope::Agent(agent) => working.read::<AgentRecord>(&AgentRecord::key(*agent))?.is_some(),
    };
    if exists { Ok(()) } else { Err(Rejection::UnknownScope(*scope).into()) }
}
