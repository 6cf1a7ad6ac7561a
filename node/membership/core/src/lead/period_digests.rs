//! Period digests: hashes of a sector's registry at the end of each period (day), derived from the
//! sector's Raft log.

use super::{LEASE_US, LeaseGrant};
use crate::conflict::ConflictLog;
use crate::heartbeat::BatchStore;
use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec;
use mesh30k_ledger::merkle;
use mesh30k_ledger::types::{Hash, PERIOD_MS, TimeMs, period_of};

/// Number of digests kept. The ledger accepts attestations for the current and the previous period;
/// two more allow for clock differences between coordinators.
pub const DIGESTS_KEPT: usize = 4;

/// The digest of a sector's registry and conflict log at the end of a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PeriodDigest {
    /// The period, in days since the Unix epoch.
    pub period: u64,
    /// Merkle root of the registry at the end of the period. See [`registry_root`].
    pub root: Hash,
    /// Head of the sector's conflict log at the end of the period.
    pub conflicts_head: Hash,
}

/// The digests of the most recent periods.
///
/// The digests depend only on the Raft log, not on a local clock. The current time is taken from
/// lease grants, which are committed every few seconds. The first grant in a period creates the
/// digest of the previous period, computed from the state before that grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PeriodDigests {
    /// The period of the last grant.
    running: Option<u64>,
    /// Digests in order of creation.
    kept: Vec<PeriodDigest>,
}

/// The period digests in a snapshot are invalid: there are too many, or a period appears twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "found {found} digests for {periods} periods; expected at most {DIGESTS_KEPT}, one per period"
)]
pub struct PeriodDigestError {
    found: usize,
    periods: usize,
}

/// Returns the Merkle root over all stored batches of a registry, in log order.
pub fn registry_root(batches: &BatchStore) -> Hash {
    let leaf = |batch: &std::sync::Arc<crate::heartbeat::CommittedBatch>| {
        Hash::of(&codec::encode(&**batch))
    };
    merkle::root(
        &batches
            .since(crate::fencing::FencingToken::NONE)
            .iter()
            .map(leaf)
            .collect::<Vec<_>>(),
    )
}

impl PeriodDigests {
    /// Creates the state before the first entry.
    pub const fn new() -> Self {
        Self {
            running: None,
            kept: Vec::new(),
        }
    }

    /// Advances the current period from committed grants. Call this before the grants are applied.
    pub(super) fn on_grants(
        &mut self,
        grants: &[LeaseGrant],
        batches: &BatchStore,
        conflicts: &ConflictLog,
    ) {
        let Some(period) = grants.iter().filter_map(decided_in).max() else {
            return;
        };
        let before = self.running.replace(period);

        // The very first grant creates no digest, because no earlier period is known. Clock skew
        // between coordinators can move the current period backwards and forwards, but existing
        // digests never change.
        let ended = period
            .checked_sub(1)
            .filter(|ended| before.is_some_and(|before| before <= *ended));
        if let Some(period) = ended.filter(|period| self.of(*period).is_none()) {
            if self.kept.len() >= DIGESTS_KEPT {
                self.kept.remove(0);
            }
            self.kept.push(PeriodDigest {
                period,
                root: registry_root(batches),
                conflicts_head: conflicts.head(),
            });
        }
    }

    /// Returns the digest of a period, if it is still kept.
    pub fn of(&self, period: u64) -> Option<PeriodDigest> {
        self.kept
            .iter()
            .find(|digest| digest.period == period)
            .copied()
    }

    pub(super) fn check(&self) -> Result<(), PeriodDigestError> {
        let periods = self
            .kept
            .iter()
            .map(|digest| digest.period)
            .collect::<std::collections::BTreeSet<_>>()
            .len();
        let found = self.kept.len();
        if found > DIGESTS_KEPT || periods < found {
            return Err(PeriodDigestError { found, periods });
        }
        Ok(())
    }
}

/// Returns the period in which the coordinator issued a grant, or `None` if the grant is malformed.
fn decided_in(grant: &LeaseGrant) -> Option<u64> {
    grant.check().ok()?;
    let decided_us = u64::try_from(grant.until.plus_us(LEASE_US.saturating_neg()).0).ok()?;
    Some(period_of(TimeMs(decided_us.checked_div(1_000)?)))
}

/// Returns the time at which a period ends.
pub const fn end_of_period(period: u64) -> TimeMs {
    TimeMs(period.saturating_add(1).saturating_mul(PERIOD_MS))
}

#[cfg(test)]
mod tests;
