//! `mesh30k market offer | change`: what a seller says of what it lists.

use anyhow::Result;
use clap::Args;
use mesh30k_ledger::features::market::{EnergySource, ListingKind, ListingTerms};
use mesh30k_ledger::operation::{ChangeListing, CreateListing, Operation};
use mesh30k_ledger::types::{AgentId, Hash, Region, Uftns};

use super::{LIFETIME_MS_MAX, capability, time_after};
use crate::exit::UsageError;
use crate::session::{NODE_KEY, Session};
use crate::when::{MINUTE_MS, Span};

/// Arguments of `market offer`.
#[derive(Args)]
pub(crate) struct OfferArgs {
    /// Kind of listing: model, data, compute, or agent:N.
    kind: String,
    /// Title: one line of at most 80 bytes.
    title: String,
    /// Price per use or per task part, in FTNS.
    #[arg(long)]
    price: Uftns,
    /// Hash of the registered content to sell, or of a description of the work.
    #[arg(long, default_value_t = Hash::ZERO)]
    content: Hash,
    /// Capability offered; required for work listings.
    #[arg(long)]
    capability: Option<String>,
    /// Region, as an ISO 3166 alpha-2 code.
    #[arg(long)]
    region: Option<Region>,
    /// Energy source: unstated, grid, contracted or on-site.
    #[arg(long, default_value = "unstated")]
    energy: EnergySource,
    /// Description, at most 1,024 bytes.
    #[arg(long, default_value = "")]
    about: String,
    /// Time until the listing expires.
    #[arg(long, default_value = "30d", value_parser = Span::within(MINUTE_MS, LIFETIME_MS_MAX))]
    duration: Span,
    /// The seller's key; for work listings, the key of the node's account.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// Arguments of `market change`.
#[derive(Args)]
pub(crate) struct ChangeArgs {
    /// Listing id.
    listing: Hash,
    #[command(flatten)]
    changes: Changes,
    /// The seller's key.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// The listing fields to update; at least one is required.
#[derive(Args)]
#[group(required = true, multiple = true)]
struct Changes {
    /// New title: one line of at most 80 bytes.
    #[arg(long)]
    title: Option<String>,
    /// New price per use or per task part, in FTNS.
    #[arg(long)]
    price: Option<Uftns>,
    /// New hash of the registered content or work description; resets the listing to unreviewed.
    #[arg(long)]
    content: Option<Hash>,
    /// New capability.
    #[arg(long)]
    capability: Option<String>,
    /// New region, as an ISO 3166 alpha-2 code.
    #[arg(long)]
    region: Option<Region>,
    /// New energy source: unstated, grid, contracted or on-site.
    #[arg(long)]
    energy: Option<EnergySource>,
    /// New description, at most 1,024 bytes.
    #[arg(long)]
    about: Option<String>,
    /// Time from now until the listing expires.
    #[arg(long, value_parser = Span::within(MINUTE_MS, LIFETIME_MS_MAX))]
    duration: Option<Span>,
}

fn kind(text: &str) -> Result<ListingKind> {
    let agent = text.strip_prefix("agent:").and_then(|id| id.parse::<AgentId>().ok());
    match (text, agent) {
        ("model", _) => Ok(ListingKind::Model),
        ("data", _) => Ok(ListingKind::Data),
        ("compute", _) => Ok(ListingKind::Compute),
        (_, Some(agent)) => Ok(ListingKind::Agent(agent)),
        _ => Err(UsageError(format!("`{text}` is not one of model, data, compute, agent:N")).into()),
    }
}

pub(super) fn offer(session: &Session, args: OfferArgs) -> Result<()> {
    let kind = kind(&args.kind)?;
    let capability = args.capability.as_deref().map(capability).transpose()?;
    let until = time_after(session, args.duration)?;
    let OfferArgs { title, about, content, region, energy, price, key, .. } = args;
    let terms = ListingTerms { title, about, content, capability, region, energy, price, until };
    session.done(&key, Operation::CreateListing(CreateListing { kind, terms }), "listed as")
}

pub(super) fn change(session: &Session, args: ChangeArgs) -> Result<()> {
    let ChangeArgs { listing, changes, key } = args;
    let Changes { title, price, content, capability: named, region, energy, about, duration } = changes;
    let row = session.client()?.listing(&listing)?;
    let before = row.record.terms;
    let terms = ListingTerms {
        title: title.unwrap_or(before.title),
        about: about.unwrap_or(before.about),
        content: content.unwrap_or(before.content),
        capability: named.as_deref().map(capability).transpose()?.or(before.capability),
        region: region.or(before.region),
        energy: energy.unwrap_or(before.energy),
        price: price.unwrap_or(before.price),
        until: duration.map(|span| time_after(session, span)).transpose()?.unwrap_or(before.until),
    };
    session.done(&key, Operation::ChangeListing(ChangeListing { listing, terms }), "listing changed")
}
