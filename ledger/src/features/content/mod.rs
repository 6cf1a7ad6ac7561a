//! Registered content: ownership, provenance, ratings and royalties.

mod impact;
pub(crate) mod operations;
mod quality;
mod record;
pub(crate) mod royalty;

pub use impact::{IMPACT_HALF, IMPACT_OF_USE, Impact, ImpactKind};
pub use quality::{MAX_TASK_ROYALTY_PPM, max_royalty_ppm, quality_ppm};
pub use record::{ContentParent, ContentRecord, ContentShare, PurchaseRecord};
