//! Whom a validator sponsors: so many an hour for one address and its neighbours, after more work when many come.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::TimeMs;
use mesh30k_p2p::AddressPrefix;

const HOUR_MS: u64 = 3_600_000;
const MINUTE_MS: u64 = 60_000;
/// Registrations in a minute up to which the work stays as voted; from twice as many on it is twice as much, and so on.
const CALM_PER_MINUTE: usize = 10;
/// The work is at most so many times what was voted: a small machine is done within half a minute then.
pub const HARDER_MAX: u64 = 8;
/// Requests remembered, at most: beyond it the oldest are forgotten before their hour is over.
const REMEMBERED_MAX: usize = 65_536;

/// What the ledger's parameters and the number of validators come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    /// Tries of a puzzle at rest; none is asked for at 0.
    pub(super) tries: u64,
    /// Requests that this validator looks at in an hour for one prefix; any number at 0.
    pub(super) per_prefix: u64,
}

impl Terms {
    /// A validator's share of what all of them together grant a prefix: whoever asks each in turn gets no more.
    #[must_use]
    pub(super) fn new(tries: u64, registrations_per_prefix: u64, validators: usize) -> Self {
        let share = registrations_per_prefix.checked_div(validators.max(1) as u64).unwrap_or(0);
        Self { tries, per_prefix: share.max(registrations_per_prefix.min(1)) }
    }
}

/// Why a request is not looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Declined {
    #[error(
        "{limit} registrations from {prefix} were looked at within an hour, which is the most here; ask another validator, or again within \
         the hour"
    )]
    Prefix { prefix: AddressPrefix, limit: u64 },
    #[error("so many register now that a puzzle of {tries} tries is asked for")]
    Harder { tries: u64 },
}

/// Counts what was looked at in the last hour.
#[derive(Debug, Default)]
pub(super) struct SponsorDesk {
    /// Oldest first.
    taken: VecDeque<(TimeMs, AddressPrefix)>,
    of_prefix: BTreeMap<AddressPrefix, u64>,
    /// When newcomers were sponsored lately, oldest first.
    sponsored: VecDeque<TimeMs>,
}

impl SponsorDesk {
    /// Takes a request that comes with a puzzle of so many tries. Whatever comes of it, it has had its place: its sender may have
    /// made the work for nothing.
    ///
    /// # Errors
    /// [`Declined`]; what is declined has cost nothing and takes no place.
    pub(super) fn take(
        &mut self,
        now: TimeMs,
        prefix: AddressPrefix,
        tries: u64,
        terms: Terms,
    ) -> Result<(), Declined> {
        self.forget(now);
        let count = self.of_prefix.get(&prefix).copied().unwrap_or(0);
        if terms.per_prefix > 0 && count >= terms.per_prefix {
            return Err(Declined::Prefix { prefix, limit: terms.per_prefix });
        }
        let needed = terms.tries.saturating_mul(self.hardness(now));
        if tries < needed {
            return Err(Declined::Harder { tries: needed });
        }
        self.taken.push_back((now, prefix));
        self.of_prefix.insert(prefix, count.saturating_add(1));
        Ok(())
    }

    /// Only this makes it harder for others: to claim work costs nothing.
    pub(super) fn on_sponsored(&mut self, now: TimeMs) {
        if (self.sponsored.len() / CALM_PER_MINUTE) as u64 >= HARDER_MAX {
            self.sponsored.pop_front();
        }
        self.sponsored.push_back(now);
    }

    /// How many times the work at rest is asked for now.
    fn hardness(&self, now: TimeMs) -> u64 {
        let older = self.sponsored.partition_point(|at| now.since_ms(*at) >= MINUTE_MS);
        let doublings = (self.sponsored.len().saturating_sub(older) / CALM_PER_MINUTE).checked_ilog2();
        doublings.map_or(1, |doublings| 2_u64.saturating_pow(doublings)).min(HARDER_MAX)
    }

    fn forget(&mut self, now: TimeMs) {
        while let Some((at, prefix)) = self.taken.front().copied()
            && (now.since_ms(at) >= HOUR_MS || self.taken.len() >= REMEMBERED_MAX)
        {
            self.taken.pop_front();
            if let Some(count) = self.of_prefix.get_mut(&prefix) {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    self.of_prefix.remove(&prefix);
                }
            }
        }
    }
}
