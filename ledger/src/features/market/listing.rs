//! Offers at a fixed price: listed, changed, withdrawn by their seller; looked at by reviewers.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::{EnergySource, ListingKind, ListingRecord, ListingTerms, Safety};
use crate::features::content::ContentRecord;
use crate::features::governance::ElectedRole;
use crate::features::topology::{AgentRecord, NodeRecord, index};
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Done, Field, Limit, Mismatch, Missing, Owned, Rejection, SelfAction, within};
use crate::state::keyspace;
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, NodeId, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Bytes of a title, at most.
pub const MAX_LISTING_TITLE_BYTES: usize = 80;
/// Bytes of what else is said about an offer, at most.
pub const MAX_LISTING_ABOUT_BYTES: usize = 1_024;
/// Maximum lifetime of a listing without renewal: one year.
pub const MAX_LISTING_MS: u64 = 365 * 24 * 3_600 * 1_000;
/// Maximum number of active listings per account.
pub const MAX_LISTINGS: u32 = 64;
const STANDING: &[u8] = b"cS";

/// Creates a listing, which takes this transaction's id.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct CreateListing {
    pub kind: ListingKind,
    /// The listing's terms.
    pub terms: ListingTerms,
}

/// Updates a listing's terms. Existing orders keep their terms. Changing the content resets the listing to unreviewed.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ChangeListing {
    pub listing: Hash,
    /// The new terms.
    pub terms: ListingTerms,
}

/// Withdraws a listing. Existing orders continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct WithdrawListing {
    pub listing: Hash,
}

/// Submits a reviewer's safety rating for a listing. The rating takes effect once enough reviewers agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ReviewListing {
    pub listing: Hash,
    /// The reviewer's safety rating.
    pub safety: Safety,
}

/// A listing was created or updated.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("listing {listing} stands at {price} until {until}")]
pub struct Listed {
    pub listing: Hash,
    /// Price per use or per task part.
    pub price: Uftns,
    /// Expiry time of the listing.
    pub until: TimeMs,
}

/// A listing was withdrawn.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("listing {listing} withdrawn, {open_orders} orders of it go on")]
pub struct ListingWithdrawn {
    pub listing: Hash,
    /// Number of orders that remain open.
    pub open_orders: u32,
}

/// A reviewer rated the safety of a listing.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("listing {listing} counts as {safety}, {words} reviewers said the same as this one")]
pub struct ListingReviewed {
    pub listing: Hash,
    /// Number of reviewers who gave the same rating.
    pub words: u64,
    /// The safety rating in effect.
    pub safety: Safety,
}

impl ListingTerms {
    fn check(&self, working: &WorkingState<'_>, seller: &AccountId, kind: ListingKind) -> Result<(), ExecError> {
        within(Field::Title, self.title.len() as u64, 1, MAX_LISTING_TITLE_BYTES as u64)?;
        within(Field::About, self.about.len() as u64, 0, MAX_LISTING_ABOUT_BYTES as u64)?;
        if self.price.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        let (deadline, time, latest) = (self.until, working.now, working.now.plus_ms(MAX_LISTING_MS));
        if deadline <= time {
            return Err(Rejection::DeadlinePassed { deadline, time }.into());
        }
        if deadline > latest {
            return Err(Rejection::DeadlineTooFar { deadline, latest }.into());
        }
        if self.capability.is_some() || kind.is_work() {
            self.capability.unwrap_or_default().must_be_one()?;
        }
        let node: Option<NodeId> = working.read(&index::node_of_account(seller))?;
        let node: Option<NodeRecord> = node.map(|node| working.must_read(&NodeRecord::key(node))).transpose()?;
        if kind.is_work() {
            self.check_work(working, node.as_ref().ok_or(Rejection::NodeMissing(*seller))?, kind)?;
        } else {
            self.check_content(working, seller)?;
        }
        let attested = node.is_some_and(|node| node.renewable_ppm > 0);
        if matches!(self.energy, EnergySource::Contracted | EnergySource::OnSite) && !attested {
            return Err(Rejection::ListingMismatch(Mismatch::Energy(self.energy)).into());
        }
        Ok(())
    }

    fn check_work(&self, working: &WorkingState<'_>, node: &NodeRecord, kind: ListingKind) -> Result<(), ExecError> {
        if let ListingKind::Agent(id) = kind {
            let agent: AgentRecord = working.read(&AgentRecord::key(id))?.ok_or(Rejection::UnknownAgent(id))?;
            if agent.node != node.id {
                return Err(Rejection::WrongHost { agent: id, host: agent.node, found: node.id }.into());
            }
            if !agent.capabilities.contains(self.capability.unwrap_or_default()) {
                return Err(Rejection::NotCapable { agent: id }.into());
            }
        }
        match self.region {
            Some(found) if found != node.region => {
                Err(Rejection::ListingMismatch(Mismatch::Region { found, expected: node.region }).into())
            }
            _ => Ok(()),
        }
    }

    /// Content that is sold is registered, so that its royalties cannot be sold past.
    fn check_content(&self, working: &WorkingState<'_>, seller: &AccountId) -> Result<(), ExecError> {
        let unknown = Rejection::Unknown(Missing::Content(self.content));
        let record: ContentRecord = working.read(&ContentRecord::key(&self.content))?.ok_or(unknown)?;
        if record.owners.iter().any(|share| share.owner == *seller) {
            return Ok(());
        }
        let owner = record.owners.first().map_or(*seller, |share| share.owner);
        Err(Rejection::NotOwner { what: Owned::Content, owner }.into())
    }
}

/// The offer of this name.
pub(crate) fn listing(working: &WorkingState<'_>, id: &Hash) -> Result<ListingRecord, ExecError> {
    let unknown = Rejection::Unknown(Missing::Listing(*id));
    Ok(working.read(&ListingRecord::key(id))?.ok_or(unknown)?)
}

/// Like [`listing`], but fails if the listing is closed or belongs to another account.
fn own_listing(working: &WorkingState<'_>, call: &Call<'_>, id: &Hash) -> Result<ListingRecord, ExecError> {
    let record = listing(working, id)?;
    if record.seller != call.account {
        return Err(Rejection::NotOwner { what: Owned::Listing, owner: record.seller }.into());
    }
    if record.closed {
        return Err(Rejection::AlreadyDone(Done::ListingClosed).into());
    }
    Ok(record)
}

/// Returns the key of a seller's count of active listings.
fn standing_key(seller: &AccountId) -> Vec<u8> {
    key(STANDING, &[&seller.0])
}

/// Returns the number of a seller's active listings.
fn standing(working: &WorkingState<'_>, seller: &AccountId) -> Result<u32, ExecError> {
    Ok(working.read(&standing_key(seller))?.unwrap_or_default())
}

impl CreateListing {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Listed, ExecError> {
        self.terms.check(working, &call.account, self.kind)?;
        let standing = standing(working, &call.account)?;
        if standing >= MAX_LISTINGS {
            let (found, max) = (u64::from(standing), u64::from(MAX_LISTINGS));
            return Err(Rejection::TooMany { what: Limit::Listings, found, max }.into());
        }
        let record = ListingRecord {
            seller: call.account,
            kind: self.kind,
            terms: self.terms.clone(),
            safety: Safety::Unreviewed,
            words: BTreeMap::new(),
            since: working.now,
            closed: false,
            open_orders: 0,
            orders: 0,
            stars: 0,
            ratings: 0,
        };
        working.write(ListingRecord::key(&call.id), &record);
        working.write(standing_key(&call.account), &standing.saturating_add(1));
        working.schedule(self.terms.until, &Due::ListingEnds(call.id));
        Ok(Listed { listing: call.id, price: self.terms.price, until: self.terms.until })
    }
}

impl ChangeListing {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Listed, ExecError> {
        let mut record = own_listing(working, call, &self.listing)?;
        self.terms.check(working, &call.account, record.kind)?;
        if self.terms.content != record.terms.content {
            record.safety = Safety::Unreviewed;
            record.words.clear();
        }
        // One entry of the queue a listing, however often it is changed.
        working.remove(keyspace::due(record.terms.until, &Due::ListingEnds(self.listing)));
        record.terms = self.terms.clone();
        working.write(ListingRecord::key(&self.listing), &record);
        working.schedule(self.terms.until, &Due::ListingEnds(self.listing));
        Ok(Listed { listing: self.listing, price: self.terms.price, until: self.terms.until })
    }
}

impl WithdrawListing {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<ListingWithdrawn, ExecError> {
        let record = own_listing(working, call, &self.listing)?;
        let open_orders = record.open_orders;
        working.remove(keyspace::due(record.terms.until, &Due::ListingEnds(self.listing)));
        close(working, &self.listing, record)?;
        Ok(ListingWithdrawn { listing: self.listing, open_orders })
    }
}

impl ReviewListing {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<ListingReviewed, ExecError> {
        working.must_hold(ElectedRole::Reviewer, &call.account)?;
        let mut record = listing(working, &self.listing)?;
        if record.seller == call.account {
            return Err(Rejection::SelfReference(SelfAction::Review).into());
        }
        if record.safety == self.safety || record.words.get(&call.account) == Some(&self.safety) {
            return Err(Rejection::AlreadyDone(Done::ListingReviewed).into());
        }
        // A reviewer's later word replaces its earlier one.
        record.words.insert(call.account, self.safety);
        let alike = record.words.values().filter(|word| **word == self.safety).count() as u64;
        if alike >= working.parameter(Parameter::CreditReviewers) {
            record.safety = self.safety;
            record.words.clear();
        }
        let safety = record.safety;
        working.write(ListingRecord::key(&self.listing), &record);
        Ok(ListingReviewed { listing: self.listing, words: alike, safety })
    }
}

fn close(working: &mut WorkingState<'_>, id: &Hash, mut record: ListingRecord) -> Result<(), ExecError> {
    record.closed = true;
    working.write(ListingRecord::key(id), &record);
    let standing = standing(working, &record.seller)?.saturating_sub(1);
    working.write(standing_key(&record.seller), &standing);
    Ok(())
}

/// Ends an offer whose time is over.
pub(crate) fn end_listing(
    working: &mut WorkingState<'_>,
    id: &Hash,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let record = listing(working, id)?;
    let seller = record.seller;
    close(working, id, record)?;
    events.push(DueEvent::ListingEnded { listing: *id, seller });
    Ok(())
}
