//! Target times of upcoming events, including those started by other nodes. Sans-IO.

use std::collections::BTreeMap;

use mesh30k_arrival_core::event::EventId;
use mesh30k_types::time::TimeUs;

/// Maximum number of events kept. On overflow, the event with the latest target time is dropped.
const EVENTS_MAX: usize = 64;
/// A target time is kept for this long after it has passed.
const KEPT_US: i64 = 5_000_000;

/// Maps each upcoming event to its target time.
#[derive(Debug, Default)]
pub(super) struct Upcoming(BTreeMap<EventId, TimeUs>);

impl Upcoming {
    /// Records an event's target time.
    pub(super) fn expect(&mut self, event: EventId, target: TimeUs, now: TimeUs) {
        self.0.retain(|_, known| now.since_us(*known) < KEPT_US);
        self.0.insert(event, target);
        let furthest = self
            .0
            .iter()
            .max_by_key(|(_, target)| **target)
            .map(|(event, _)| *event);
        if self.0.len() > EVENTS_MAX
            && let Some(event) = furthest
        {
            self.0.remove(&event);
        }
    }

    /// Removes a cancelled event.
    pub(super) fn forget(&mut self, event: EventId) {
        self.0.remove(&event);
    }

    /// Returns the target times after `since`, earliest first.
    pub(super) fn after(&self, since: TimeUs) -> Vec<TimeUs> {
        let mut targets: Vec<TimeUs> = self
            .0
            .values()
            .copied()
            .filter(|target| *target > since)
            .collect();
        targets.sort_unstable();
        targets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: i64) -> EventId {
        EventId::new(TimeUs(n * 1_000), &[0; 32])
    }

    #[test]
    fn keeps_earliest_targets_until_expired_or_cancelled() {
        let mut upcoming = Upcoming::default();
        for n in (1..=100).rev() {
            upcoming.expect(id(n), TimeUs(n * 1_000_000), TimeUs(0));
        }
        let targets = upcoming.after(TimeUs(0));
        assert!(
            targets.len() == EVENTS_MAX && targets[0] == TimeUs(1_000_000) && targets.is_sorted()
        );
        assert_eq!(upcoming.after(TimeUs(1_000_000))[0], TimeUs(2_000_000));
        upcoming.forget(id(2));
        assert_eq!(upcoming.after(TimeUs(1_000_000))[0], TimeUs(3_000_000));
        upcoming.expect(id(200), TimeUs(200_000_000), TimeUs(150_000_000));
        assert_eq!(
            upcoming.after(TimeUs(0)),
            [TimeUs(200_000_000)],
            "past targets are evicted"
        );
    }
}
