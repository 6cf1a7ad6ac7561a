//! Buying from a listing.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::revenue::{distribute, purchase_after};
use super::{Item, Listing, Purchase};
use crate::features::carbon::credits::transfer;
use crate::movement::Reason;
use crate::rejection::{Done, Field, Missing, Rejection, SelfAction, within};
use crate::types::{Hash, NodeId, PolicyTarget, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Pays a listing's price and the market fee.
///
/// Credits change hands at once. A model, data set or program is free, and the buyer gains the
/// right to download it from the seller's node. Buying the same content again changes only
/// `deliver_to`.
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
pub struct Buy {
    pub listing: Hash,
    /// The quantity, in the unit that [`Item`] states. 1 for a model, data set or program.
    pub quantity: u64,
    /// The highest listed price that the buyer accepts. It protects against a change of the
    /// listing.
    pub max_price: Uftns,
    /// The node that will download a model, data set or program. Ignored for other items.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deliver_to: Option<NodeId>,
}

/// A purchase was paid.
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
#[error("paid {price} and a market fee of {fee} for listing {listing}")]
pub struct Bought {
    pub listing: Hash,
    pub price: Uftns,
    pub fee: Uftns,
}

impl Buy {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Bought, ExecError> {
        let id = self.listing;
        let buyer = call.account;
        let mut listing = working.listing(&id)?;
        let deliver_to = self.delivery(working, &listing)?;

        // A buyer that already owns the item only changes where it is delivered, and pays nothing.
        let key = Purchase::key(&buyer, &id);
        if let Some(owned) = working
            .read::<Purchase>(&key)?
            .filter(|purchase| purchase.deliver_to.is_some())
        {
            working.write(
                key,
                &Purchase {
                    deliver_to,
                    ..owned
                },
            );
            return Ok(Bought {
                listing: id,
                price: Uftns::ZERO,
                fee: Uftns::ZERO,
            });
        }

        self.check(&listing, call)?;
        let (price, fee) = listing
            .cost(self.quantity, &working.chain.parameters)
            .ok_or(Rejection::AmountOverflow)?;
        // One debit, so that an overdraft reports the whole amount.
        working.debit(
            &buyer,
            price.checked_add(fee).ok_or(Rejection::AmountOverflow)?,
            Reason::Purchase,
        )?;
        working.add_to_treasury(fee)?;

        if listing.item == Item::Credits {
            transfer(working, &listing.seller, &buyer, self.quantity)?;
        }
        distribute(working, &mut listing, price, Reason::Sale, 1)?;

        listing.terms.stock = listing.terms.stock.saturating_sub(self.quantity);
        listing.is_open = listing.terms.stock > 0 || !listing.item.is_divisible();
        let purchase = purchase_after(working, (&id, &mut listing), &buyer, price, fee)?;
        working.write(
            key,
            &Purchase {
                deliver_to,
                ..purchase
            },
        );
        working.write(Listing::key(&id), &listing);

        Ok(Bought {
            listing: id,
            price,
            fee,
        })
    }

    /// Returns the node that receives the content, or `None` if the item is not content.
    fn delivery(
        &self,
        working: &WorkingState<'_>,
        listing: &Listing,
    ) -> Result<Option<NodeId>, ExecError> {
        let Some(content) = listing.item.content() else {
            return Ok(None);
        };
        working.must_be_allowed(PolicyTarget::of_module(content.hash))?;
        Ok(Some(
            self.deliver_to
                .ok_or(Rejection::Unknown(Missing::DeliveryNode))?,
        ))
    }

    fn check(&self, listing: &Listing, call: &Call) -> Result<(), Rejection> {
        if matches!(listing.item, Item::Agent(_)) {
            return Err(Rejection::AgentNotForSale(self.listing));
        }
        if listing.seller == call.account {
            return Err(Rejection::SelfReference(SelfAction::Buy));
        }
        if !listing.is_open {
            return Err(Rejection::AlreadyDone(Done::ListingClosed));
        }
        within(
            Field::Quantity,
            self.quantity,
            1,
            listing.terms.stock.max(1),
        )?;
        if listing.terms.price > self.max_price {
            return Err(Rejection::PriceRaised {
                price: listing.terms.price,
                limit: self.max_price,
            });
        }
        Ok(())
    }
}
