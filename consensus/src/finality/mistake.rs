//! Fault injection for tests. Each injected protocol bug must be detected by the invariant checks.

/// An injectable protocol bug. A test scans the source to ensure that production code never enables one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Accepts a certificate signed by one third of the validators (rounded up) instead of two thirds.
    SmallQuorum,
    /// A new leader proposes before it has applied the log entries of earlier terms.
    EarlyLeader,
    /// Commits a final block non-atomically: the state and the last-final-block record are written separately.
    TornCommit,
    /// Sends a stance of the agreement without an fsync.
    UnsyncedStance,
}
