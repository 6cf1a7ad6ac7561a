//! The emergencies of one region.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::defence::Defence;
use crate::state::keyspace::key;
use crate::types::{AccountId, Disaster, Region, TimeMs};
use crate::working::WorkingState;

/// Minimum number of oracle signals that can form a majority for an emergency.
const MIN_SIGNALS: usize = 2;

/// Maps each kind of disaster to its state in one region. The kinds are independent.
///
/// The stored record is as of its last signal. Read it with [`crate::query::emergency`], which
/// counts only the current oracles.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct EmergencyRecord(pub BTreeMap<Disaster, Emergency>);

/// The signals for one kind of disaster, and their result.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Emergency {
    /// Maps each oracle to the end that it signalled.
    pub signals: BTreeMap<AccountId, TimeMs>,
    /// The latest time that enough signals cover. `None` if there are too few.
    pub until: Option<TimeMs>,
}

impl EmergencyRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cE";

    pub(crate) fn key(region: Region) -> Vec<u8> {
        key(Self::PREFIX, &[region.as_str().as_bytes()])
    }

    /// Drops expired signals and those of former oracles, and derives the end of each emergency
    /// from the rest.
    pub(crate) fn recount(
        &mut self,
        working: &WorkingState<'_>,
        oracles: &[AccountId],
        now: TimeMs,
    ) {
        let rank = Emergency::signals_needed(working, oracles.len()).saturating_sub(1);
        for emergency in self.0.values_mut() {
            emergency
                .signals
                .retain(|oracle, until| oracles.contains(oracle) && now < *until);
            let mut ends: Vec<TimeMs> = emergency.signals.values().copied().collect();
            ends.sort_unstable();
            emergency.until = ends.into_iter().rev().nth(rank);
        }
        self.0.retain(|_, emergency| !emergency.signals.is_empty());
    }

    /// Returns whether an emergency of any kind is active.
    pub fn is_active(&self, now: TimeMs) -> bool {
        self.0
            .values()
            .any(|emergency| emergency.active_until(now).is_some())
    }
}

impl Emergency {
    /// Returns the number of signals that an emergency needs.
    pub(crate) fn signals_needed(working: &WorkingState<'_>, oracles: usize) -> usize {
        if Defence::EmergencyMajority.is_on() {
            working.majority(oracles, MIN_SIGNALS)
        } else {
            1
        }
    }

    /// Returns the end time if the emergency is active.
    pub fn active_until(&self, now: TimeMs) -> Option<TimeMs> {
        self.until.filter(|until| now < *until)
    }
}
