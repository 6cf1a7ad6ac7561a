//! When a checkpoint is looked after, and how long a lost one waits for its holders. Times are those of a monotonic clock.

use mesh30k_ledger::types::TimeMs;

use super::placement::COPIES;

/// What changed is copied this often, which is what a lost disk costs.
const COPY_EVERY_MS: u64 = 30_000;
/// What did not change is read back this often, here and at its holders.
const VERIFY_EVERY_MS: u64 = 600_000;
/// How often a lost one is asked for, and how long all its holders are waited for.
const SEEK_EVERY_MS: u64 = 3_000;
const PATIENCE_MS: u64 = 30_000;

/// Which holders must have answered before a copy is taken. That is final: it replaces newer ones that turn up later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitFor {
    All,
    /// So many that one of any [`COPIES`] is among them.
    Quorum,
    /// An operator takes what there is.
    Nobody,
}

/// Where the newest copy that opens was found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    AtHolder,
    InBackup,
    Nowhere,
}

impl WaitFor {
    pub(super) fn is_over(self, silent: usize, found: Found) -> bool {
        match self {
            _ if silent == 0 => true,
            Self::All => false,
            Self::Quorum => silent < COPIES && found == Found::AtHolder,
            Self::Nobody => found != Found::Nowhere,
        }
    }
}

/// Of one agent.
pub(super) struct Schedule {
    tried: TimeMs,
    /// Since when holders are asked in vain; catching up with the ledger does not count.
    waiting_since: Option<TimeMs>,
    is_paused: bool,
    /// The trouble that the journal has been told of.
    pub(super) told: Option<String>,
}

impl Schedule {
    pub(super) const fn new(now: TimeMs) -> Self {
        Self { tried: now, waiting_since: None, is_paused: false, told: None }
    }

    /// True if a freeze or an emergency began or ended since the last call.
    pub(super) const fn set_paused(&mut self, is_paused: bool) -> bool {
        std::mem::replace(&mut self.is_paused, is_paused) != is_paused
    }

    pub(super) fn is_due(&self, now: TimeMs, is_lost: bool, is_settled: impl FnOnce() -> bool) -> bool {
        match now.since_ms(self.tried) {
            VERIFY_EVERY_MS.. => true,
            COPY_EVERY_MS.. => !is_settled(),
            SEEK_EVERY_MS.. => is_lost,
            _ => false,
        }
    }

    pub(super) fn wait_for(&self, now: TimeMs) -> WaitFor {
        let is_patient = self.waiting_since.is_none_or(|since| now.since_ms(since) < PATIENCE_MS);
        if is_patient { WaitFor::All } else { WaitFor::Quorum }
    }

    pub(super) fn on_tried(&mut self, now: TimeMs, is_waiting: bool) {
        self.tried = now;
        self.waiting_since = is_waiting.then(|| self.waiting_since.unwrap_or(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operator_takes_a_copy_while_all_newer_ones_may_be_with_the_silent() {
        let most_silent = |wait: WaitFor| {
            [Found::AtHolder, Found::InBackup, Found::Nowhere]
                .map(|found| (0..=5).rfind(|silent| wait.is_over(*silent, found)).unwrap())
        };
        assert_eq!(
            [WaitFor::All, WaitFor::Quorum, WaitFor::Nobody].map(most_silent),
            [[0, 0, 0], [1, 0, 0], [5, 5, 0]]
        );
    }

    #[test]
    fn patience_begins_when_holders_are_first_asked() {
        let mut schedule = Schedule::new(TimeMs(0));
        let waits = [(3, false), (90, true), (119, true), (120, true)].map(|(seconds, is_waiting)| {
            schedule.on_tried(TimeMs(seconds * 1_000), is_waiting);
            schedule.wait_for(TimeMs(seconds * 1_000))
        });
        assert_eq!(waits, [WaitFor::All, WaitFor::All, WaitFor::All, WaitFor::Quorum]);
    }
}
