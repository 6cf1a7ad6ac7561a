//! Grace period for hosts that are missing from a survey.
//!
//! A busy machine, or one on Wi-Fi, misses surveys now and then. For a limited time it still counts
//! as a host that can give a second opinion, so that a short pause does not make the failures of a
//! broken host final.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::FailureCode;

use super::Coverage;
use crate::schedule::{Candidate, CandidateId};

/// A task waits this long for a missing host. The time counts once for each absence, and not for
/// each part, so a host that has left delays a sweep only once.
pub const ABSENCE_MAX_MS: u64 = 60_000;

/// The hosts that a task has heard of, and which of them are missing.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// The first survey that has missed each host, or `None` if the latest has found it.
    missing_since: BTreeMap<CandidateId, Option<TimeMs>>,
    /// The first of the latest surveys that have all ended before every host had answered.
    partial_since: Option<TimeMs>,
    surveyed: TimeMs,
}

impl Absences {
    pub(super) fn on_survey(&mut self, found: &[Candidate], coverage: &Coverage, now: TimeMs) {
        self.surveyed = now;
        self.partial_since = self
            .partial_since
            .or(Some(now))
            .filter(|_| coverage.is_partial);

        // A host that declines, drains or is frozen will not be back soon.
        let gone: BTreeSet<_> = coverage
            .refusals
            .iter()
            .filter(|(_, it)| !matches!(it.code, FailureCode::Unavailable | FailureCode::Busy))
            .map(|(host, _)| *host)
            .collect();
        for on in &coverage.silent {
            self.missing_since.entry(*on).or_default();
        }
        self.missing_since.retain(|on, _| !gone.contains(&on.host));

        for since in self.missing_since.values_mut() {
            since.get_or_insert(now);
        }
        self.missing_since
            .extend(found.iter().map(|candidate| (candidate.id, None)));
    }

    /// Returns the missing hosts that are within their grace period.
    pub(super) fn awaited(&self) -> impl Iterator<Item = CandidateId> {
        self.missing_since
            .iter()
            .filter(|(_, since)| since.is_some_and(|since| self.is_recent(since)))
            .map(|(on, _)| *on)
    }

    /// Returns whether the surveys have been partial for longer than the grace period.
    pub(super) fn has_given_up_on_survey(&self) -> bool {
        self.partial_since
            .is_some_and(|since| !self.is_recent(since))
    }

    fn is_recent(&self, since: TimeMs) -> bool {
        self.surveyed.since_ms(since) < ABSENCE_MAX_MS
    }
}
