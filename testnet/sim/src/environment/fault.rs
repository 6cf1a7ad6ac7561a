//! Records an agent's recent faults. They are used only to explain why an agent missed its target
//! time.

/// A kind of fault that delays an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Spike,
    Loss,
    ColdStart,
    SlowWork,
    Pause,
    Congestion,
}

pub(crate) const FAULTS_BY_SEVERITY: [Fault; 6] = [
    Fault::Loss,
    Fault::ColdStart,
    Fault::Spike,
    Fault::Pause,
    Fault::SlowWork,
    Fault::Congestion,
];

/// The time of the latest fault of each kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FaultLog {
    last_us: [i64; 6],
}

impl FaultLog {
    pub(crate) fn note(&mut self, fault: Fault, at_us: i64) {
        self.last_us[fault as usize] = at_us;
    }

    /// Returns the most severe kind of fault in a time range.
    pub(crate) fn most_severe(&self, from_us: i64, to_us: i64) -> Option<Fault> {
        FAULTS_BY_SEVERITY
            .into_iter()
            .find(|t| (from_us..=to_us).contains(&self.last_us[*t as usize]))
    }
}
