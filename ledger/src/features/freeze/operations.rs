//! Freeze and thaw operations. Operators sign them, nodes apply them on receipt, and the ledger records them.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::FreezeRecord;
use crate::features::topology::{AgentRecord, ClusterRecord, SectorRecord};
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::rejection::{Field, Rejection, within};
use crate::types::{Scope, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum length of a reason, in bytes.
pub const MAX_REASON_BYTES: usize = 256;
/// Maximum duration of a freeze: 72 hours.
pub const MAX_FREEZE_MS: u64 = 72 * 3_600 * 1_000;

/// Freezes a part of the mesh until a given time.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Freeze {
    /// The part of the mesh to freeze.
    pub scope: Scope,
    /// The reason, 1 to [`MAX_REASON_BYTES`] bytes.
    pub reason: String,
    /// Time at which the freeze expires. At most [`MAX_FREEZE_MS`] after the block that records it.
    pub until: TimeMs,
}

/// Lifts a freeze. The scope must exactly match the frozen scope.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Thaw {
    /// The scope, exactly as it was frozen.
    pub scope: Scope,
    /// The reason, 1 to [`MAX_REASON_BYTES`] bytes.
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
    /// Time at which the freeze expires.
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
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Frozen, ExecError> {
        check_command(working, call, &self.reason)?;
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
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Thawed, ExecError> {
        check_command(working, call, &self.reason)?;
        if working.get(&FreezeRecord::key(&self.scope))?.is_none() {
            return Err(Rejection::NotFrozen(self.scope).into());
        }
        lift(working, &self.scope);
        Ok(Thawed { scope: self.scope })
    }
}

/// Lifts an expired freeze, unless it has been renewed.
pub(crate) fn expire(
    working: &mut WorkingState<'_>,
    scope: &Scope,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let freeze: Option<FreezeRecord> = working.read(&FreezeRecord::key(scope))?;
    if freeze.is_some_and(|freeze| freeze.until <= working.now) {
        lift(working, scope);
        events.push(DueEvent::FreezeEnded { scope: *scope });
    }
    Ok(())
}

fn lift(working: &mut WorkingState<'_>, scope: &Scope) {
    working.remove(FreezeRecord::key(scope));
    if *scope == Scope::Global {
        let now = working.now;
        let globals = working.globals_mut();
        globals.frozen_ms = globals.frozen_ms_at(now);
        globals.frozen_since = None;
    }
}

fn check_command(working: &WorkingState<'_>, call: &Call<'_>, reason: &str) -> Result<(), Rejection> {
    within(Field::Reason, reason.len() as u64, 1, MAX_REASON_BYTES as u64)?;
    let operators = &working.chain.operators;
    // The signatures are already verified, so it is enough to count the operator keys.
    let signed = call.signatures.iter().filter(|keyed| operators.keys.contains(&keyed.key)).count() as u64;
    let threshold = u64::from(operators.threshold);
    if signed < threshold {
        return Err(Rejection::NotEnoughOperators { found: signed, threshold });
    }
    Ok(())
}

fn check_scope(working: &WorkingState<'_>, scope: &Scope) -> Result<(), ExecError> {
    let exists = match scope {
        Scope::Global => true,
        Scope::Sector(sector) => working.read::<SectorRecord>(&SectorRecord::key(*sector))?.is_some(),
        Scope::Cluster(cluster) => working.read::<ClusterRecord>(&ClusterRecord::key(*cluster))?.is_some(),
        Scope::Agent(agent) => working.read::<AgentRecord>(&AgentRecord::key(*agent))?.is_some(),
    };
    if exists { Ok(()) } else { Err(Rejection::UnknownScope(*scope).into()) }
}
