//! The things that a listing can offer.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::defence::Defence;
use crate::types::{AccountId, Hash};

/// What a listing offers. Each variant states the unit of the listing's price, and of a purchase's
/// quantity.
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
#[serde(rename_all = "snake_case")]
pub enum Item {
    /// A model. A copy is free, but a host that charges for its answers pays the listing's royalty.
    Model(Content),
    /// A data set. It is free.
    Data(Content),
    /// A WASI program. A copy is free, but tasks that run it pay the listing's royalty.
    Program(Content),
    /// The agent with this name on the seller's node. The listing has no price, because the node
    /// advertises one. Requesters pay the agent by sending it tasks.
    Agent(String),
    /// The seller's carbon credits. The price is per gram of CO2e, and the quantity is in
    /// micrograms.
    Credits,
}

/// A blob: a file or a directory that is named by its BLAKE3 hash.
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
pub struct Content {
    pub hash: Hash,
    /// Size in bytes.
    pub size: u64,
}

impl Item {
    /// Returns the id of the listing in which `seller` offers this item.
    pub fn listing_id(&self, seller: &AccountId) -> Hash {
        let seller: &[u8] = if Defence::ListingPerSeller.is_on() {
            &seller.0
        } else {
            &[]
        };
        Hash::derive("mesh30k listing v1", &[seller, &encode(self)])
    }

    /// Returns the blob that a buyer receives, if the item is one.
    pub const fn content(&self) -> Option<Content> {
        match self {
            Self::Model(content) | Self::Data(content) | Self::Program(content) => Some(*content),
            Self::Agent(_) | Self::Credits => None,
        }
    }

    /// Returns whether the item is sold by quantity, from a limited stock.
    pub const fn is_divisible(&self) -> bool {
        matches!(self, Self::Credits)
    }

    /// Returns the name of the item's kind.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Model(_) => "model",
            Self::Data(_) => "data",
            Self::Program(_) => "program",
            Self::Agent(_) => "agent",
            Self::Credits => "credits",
        }
    }
}
