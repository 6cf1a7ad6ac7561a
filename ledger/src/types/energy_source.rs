//! Energy sources of market listings.

use borsh::{BorshDeserialize, BorshSerialize};

/// The energy source of a listing, as stated by the seller. To state a renewable source, the seller's node needs an
/// attested renewable share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum EnergySource {
    /// The seller did not state a source.
    Unstated,
    /// The standard grid mix.
    Grid,
    /// Contracted renewable energy.
    Contracted,
    /// Renewable energy generated on site.
    OnSite,
}
