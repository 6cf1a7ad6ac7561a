//! Pricing of work: the charges on top of the base price that the host signs.
//!
//! Requesters in access-list regions pay no premium. No fund pays a part of any price, because a
//! requester that owns the host could then collect that money without a service.

mod charges;
mod price;

pub use charges::{CARBON_RESERVE_PPM, ChargeTerms, MIN_CARBON_RESERVE, Reserve};
pub use price::{Price, PriceInput, price};
