//! Enforcement of the trusted checkpoint from the network file.

use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::finality::Header;

use super::LedgerHandle;

impl LedgerHandle {
    pub(crate) fn checkpoint(&self) -> Option<Checkpoint> {
        self.0.checkpoint
    }

    /// Returns whether a header contradicts the trusted checkpoint or an accepted recovery, regardless of its
    /// certificate.
    pub(crate) fn contradicts_checkpoint(&self, header: &Header) -> bool {
        self.0.checkpoint.is_some_and(|checkpoint| checkpoint.check_header(header).is_err())
            || self.branch().drops(header)
    }

    /// Returns a warning if this node has not reached the trusted checkpoint yet. Until it has, the blocks it received
    /// could belong to a forged chain.
    #[must_use]
    pub fn checkpoint_warning(&self) -> Option<String> {
        let own = self.0.finals.borrow().height;
        let wanted = self.0.checkpoint?.height;
        (own < wanted).then(|| {
            format!(
                "the ledger is at block {own}, below the network's trusted checkpoint at block {wanted}; if \
                 it makes no progress, peers have served a different chain: join again with a new data \
                 directory"
            )
        })
    }
}
