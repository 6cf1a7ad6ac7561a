//! The kinds of contribution that reviewers can reward.

use super::named_enum;

named_enum! {
    /// The kind of contribution that an award rewards.
    pub enum Contribution("contribution") {
        /// A data set.
        Data = "data",
        /// A model or a program.
        Model = "model",
        /// A paper or another research result.
        Research = "research",
        /// Teaching or documentation.
        Teaching = "teaching",
        /// Work on proposals and reviews.
        Governance = "governance",
        /// A security report or a fix.
        Safety = "safety",
        /// Relaying for nodes behind NAT.
        Relaying = "relaying",
        /// Avoiding or removing emissions. The carbon pool pays for this kind, and the treasury for
        /// all others.
        Climate = "climate",
    }
}
