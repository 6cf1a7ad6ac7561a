//! Signalling an emergency.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Emergency, EmergencyRecord};
use crate::types::{Disaster, ElectedRole, Region, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum duration of a signal: one week.
pub const MAX_EMERGENCY_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// Signals an emergency in a region, and replaces the sender's earlier signal. The sender must be
/// an oracle.
///
/// An emergency is active while the signals of more than half of the current oracles cover the
/// current time. A minority can therefore neither declare an emergency, nor shorten one that a
/// majority supports. It takes at least two signals, unless one party runs the network.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct SignalEmergency {
    pub region: Region,
    pub kind: Disaster,
    /// End time, at most [`MAX_EMERGENCY_MS`] ahead. `None` withdraws the sender's signal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<TimeMs>,
}

/// An emergency signal was recorded.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{}", match until {
    Some(until) => format!("emergency in {region} until {until}"),
    None => format!("no emergency in {region}: {signals} of the {needed} signals needed"),
})]
pub struct EmergencySignalled {
    pub region: Region,
    /// Number of unexpired signals of this kind.
    pub signals: u64,
    /// Number of signals that an emergency needs.
    pub needed: u64,
    /// End of the emergency, if it is active.
    pub until: Option<TimeMs>,
}

impl SignalEmergency {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<EmergencySignalled, ExecError> {
        let key = EmergencyRecord::key(self.region);
        let now = working.now;
        if let Some(until) = self.until {
            working.must_be_ahead(until, now.plus_ms(MAX_EMERGENCY_MS))?;
        }
        working.must_hold(ElectedRole::Oracle, &call.account)?;

        let oracles = working.holders(ElectedRole::Oracle)?;
        let mut record: EmergencyRecord = working.read(&key)?.unwrap_or_default();
        record
            .0
            .entry(self.kind)
            .or_default()
            .signals
            .insert(call.account, self.until.unwrap_or(now));
        record.recount(working, &oracles, now);

        let emergency = record.0.get(&self.kind);
        let signals = emergency.map_or(0, |emergency| emergency.signals.len()) as u64;
        let until = emergency.and_then(|emergency| emergency.until);
        let needed = Emergency::signals_needed(working, oracles.len()) as u64;

        if record.0.is_empty() {
            working.remove(key);
        } else {
            working.write(key, &record);
        }
        Ok(EmergencySignalled {
            region: self.region,
            signals,
            needed,
            until,
        })
    }
}
