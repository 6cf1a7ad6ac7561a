//! The last final block of the chain.

use mesh30k_ledger::finality::{Certificate, Header};
use mesh30k_ledger::types::{Hash, Height, TimeMs};

use super::vote_set::Subject;

/// The last final block, from which a tracker or an observer starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinalTip {
    /// Block height. Height 0 is the genesis, which has no certificate.
    pub height: Height,
    /// Block id. At height 0, this is the parent id that block 1 must reference.
    pub block: Hash,
    /// Hash of the block's execution result (commitment), as signed in its certificate.
    pub commitment: Hash,
    pub time: TimeMs,
}

impl FinalTip {
    /// Creates a tip from a header and its certificate.
    pub fn of(header: &Header, certificate: &Certificate) -> Self {
        let subject = Subject::of_certificate(certificate);
        Self {
            height: header.height,
            block: subject.block,
            commitment: subject.commitment,
            time: header.time,
        }
    }
}
