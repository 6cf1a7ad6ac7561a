//! The topics of proposals.

use super::named_enum;

named_enum! {
    /// The subject of a proposal. An account can delegate its voting power for each topic
    /// separately.
    pub enum Topic("topic") {
        /// Prices, fees, minting, the treasury and carbon.
        Economy = "economy",
        /// Freezes, the safety policy, circuit breakers and penalties.
        Safety = "safety",
        /// Timing, topology, registration and protocol upgrades.
        Technical = "technical",
        /// Validators, operators and elected roles.
        Roles = "roles",
        /// Voting rules, text proposals, and parameter changes that span several topics.
        General = "general",
    }
}
