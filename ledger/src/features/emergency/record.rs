//! Climate emergencies.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::state::keyspace::key;
use crate::types::{AccountId, Region, TimeMs};

/// Maps each kind of emergency to its state in one region. Kinds such as flood and fire are independent.
#[derive(Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EmergencyRecord(pub BTreeMap<String, EmergencyKind>);

impl EmergencyRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cE";

    pub(crate) fn key(region: Region) -> Vec<u8> {
        key(Self::PREFIX, &[region.as_str().as_bytes()])
    }
}

/// The signals and state of one kind of emergency.
#[derive(Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct EmergencyKind {
    /// Maps each oracle or guardian to its latest signal.
    pub signals: BTreeMap<AccountId, EmergencySignal>,
    /// End of the emergency. `None` if it was never declared or has been lifted.
    pub until: Option<TimeMs>,
}

/// One oracle's or guardian's signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct EmergencySignal {
    /// Proposed end time, or `None` to lift the emergency.
    pub until: Option<TimeMs>,
    /// Block time of the signal.
    pub at: TimeMs,
}

impl EmergencyRecord {
    /// Returns the latest end time of any active emergency.
    #[must_use]
    pub fn in_force_until(&self, now: TimeMs) -> Option<TimeMs> {
        self.0.values().filter_map(|kind| kind.in_force_until(now)).max()
    }

    /// Returns whether an emergency of any kind is active.
    #[must_use]
    pub fn is_in_force(&self, now: TimeMs) -> bool {
        self.in_force_until(now).is_some()
    }
}

impl EmergencyKind {
    /// Returns the end time if the emergency is active.
    #[must_use]
    pub fn in_force_until(&self, now: TimeMs) -> Option<TimeMs> {
        self.until.filter(|until| now < *until)
    }
}
