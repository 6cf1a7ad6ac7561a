//! Mutation testing of the requester. The simulation switches each safeguard off, to show that it
//! finds the resulting bug. In every other build, all of them are on.

/// A step of the production code that prevents one kind of loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Safeguard {
    /// After a restart, the requester follows its runs instead of ordering them again.
    FollowAfterRestart,
    /// The age of a run includes the time before its latest report.
    AgeSinceStart,
    /// A host keeps a result until the requester's copy is on disk.
    SyncBeforeRelease,
    /// A run that is delivered again is not charged again.
    ChargeOnce,
    /// An escrow is released only after its id is on disk.
    SyncBeforePayment,
}

#[cfg(test)]
thread_local! {
    /// The safeguard that is switched off on this thread.
    pub(crate) static OFF: std::cell::Cell<Option<Safeguard>> = const { std::cell::Cell::new(None) };
}

impl Safeguard {
    #[cfg(not(test))]
    #[allow(clippy::unused_self, reason = "tests need to know the safeguard")]
    pub(crate) const fn is_on(self) -> bool {
        true
    }

    #[cfg(test)]
    pub(crate) fn is_on(self) -> bool {
        OFF.get() != Some(self)
    }
}
