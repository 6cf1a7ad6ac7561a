//! Holding the chain to the checkpoint of the network file.

use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::finality::Header;

use super::LedgerHandle;

impl LedgerHandle {
    pub(crate) fn checkpoint(&self) -> Option<Checkpoint> {
        self.0.checkpoint
    }

    /// Whether a block is of another past, whoever certified it.
    pub(crate) fn misses_checkpoint(&self, header: &Header) -> bool {
        self.0.checkpoint.is_some_and(|checkpoint| checkpoint.check_header(header).is_err())
    }

    /// What to say until this node has reached the checkpoint: so long its ledger may be anybody's invention.
    #[must_use]
    pub fn short_of_checkpoint(&self) -> Option<String> {
        let (own, wanted) = (self.0.finals.borrow().height, self.0.checkpoint?.height);
        (own < wanted).then(|| {
            format!(
                "the ledger is at block {own}, the network's checkpoint at block {wanted}; if it gets no further, peers have shown it \
                 another chain: join anew in another folder"
            )
        })
    }
}
