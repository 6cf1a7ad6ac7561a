//! When the supervisor of a resident program is to start it anew. Times are those of a monotonic clock.

/// A supervisor asks twice a second.
const SUPERVISOR_SILENT_US: u64 = 5_000_000;
/// A program whose request for work broke has so long to ask again.
const GRACE_US: u64 = 5_000_000;
/// A program that takes longer to start is told of.
const START_US: u64 = 60_000_000;

/// Why a program will not be back without a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    Unsupervised,
    /// It hangs since it started, or since the node did.
    NeverAsked,
}

#[derive(Debug, Default)]
pub(super) struct Supervision {
    heard_us: Option<u64>,
    /// A program may take as long as it likes to start: it can hang only once it has asked for work.
    has_started: bool,
    absent_since_us: Option<u64>,
    is_restart_ordered: bool,
}

impl Supervision {
    pub(super) const fn has_started(&self) -> bool {
        self.has_started
    }

    pub(super) fn absence(&self, now_us: u64) -> Option<Absence> {
        if self.heard_us.is_none_or(|heard_us| now_us.saturating_sub(heard_us) >= SUPERVISOR_SILENT_US) {
            return Some(Absence::Unsupervised);
        }
        self.is_absent_for(now_us, START_US).then_some(Absence::NeverAsked)
    }

    fn is_absent_for(&self, now_us: u64, span_us: u64) -> bool {
        self.absent_since_us.is_some_and(|since_us| now_us.saturating_sub(since_us) >= span_us)
    }

    /// The program asks for work.
    pub(super) const fn on_poll(&mut self) {
        (self.has_started, self.is_restart_ordered, self.absent_since_us) = (true, false, None);
    }

    pub(super) const fn on_ended(&mut self) {
        (self.has_started, self.absent_since_us) = (false, None);
    }

    pub(super) const fn order_restart(&mut self) {
        self.is_restart_ordered = true;
    }

    /// The supervisor asks whether to start it anew.
    pub(super) fn on_asked(&mut self, now_us: u64, is_present: bool) -> bool {
        self.heard_us = Some(now_us);
        self.absent_since_us = (!is_present).then(|| self.absent_since_us.unwrap_or(now_us));
        let hangs = self.has_started && self.is_absent_for(now_us, GRACE_US);
        std::mem::take(&mut self.is_restart_ordered) || hangs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_never_asks_for_work_is_told_of_and_left_running() {
        let mut it = Supervision::default();
        assert_eq!(it.absence(0), Some(Absence::Unsupervised));
        let looks = [0, START_US - 1, START_US].map(|now_us| (it.on_asked(now_us, false), it.absence(now_us)));
        assert_eq!(looks, [(false, None), (false, None), (false, Some(Absence::NeverAsked))]);
    }

    #[test]
    fn a_program_is_restarted_when_it_hangs_or_on_order_and_once() {
        let mut it = Supervision::default();
        assert_eq!([0, 9].map(|graces| it.on_asked(graces * GRACE_US, false)), [false; 2], "it still starts");
        it.on_poll();
        let looks = [(10, false), (11, true), (12, false), (13, false)];
        assert_eq!(looks.map(|(graces, there)| it.on_asked(graces * GRACE_US, there)), [false, false, false, true]);
        it.on_ended();
        it.order_restart();
        it.order_restart();
        assert_eq!([14, 20].map(|graces| it.on_asked(graces * GRACE_US, false)), [true, false]);
    }
}
