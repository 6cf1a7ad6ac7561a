//! Detects a broken host, which fails parts that succeed elsewhere.
//!
//! A failure may be caused by the input or by the host, and a host that fails quickly would attract
//! most of a task. A host therefore gets only a few parts until one succeeds or has run for a
//! while, and its first failures get a second opinion from another host. The failures of a trusted
//! host are final, so most bad inputs run only once.

mod handle;

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::TimeMs;

pub use self::handle::ProbationHandle;
use crate::schedule::CandidateId;

/// Maximum number of parts that a host on probation is running or is suspected of having failed.
const TRIAL_PARTS: u32 = 4;
/// A host on probation may get more than [`TRIAL_PARTS`] once a part has run there for this long,
/// and for twice as long as its slowest failure.
const TRIAL_MS: u64 = 3_000;
/// This many consecutive failures put a host back on probation. If other hosts confirm this many
/// failures, the inputs are at fault, and the host is trusted.
const STREAK: u32 = 3;
/// Maximum number of hosts whose opinion a part gets.
const OPINIONS_MAX: usize = 3;
/// A broken host gets one more task (a *parole*) after this time, because it may have been repaired
/// while the queue drains.
const PAROLE_MS: u64 = 600_000;
/// [`PAROLE_MS`] doubles with each parole, up to this limit, because a failed parole on the only
/// host fails its task.
const PAROLE_MS_MAX: u64 = 8 * PAROLE_MS;

/// What one task, or one class of queued tasks, has learned about its hosts.
#[derive(Clone, Debug, Default)]
struct Probation {
    hosts: BTreeMap<CandidateId, Evidence>,
    /// The hosts that have failed each part that has not ended yet.
    suspects: BTreeMap<u64, BTreeSet<CandidateId>>,
}

/// What a host has done since its last success.
#[derive(Clone, Copy, Debug, Default)]
struct Evidence {
    has_succeeded: bool,
    failures: u32,
    /// The failed parts that then succeeded elsewhere.
    refuted: u32,
    /// The failed parts that also failed elsewhere.
    confirmed: u32,
    longest_run_ms: u64,
    slowest_failure_ms: u64,
    broken_since: Option<TimeMs>,
    /// How often the host was given another trial after it was found broken.
    paroles: u32,
}

/// How much a host's opinion is worth, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Credibility {
    OnlyFailed,
    Unknown,
    Proven,
}

impl Probation {
    /// Returns whether a host that has `placed` parts may get `part` too.
    fn admits(&self, part: u64, on: CandidateId, placed: u32) -> bool {
        let evidence = self.evidence(on);
        let trial_ms = TRIAL_MS.max(evidence.slowest_failure_ms.saturating_mul(2));
        let seems_healthy = evidence.refuted == 0 && evidence.longest_run_ms >= trial_ms;
        // A part that needs a second opinion is always admitted. Otherwise, hosts that have all
        // reached their limit could never review each other's failures.
        if self.is_trusted(on) || seems_healthy || self.suspects.contains_key(&part) {
            return true;
        }
        self.suspected(on)
            < TRIAL_PARTS
                .saturating_sub(placed)
                .saturating_sub(evidence.refuted) as usize
    }

    fn is_broken(&self, on: CandidateId) -> bool {
        self.evidence(on).refuted >= TRIAL_PARTS
    }

    /// Returns whether a host's failures need no second opinion.
    fn is_trusted(&self, on: CandidateId) -> bool {
        let Evidence {
            has_succeeded,
            failures,
            refuted,
            confirmed,
            ..
        } = self.evidence(on);
        refuted == 0 && (confirmed >= STREAK || has_succeeded && failures < STREAK)
    }

    fn credibility(&self, on: CandidateId) -> Credibility {
        match self.evidence(on) {
            Evidence {
                has_succeeded: true,
                refuted: 0,
                ..
            } => Credibility::Proven,
            Evidence { failures: 0, .. } => Credibility::Unknown,
            _ => Credibility::OnlyFailed,
        }
    }

    /// Returns whether a run on this host would tell more about a failed part.
    fn can_review(&self, part: u64, on: CandidateId) -> bool {
        let Some(suspects) = self.suspects.get(&part) else {
            return false;
        };
        let is_useful = suspects.len() == 1 || self.credibility(on) > Credibility::OnlyFailed;
        is_useful && suspects.len() < OPINIONS_MAX && !suspects.contains(&on)
    }

    fn on_running(&mut self, on: CandidateId, run_ms: u64) {
        let evidence = self.hosts.entry(on).or_default();
        evidence.longest_run_ms = evidence.longest_run_ms.max(run_ms);
    }

    fn on_failure(&mut self, part: u64, on: CandidateId, run_ms: u64) {
        let evidence = self.hosts.entry(on).or_default();
        evidence.failures = evidence.failures.saturating_add(1);
        evidence.slowest_failure_ms = evidence.slowest_failure_ms.max(run_ms);
        // A host that fails on parole is broken again at once, because there may be no other host
        // to refute the failure.
        if evidence.paroles > 0 {
            evidence.refuted = evidence.refuted.max(TRIAL_PARTS);
        }
        self.suspects.entry(part).or_default().insert(on);
    }

    fn on_success(&mut self, part: u64, on: CandidateId) {
        for suspect in self.suspects.remove(&part).into_iter().flatten() {
            let evidence = self.hosts.entry(suspect).or_default();
            evidence.refuted = evidence.refuted.saturating_add(1);
        }
        self.hosts.insert(
            on,
            Evidence {
                has_succeeded: true,
                ..Evidence::default()
            },
        );
    }

    /// Records that a part has ended without success, so that no host is to blame.
    fn on_bad_input(&mut self, part: u64) {
        for suspect in self
            .suspects
            .remove(&part)
            .filter(|hosts| hosts.len() > 1)
            .into_iter()
            .flatten()
        {
            let evidence = self.hosts.entry(suspect).or_default();
            evidence.confirmed = evidence.confirmed.saturating_add(1);
        }
    }

    fn grant_parole(&mut self, now: TimeMs) {
        for evidence in self
            .hosts
            .values_mut()
            .filter(|it| it.refuted >= TRIAL_PARTS)
        {
            let delay_ms =
                Backoff::from_millis(PAROLE_MS, PAROLE_MS_MAX).delay_ms(evidence.paroles);
            if now.since_ms(*evidence.broken_since.get_or_insert(now)) >= delay_ms {
                evidence.paroles = evidence.paroles.saturating_add(1);
                evidence.broken_since = None;
                evidence.refuted = TRIAL_PARTS.saturating_sub(1);
            }
        }
    }

    fn suspected(&self, on: CandidateId) -> usize {
        self.suspects
            .values()
            .filter(|hosts| hosts.contains(&on))
            .count()
    }

    fn evidence(&self, on: CandidateId) -> Evidence {
        self.hosts.get(&on).copied().unwrap_or_default()
    }
}
