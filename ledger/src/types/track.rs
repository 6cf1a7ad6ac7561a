//! The voting tracks.

use super::named_enum;

named_enum! {
    /// The procedure by which a proposal is decided. Every track needs the quorum.
    pub enum Track("track") {
        /// Needs more yes than no. Role and service bonuses apply.
        Ordinary = "ordinary",
        /// Needs at least twice as much yes as no. No bonuses apply.
        Constitutional = "constitutional",
        /// The guardians have already put the change in force. It lapses unless an ordinary
        /// majority ratifies it.
        Emergency = "emergency",
    }
}
