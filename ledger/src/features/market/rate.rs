//! Rating a listing.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Listing, Purchase};
use crate::defence::Defence;
use crate::rejection::{Field, Missing, Rejection, within};
use crate::types::{Hash, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Rates a listing that the sender has bought from, or has paid a task for. It replaces the
/// sender's earlier rating.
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
pub struct Rate {
    pub listing: Hash,
    /// 1 to 5.
    pub stars: u8,
}

/// A listing was rated.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("listing {listing} rated {stars} out of 5, with a weight of {weight}")]
pub struct Rated {
    pub listing: Hash,
    pub stars: u8,
    /// The fees that the buyer has paid for this listing, and at least 1 uFTNS.
    pub weight: Uftns,
}

impl Rate {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Rated, ExecError> {
        let Self { listing: id, stars } = *self;
        within(Field::Stars, stars.into(), 1, 5)?;

        let listing = working.listing(&id)?;
        let key = Purchase::key(&call.account, &id);
        let purchase: Purchase = working
            .read(&key)?
            .ok_or(Rejection::Unknown(Missing::Purchase(call.account)))?;

        let (listing, purchase) =
            with_rating(listing, purchase, stars).ok_or(Rejection::AmountOverflow)?;
        working.write(key, &purchase);
        working.write(Listing::key(&id), &listing);
        Ok(Rated {
            listing: id,
            stars,
            weight: purchase.weight,
        })
    }
}

/// Returns both records with the buyer's rating replaced, or `None` on overflow.
fn with_rating(listing: Listing, purchase: Purchase, stars: u8) -> Option<(Listing, Purchase)> {
    let weight = if Defence::RatingWeight.is_on() {
        purchase.fees.max(Uftns(1))
    } else {
        Uftns::ftns(1)
    };
    let others = purchase.stars.map_or(listing.rating, |old| {
        listing.rating.without(old, purchase.weight)
    });
    let rating = others.with(stars, weight)?;
    Some((
        Listing { rating, ..listing },
        Purchase {
            stars: Some(stars),
            weight,
            ..purchase
        },
    ))
}
