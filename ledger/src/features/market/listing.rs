//! The listing record.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Item, Rating};
use crate::defence::Defence;
use crate::parameters::{Parameter, Parameters};
use crate::rejection::{Missing, Rejection};
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, NodeId, TimeMs, Uftns};
use crate::working::{ExecError, WorkingState};

/// An offer on the market. The record stays after the seller unlists it, because buyers keep their
/// rights.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Listing {
    pub seller: AccountId,
    pub item: Item,
    pub terms: ListingTerms,
    /// The listings from which the item is derived, directly or not. They share its revenue, and
    /// never change.
    pub payees: Vec<Payee>,
    /// Whether the listing accepts purchases.
    pub is_open: bool,
    /// Time of the first publication.
    pub published_at: TimeMs,
    pub impact: Impact,
    pub rating: Rating,
}

/// The parts of a listing that the seller can change.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ListingTerms {
    /// One line of 1 to 80 bytes.
    pub title: String,
    /// A description of at most 1,024 bytes, such as a licence or a data format.
    pub about: String,
    /// The price, in the unit that [`Item`] states. 0 unless the item is divisible.
    pub price: Uftns,
    /// The quantity that is left for sale. 0 unless the item is divisible.
    pub stock: u64,
    /// The royalty on each run of a program or call to a model, in ppm of the base price: at most
    /// 20 %. It can be lowered but not raised. 0 for other items.
    pub royalty_ppm: u32,
    /// The node that delivers a model, data set or program. Ignored for other items.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// An earlier listing that receives a share of a derived listing's revenue.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Payee {
    pub listing: Hash,
    /// The seller of that listing.
    pub account: AccountId,
    /// The share in ppm.
    pub ppm: u32,
}

/// How much other accounts have used a listing. It moves no money.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Impact {
    /// Number of accounts that have bought the item or paid for a task with it.
    pub buyers: u64,
    /// Number of paid runs of the program, or of calls to the agent or the model, as their hosts
    /// have stated it. A model also counts free calls, and those of its seller.
    pub runs: u64,
    /// Number of sales and runs of the listings that are derived from this one.
    pub citations: u64,
    /// The seller's revenue from sales, royalties, agent calls and derived listings.
    pub earned: Uftns,
}

impl Listing {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cL";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }

    /// Returns the price of `quantity` and the market fee on top of it, both rounded up. Returns
    /// `None` on overflow.
    pub fn cost(&self, quantity: u64, parameters: &Parameters) -> Option<(Uftns, Uftns)> {
        let price = match self.item {
            Item::Credits => millionths(self.terms.price, quantity)?,
            _ if !Defence::FreeContent.is_on() => self.terms.price,
            Item::Model(_) | Item::Data(_) | Item::Program(_) | Item::Agent(_) => Uftns::ZERO,
        };
        Some((
            price,
            millionths(price, parameters.get(Parameter::MarketFeePpm))?,
        ))
    }
}

/// Returns `count` millionths of `amount`, rounded up, or `None` on overflow.
fn millionths(amount: Uftns, count: u64) -> Option<Uftns> {
    let product = u128::from(amount.0).checked_mul(count.into())?;
    u64::try_from(product.div_ceil(1_000_000)).ok().map(Uftns)
}

impl WorkingState<'_> {
    /// Reads a listing, and rejects an unknown id.
    pub(crate) fn listing(&self, id: &Hash) -> Result<Listing, ExecError> {
        Ok(self
            .read(&Listing::key(id))?
            .ok_or(Rejection::Unknown(Missing::Listing(*id)))?)
    }
}
