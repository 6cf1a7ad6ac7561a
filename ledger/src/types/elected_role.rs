//! Elected roles: oracle, reviewer and guardian.

use super::named_enum;

named_enum! {
    /// A role held for a term, assigned in the genesis or by vote. Validators and operators have
    /// separate records.
    pub enum ElectedRole("role") {
        /// Reports the carbon intensity of power grids and signals climate emergencies.
        Oracle = "oracle",
        /// Attests declarations, endorses awards, and attaches findings to proposals.
        Reviewer = "reviewer",
        /// Cancels queued proposals and awards, and enacts emergency proposals.
        Guardian = "guardian",
    }
}
