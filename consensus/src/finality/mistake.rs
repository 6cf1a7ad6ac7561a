//! Fault injection for tests. Each injected protocol bug must be detected by the invariant checks.

/// An injectable protocol bug. A test scans the source to ensure that production code never enables
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Takes one third of the validators (rounded up) for a quorum, instead of two thirds.
    SmallQuorum,
    /// A new leader proposes before it has applied the log entries of earlier terms.
    EarlyLeader,
    /// Commits a final block non-atomically: the state and the last-final-block record are written
    /// separately.
    TornCommit,
    /// Sends a stance of the agreement without an fsync.
    UnsyncedStance,
    /// A locked validator prevotes any block.
    IgnoreLock,
    /// A locked validator prevotes a block that it has accepted in any view, not only in a view
    /// after its lock.
    UnlockByOlderBallot,
    /// Locks a ballot of another view than the current one.
    LockInAnyView,
    /// Prevotes more than once in a view.
    SecondPrevote,
    /// Accepts a ballot that one validator has accepted, instead of `f + 1`.
    TrustOnePeer,
    /// Does not skip view 0 after a power failure.
    RepeatView0,
}
