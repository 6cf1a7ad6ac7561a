//! The market: listings, purchases, royalties and ratings.
//!
//! A seller [publishes](crate::operation::Publish) a [`Listing`] for an [`Item`]. The listing's id
//! is derived from the seller and the item, so naming a hash first gives no rights over it. A buyer
//! pays with one [operation](crate::operation::Buy), and the market fee goes to the treasury. A
//! task pays a royalty only if its escrow names the listing. A model's royalty is part of the price
//! instead: the host names the listing in its receipt, and pays the royalty out of its income.
//!
//! A seller can buy from itself through a second account, and loses only the fees. Therefore no
//! payout depends on a [`Rating`] or an [`Impact`], and a rating weighs only as much as the fees
//! that the buyer paid.

pub(crate) mod buy;
mod item;
mod listing;
pub(crate) mod model_name;
pub(crate) mod publish;
mod purchase;
pub(crate) mod rate;
mod rating;
pub(crate) mod revenue;

pub use item::{Content, Item};
pub use listing::{Impact, Listing, ListingTerms, Payee};
pub use purchase::Purchase;
pub use rating::Rating;
