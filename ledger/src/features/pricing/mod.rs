//! Pricing of work by capability, time of day and volume, including charges and discounts.

pub(crate) mod capability;
mod capability_record;
mod charges;
mod price;
pub(crate) mod unit_price;

pub use capability_record::{CapabilityRecord, VolumeRecord};
pub use charges::{ChargeTerms, Reserve};
pub use price::{Price, PriceInput, price};
pub use unit_price::{PRICE_RANGE, unit_price};
