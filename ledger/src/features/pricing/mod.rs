//! Pricing of work: the charges and discounts on the base price that the host signs.

mod allowance_record;
mod charges;
mod price;

pub use allowance_record::AllowanceRecord;
pub use charges::{ChargeTerms, MIN_CARBON_RESERVE, Reserve};
pub use price::{PART_OVERHEAD_UNITS, Price, PriceInput, price, quota_capped};
