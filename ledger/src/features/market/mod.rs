//! The market: offers at a fixed price, and orders of them.

pub(crate) mod listing;
mod listing_record;
pub(crate) mod order;
mod order_record;

pub use listing_record::{EnergySource, ListingKind, ListingRecord, ListingTerms, ListingWordError, Safety};
pub use order_record::OrderRecord;
pub(crate) use order_record::{order_closed, order_of};
