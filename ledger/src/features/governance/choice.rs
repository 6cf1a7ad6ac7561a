//! Voting options.

use crate::types::named_enum;

named_enum! {
    /// A voter's choice on a proposal.
    pub enum Choice("choice") {
        /// In favour.
        Yes = "yes",
        /// Against.
        No = "no",
        /// Counts only towards the quorum.
        Abstain = "abstain",
    }
}
