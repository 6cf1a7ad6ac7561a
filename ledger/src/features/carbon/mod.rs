//! Carbon accounting: grid intensities, footprints and credits.
//!
//! The ledger computes each paid part's [`Footprint`] from its fuel or tokens and from the
//! [`Intensity`] of the host's grid. A host's own energy and intensity readings, and its model's
//! size, appear in reports, but move no money. A part that emits less than its baseline earns
//! credits for its requester. Retired credits offset the holder's later carbon charges.

pub(crate) mod credits;
pub(crate) mod footprint;
mod intensity;
mod records;
pub(crate) mod report_intensity;

pub use footprint::{
    ESTIMATE_METHOD, Footprint, Location, MJ_PER_GFUEL, MJ_PER_TOKEN, MJ_PER_TOKEN_MAX, carbon_ug,
    counted_energy_mj, estimated_energy_mj,
};
pub use intensity::{
    FRESH_MS, HISTORY_MS, HourlyIntensity, Intensity, IntensityRecord, IntensitySource,
    OracleReport,
};
pub use records::{CreditRecord, CreditTotals};
