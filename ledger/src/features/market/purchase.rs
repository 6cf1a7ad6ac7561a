//! The record of what one account has paid for one listing.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, NodeId, Uftns};

/// An account's purchases from a listing, including tasks that named the listing. It entitles the
/// account to rate it.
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
pub struct Purchase {
    /// The node that may download the content. `None` unless the account has bought a model, data
    /// set or program.
    pub deliver_to: Option<NodeId>,
    /// The total of the prices and royalties that the account paid.
    pub paid: Uftns,
    /// What the account paid and cannot get back: the market fees, and half of the task charges.
    pub fees: Uftns,
    /// The account's rating, from 1 to 5.
    pub stars: Option<u8>,
    /// The weight of that rating.
    pub weight: Uftns,
}

impl Purchase {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cU";

    pub(crate) fn key(buyer: &AccountId, listing: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&buyer.0, &listing.0])
    }

    /// Returns the buyer in a [`Self::key`].
    pub(crate) fn buyer_in(key: &[u8]) -> Option<AccountId> {
        key.strip_prefix(Self::PREFIX)?
            .first_chunk::<20>()
            .copied()
            .map(AccountId)
    }
}
