//! Bugs injected into the code under test, to show that the invariant checks detect them.

use mesh30k_consensus::finality::Mistake;

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// A log entry is acknowledged before it is fsynced.
    AcknowledgeBeforeSync,
    /// Votes are sent without being recorded in the sign log.
    VoteWithoutSignLog,
    /// A certificate needs only f + 1 votes.
    SmallQuorum,
    /// A new leader proposes before it has applied its whole log.
    EarlyLeader,
    /// A final block's state and its tip record are written in separate batches.
    TornCommit,
}

impl InjectedBug {
    pub const ALL: [Self; 5] = [
        Self::AcknowledgeBeforeSync,
        Self::VoteWithoutSignLog,
        Self::SmallQuorum,
        Self::EarlyLeader,
        Self::TornCommit,
    ];

    /// Returns the bug to inject into the validator core. Other parts are injected through a Raft
    /// setting or the sign log file.
    pub const fn mistake(self) -> Option<Mistake> {
        match self {
            // The fsync of a stance would also save the log entries before it, and hide the bug in
            // most runs.
            Self::AcknowledgeBeforeSync => Some(Mistake::UnsyncedStance),
            Self::VoteWithoutSignLog => None,
            Self::SmallQuorum => Some(Mistake::SmallQuorum),
            Self::EarlyLeader => Some(Mistake::EarlyLeader),
            Self::TornCommit => Some(Mistake::TornCommit),
        }
    }
}
