//! Creating, changing and closing listings.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Impact, Item, Listing, ListingTerms, Payee, Rating, model_name};
use crate::defence::Defence;
use crate::features::carbon::credits::must_hold_credits;
use crate::features::topology::NodeRecord;
use crate::movement::Reason;
use crate::parameters::Parameter;
use crate::rejection::{Done, Field, Missing, Rejection, within};
use crate::types::{AccountId, Hash, PolicyTarget, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum length of a listing's title, in bytes.
pub const MAX_LISTING_TITLE_BYTES: u64 = 80;
/// Maximum length of a listing's description, in bytes.
pub const MAX_LISTING_ABOUT_BYTES: u64 = 1_024;
/// Maximum royalty on a task: 20 % of its base price.
pub const MAX_ROYALTY_PPM: u64 = 200_000;
/// Maximum number of earlier listings that share the revenue of a derived one.
pub const MAX_PAYEES: u64 = 8;
/// Maximum share of a listing's revenue that goes to its parents.
pub const MAX_PARENTS_PPM: u64 = 500_000;
const MAX_AGENT_NAME_BYTES: u64 = 32;

/// Offers an item, or changes the terms of the sender's listing for it and reopens that listing. A
/// new listing costs `registration_price_uftns`, so that flooding the market is expensive.
///
/// A model replaces the model with the same title, whose listing is closed. The sender must be
/// allowed to unlist it.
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
pub struct Publish {
    pub item: Item,
    pub terms: ListingTerms,
    /// The listings from which a model, data set or program is derived. Their shares total at most
    /// 50 %. Only the first publication can name them.
    pub parents: Vec<Parent>,
}

/// A listing from which an item is derived.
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
pub struct Parent {
    pub listing: Hash,
    /// Its share of the derived listing's revenue, in ppm. Its own parents get their share of that.
    pub ppm: u32,
}

/// Closes one of the sender's listings to new purchases. An operator of a private mesh can close
/// any model's listing.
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
pub struct Unlist {
    pub listing: Hash,
}

/// A listing was created or changed.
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
#[error("listing {listing} published{}", if paid.is_zero() { String::new() } else { format!(" for {paid}") })]
pub struct Published {
    pub listing: Hash,
    /// The registration price that the seller paid.
    pub paid: Uftns,
}

/// A listing was closed.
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
#[error("listing {listing} closed")]
pub struct Unlisted {
    pub listing: Hash,
}

impl Publish {
    pub(crate) fn weight(&self) -> u64 {
        let bytes = self
            .terms
            .title
            .len()
            .saturating_add(self.terms.about.len()) as u64;
        (bytes >> 4).saturating_add(50)
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Published, ExecError> {
        let id = self.item.listing_id(&call.account);
        let before: Option<Listing> = working.read(&Listing::key(&id))?;
        self.check_terms(before.as_ref())?;
        self.check_seller(working, &call.account)?;

        let terms = self.terms.clone();
        let (listing, paid) = match before {
            Some(before) => {
                model_name::release(working, &before);
                (
                    Listing {
                        terms,
                        is_open: true,
                        ..before
                    },
                    Uftns::ZERO,
                )
            }
            None => {
                let listing = Listing {
                    seller: call.account,
                    item: self.item.clone(),
                    terms,
                    payees: self.payees(working)?,
                    is_open: true,
                    published_at: working.now,
                    impact: Impact::default(),
                    rating: Rating::default(),
                };
                (
                    listing,
                    Uftns(working.parameter(Parameter::RegistrationPrice)),
                )
            }
        };

        model_name::take(working, &id, &listing)?;
        working.pay_treasury(&call.account, paid, Reason::Registration)?;
        working.write(Listing::key(&id), &listing);
        Ok(Published { listing: id, paid })
    }

    fn check_terms(&self, before: Option<&Listing>) -> Result<(), Rejection> {
        let item = &self.item;
        let terms = &self.terms;
        within(
            Field::Title,
            terms.title.len() as u64,
            1,
            MAX_LISTING_TITLE_BYTES,
        )?;
        if let Some(character) = terms.title.chars().find(|character| character.is_control()) {
            return Err(Rejection::ControlInTitle(character.into()));
        }
        within(
            Field::About,
            terms.about.len() as u64,
            0,
            MAX_LISTING_ABOUT_BYTES,
        )?;

        let max_if = |applies: bool, max: u64| if applies { max } else { 0 };
        let is_divisible = item.is_divisible();
        within(
            Field::Stock,
            terms.stock,
            is_divisible.into(),
            max_if(is_divisible, u64::MAX),
        )?;

        // Only items that the ledger itself transfers may have a price, because it cannot see
        // whether a seller delivers a blob.
        let has_price = is_divisible || !Defence::FreeContent.is_on();
        within(
            Field::Price,
            terms.price.0,
            is_divisible.into(),
            max_if(has_price, u64::MAX),
        )?;

        // A program's buyers and a model's hosts pay without being asked again, so the royalty must
        // not rise.
        let max_royalty_ppm =
            before.map_or(MAX_ROYALTY_PPM, |before| before.terms.royalty_ppm.into());
        within(
            Field::Royalty,
            terms.royalty_ppm.into(),
            0,
            max_if(
                matches!(item, Item::Program(_) | Item::Model(_)),
                max_royalty_ppm,
            ),
        )?;

        let may_have_parents = before.is_none() && item.content().is_some();
        within(
            Field::Parents,
            self.parents.len() as u64,
            0,
            max_if(may_have_parents, MAX_PAYEES),
        )
    }

    /// Rejects an offer that the seller cannot fulfil, as far as the ledger can tell.
    fn check_seller(
        &self,
        working: &WorkingState<'_>,
        seller: &AccountId,
    ) -> Result<(), ExecError> {
        match &self.item {
            Item::Model(content) | Item::Data(content) | Item::Program(content) => {
                working.must_be_allowed(PolicyTarget::of_module(content.hash))?;
                let node = self
                    .terms
                    .node
                    .ok_or(Rejection::Unknown(Missing::DeliveryNode))?;
                working
                    .get(&NodeRecord::key(node))?
                    .ok_or(Rejection::UnknownNode(node))?;
            }
            Item::Agent(name) => {
                within(Field::AgentName, name.len() as u64, 1, MAX_AGENT_NAME_BYTES)?;
                working.own_node(seller)?;
            }
            Item::Credits => _ = must_hold_credits(working, seller, self.terms.stock)?,
        }
        Ok(())
    }

    /// Flattens the provenance graph, so that a sale pays every ancestor in one step.
    fn payees(&self, working: &WorkingState<'_>) -> Result<Vec<Payee>, ExecError> {
        let mut payees = Vec::<Payee>::new();
        let mut total_ppm = 0_u64;
        let mut add = |payee: Payee| match payees
            .iter_mut()
            .find(|other| other.listing == payee.listing)
        {
            Some(other) => other.ppm = other.ppm.saturating_add(payee.ppm),
            None if payee.ppm > 0 => payees.push(payee),
            None => {}
        };

        for parent in &self.parents {
            within(Field::ParentShare, parent.ppm.into(), 1, MAX_PARENTS_PPM)?;
            total_ppm = total_ppm.saturating_add(parent.ppm.into());
            let listing = working.listing(&parent.listing)?;

            // The parent's own payees get their share of the parent's share.
            let mut rest = parent.ppm;
            for ancestor in listing.payees {
                let ppm = u64::from(parent.ppm)
                    .saturating_mul(ancestor.ppm.into())
                    .div_euclid(1_000_000);
                let ppm = u32::try_from(ppm).unwrap_or(rest);
                rest = rest.saturating_sub(ppm);
                add(Payee { ppm, ..ancestor });
            }
            add(Payee {
                listing: parent.listing,
                account: listing.seller,
                ppm: rest,
            });
        }

        within(Field::ParentShares, total_ppm, 0, MAX_PARENTS_PPM)?;
        within(Field::Ancestors, payees.len() as u64, 0, MAX_PAYEES)?;
        Ok(payees)
    }
}

impl Unlist {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Unlisted, ExecError> {
        let listing = working.listing(&self.listing)?;
        model_name::check_may_close(working, &call.account, &listing)?;
        if !listing.is_open {
            return Err(Rejection::AlreadyDone(Done::ListingClosed).into());
        }
        model_name::release(working, &listing);
        working.write(
            Listing::key(&self.listing),
            &Listing {
                is_open: false,
                ..listing
            },
        );
        Ok(Unlisted {
            listing: self.listing,
        })
    }
}
