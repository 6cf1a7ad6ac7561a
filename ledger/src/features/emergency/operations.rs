//! Climate emergencies. Several oracles or guardians must agree to declare or lift an emergency. An emergency also
//! expires automatically.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{EmergencyKind, EmergencyRecord, EmergencySignal};
use crate::features::governance::ElectedRole;
use crate::features::quota::draw;
use crate::parameters::Parameter;
use crate::rejection::{Field, Limit, Rejection, within};
use crate::types::{AccountId, Region, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Lifetime of an emergency signal: one hour.
pub const SIGNAL_MS: u64 = 3_600_000;
/// Maximum duration of an emergency without new signals: one week.
pub const MAX_EMERGENCY_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// Maximum length of an emergency kind, in bytes.
pub const MAX_KIND_BYTES: usize = 64;
/// Maximum number of emergency kinds that are signalled or active in one region.
pub const MAX_KINDS: usize = 8;

/// Signals the start or end of an emergency in a region. The change takes effect once enough matching signals arrive
/// within an hour.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SignalEmergency {
    pub region: Region,
    /// The kind of emergency, such as `flood`. 1 to [`MAX_KIND_BYTES`] bytes.
    pub kind: String,
    /// End time, at most [`MAX_EMERGENCY_MS`] ahead. `None` signals that the emergency is over.
    pub until: Option<TimeMs>,
}

/// An emergency signal was recorded.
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
#[error("{}", match until {
    Some(until) => format!("emergency in {region} until {until}"),
    None => format!("{signals} matching signals for {region}, no active emergency"),
})]
pub struct EmergencySignalled {
    pub region: Region,
    /// Number of matching signals.
    pub signals: u64,
    /// End of the emergency, if it is active.
    pub until: Option<TimeMs>,
}

impl SignalEmergency {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call<'_>,
    ) -> Result<EmergencySignalled, ExecError> {
        within(Field::EmergencyKind, self.kind.len() as u64, 1, MAX_KIND_BYTES as u64)?;
        let (time, latest) = (working.now, working.now.plus_ms(MAX_EMERGENCY_MS));
        if let Some(deadline) = self.until {
            if deadline <= time {
                return Err(Rejection::DeadlinePassed { deadline, time }.into());
            }
            if deadline > latest {
                return Err(Rejection::DeadlineTooFar { deadline, latest }.into());
            }
        }
        if !working.holds(ElectedRole::Guardian, &call.account)? {
            working.must_hold(ElectedRole::Oracle, &call.account)?;
        }
        let key = EmergencyRecord::key(self.region);
        let mut record: EmergencyRecord = working.read(&key)?.unwrap_or_default();
        let was = record.in_force_until(time);
        record.forget_stale(time);
        let others = record.0.keys().filter(|kind| **kind != self.kind).count();
        if others >= MAX_KINDS {
            let (what, max) = (Limit::EmergencyKinds(self.region), MAX_KINDS as u64);
            return Err(Rejection::TooMany { what, found: others as u64, max }.into());
        }
        let needed = working.parameter(Parameter::EmergencySignals);
        let kind = record.0.entry(self.kind.clone()).or_default();
        let signals = kind.count(call.account, EmergencySignal { until: self.until, at: time }, needed);
        let until = kind.in_force_until(time);
        record.forget_stale(time);
        let is = record.in_force_until(time);
        if record.0.is_empty() {
            working.remove(key);
        } else {
            working.write(key, &record);
        }
        if is != was {
            draw::emergency_changed(working, self.region)?;
        }
        Ok(EmergencySignalled { region: self.region, signals, until })
    }
}

impl EmergencyRecord {
    /// Drops expired signals. Then drops each kind of emergency that is inactive and has no signals left.
    fn forget_stale(&mut self, now: TimeMs) {
        for kind in self.0.values_mut() {
            kind.signals.retain(|_, signal| now.since_ms(signal.at) <= SIGNAL_MS);
        }
        self.0.retain(|_, kind| !kind.signals.is_empty() || kind.in_force_until(now).is_some());
    }
}

impl EmergencyKind {
    /// Records a signal and returns the number of matching signals. Once `needed` signals match, the emergency is
    /// declared or lifted.
    fn count(&mut self, account: AccountId, word: EmergencySignal, needed: u64) -> u64 {
        self.signals.insert(account, word);
        let ends = self.signals.values().map(|signal| signal.until);
        let alike: Vec<Option<TimeMs>> = ends.filter(|end| end.is_some() == word.until.is_some()).collect();
        let signals = alike.len() as u64;
        if signals >= needed {
            // Use the earliest signalled end time, or `None` if the signals lift the emergency.
            self.until = alike.into_iter().flatten().min();
            self.signals.clear();
        }
        signals
    }
}
