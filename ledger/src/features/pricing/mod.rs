//! Pricing of work: the charges on top of the base price that the host signs.
//!
//! Requesters in access-list regions pay no premium. No fund subsidises any price, because a
//! requester that owns the host could then collect the subsidy without doing any work.

mod charges;
mod price;

pub use charges::{CARBON_RESERVE_PPM, ChargeTerms, MIN_CARBON_RESERVE, Reserve};
pub use price::{Price, PriceInput, price};
