//! Counts the generated load, so that the benchmark can tell whether the real nodes served it.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use serde::Serialize;

/// The load counts as served if this share of the expected work succeeded, and at most the rest of
/// all attempts failed.
const SERVED_SHARE: f64 = 0.9;

/// One kind of generated work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Work {
    /// A block that a generated ordinary node got by long polling.
    PolledBlock,
    /// A block that a generated hub got by gossip.
    GossipedBlock,
    FeedPoll,
    HealthPoll,
    /// A heartbeat that the real sector committed.
    Heartbeat,
    ClockExchange,
    DialBack,
    /// A probe from a real cluster lead.
    Probe,
    /// A summary that a generated hub published.
    Summary,
    /// A placement request that a generated hub answered.
    Search,
    /// A request of a node that wakes or joins.
    SurgeRequest,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Outcomes {
    succeeded: u64,
    failed: u64,
}

/// The outcomes of each kind of work.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Served(BTreeMap<Work, Outcomes>);

impl Served {
    /// Returns how often `work` failed.
    pub(super) fn failed(&self, work: Work) -> u64 {
        self.0.get(&work).map_or(0, |outcomes| outcomes.failed)
    }

    /// Fails if `work` succeeded much less often than `expected`, or failed often.
    pub(super) fn check(&self, work: Work, expected: f64) -> Result<()> {
        let Outcomes { succeeded, failed } = self.0.get(&work).copied().unwrap_or_default();
        ensure!(
            succeeded as f64 >= SERVED_SHARE * expected.max((succeeded + failed) as f64),
            "the load was not served: {work:?} succeeded {succeeded} times and failed {failed} \
             times, expected {expected:.0} successes; check the logs with --dir, and that the \
             machine is otherwise idle"
        );
        Ok(())
    }
}

/// The counters that all generators share.
#[derive(Debug, Default)]
pub(super) struct Tally(Mutex<Served>);

impl Tally {
    pub(super) fn count(&self, work: Work, has_succeeded: bool) {
        let mut served = self.0.lock();
        let outcomes = served.0.entry(work).or_default();
        outcomes.succeeded += u64::from(has_succeeded);
        outcomes.failed += u64::from(!has_succeeded);
    }

    /// Returns the counts since the previous call.
    pub(super) fn take(&self) -> Served {
        std::mem::take(&mut self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_failing_work_is_not_served() {
        let tally = Tally::default();
        for _ in 0..20 {
            tally.count(Work::Heartbeat, true);
        }
        for number in 0..40 {
            tally.count(Work::FeedPoll, number % 2 == 0);
        }
        let served = tally.take();
        assert!(
            served.check(Work::Heartbeat, 21.0).is_ok() && served.check(Work::Summary, 0.0).is_ok()
        );
        assert!(
            served.check(Work::Heartbeat, 30.0).is_err()
                && served.check(Work::FeedPoll, 20.0).is_err()
        );
        assert!(tally.take().check(Work::Heartbeat, 1.0).is_err());
    }
}
