//! Restart policy for long-running programs that have a supervisor. Times are from a monotonic
//! clock.

/// The supervisor is considered dead if it has not polled for this long. A supervisor polls twice
/// per second.
const SUPERVISOR_SILENT_US: u64 = 5_000_000;
/// Grace period for a program to reconnect after its long poll breaks. After that, the program is
/// considered hung and is restarted.
const GRACE_US: u64 = 5_000_000;
/// Startup timeout. A program that takes longer to start is reported to the operator.
const START_US: u64 = 60_000_000;

/// The reason why a disconnected program needs manual intervention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    Unsupervised,
    /// The program has not polled for work since it started, or since the node started.
    NeverAsked,
}

#[derive(Debug, Default)]
pub(super) struct Supervision {
    heard_us: Option<u64>,
    /// Set when the program first polls for work. Until then, the program is never treated as hung,
    /// however long it takes to start.
    has_started: bool,
    absent_since_us: Option<u64>,
    is_restart_requested: bool,
}

impl Supervision {
    pub(super) const fn has_started(&self) -> bool {
        self.has_started
    }

    pub(super) fn absence(&self, now_us: u64) -> Option<Absence> {
        if self
            .heard_us
            .is_none_or(|heard_us| now_us.saturating_sub(heard_us) >= SUPERVISOR_SILENT_US)
        {
            return Some(Absence::Unsupervised);
        }
        self.is_absent_for(now_us, START_US)
            .then_some(Absence::NeverAsked)
    }

    fn is_absent_for(&self, now_us: u64, span_us: u64) -> bool {
        self.absent_since_us
            .is_some_and(|since_us| now_us.saturating_sub(since_us) >= span_us)
    }

    /// Records that the program polled for work.
    pub(super) const fn on_poll(&mut self) {
        self.has_started = true;
        self.is_restart_requested = false;
        self.absent_since_us = None;
    }

    pub(super) const fn on_ended(&mut self) {
        self.has_started = false;
        self.absent_since_us = None;
    }

    pub(super) const fn request_restart(&mut self) {
        self.is_restart_requested = true;
    }

    /// Handles a poll from the supervisor. Returns whether it should restart the program.
    pub(super) fn on_supervisor_poll(&mut self, now_us: u64, is_present: bool) -> bool {
        self.heard_us = Some(now_us);
        self.absent_since_us = (!is_present).then(|| self.absent_since_us.unwrap_or(now_us));
        let is_hung = self.has_started && self.is_absent_for(now_us, GRACE_US);
        std::mem::take(&mut self.is_restart_requested) || is_hung
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_that_never_polls_is_reported_not_restarted() {
        let mut it = Supervision::default();
        assert_eq!(it.absence(0), Some(Absence::Unsupervised));
        let looks = [0, START_US - 1, START_US]
            .map(|now_us| (it.on_supervisor_poll(now_us, false), it.absence(now_us)));
        assert_eq!(
            looks,
            [
                (false, None),
                (false, None),
                (false, Some(Absence::NeverAsked))
            ]
        );
    }

    #[test]
    fn program_restarts_once_on_hang_or_command() {
        let mut it = Supervision::default();
        assert_eq!(
            [0, 9].map(|graces| it.on_supervisor_poll(graces * GRACE_US, false)),
            [false; 2],
            "a starting program must not be restarted"
        );
        it.on_poll();
        let looks = [(10, false), (11, true), (12, false), (13, false)];
        assert_eq!(
            looks.map(|(graces, there)| it.on_supervisor_poll(graces * GRACE_US, there)),
            [false, false, false, true]
        );
        it.on_ended();
        it.request_restart();
        it.request_restart();
        assert_eq!(
            [14, 20].map(|graces| it.on_supervisor_poll(graces * GRACE_US, false)),
            [true, false]
        );
    }
}
