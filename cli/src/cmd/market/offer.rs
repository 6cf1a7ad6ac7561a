//! `mesh30k market offer`: creates a listing, or changes its terms.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use mesh30k_api::blobs::BlobPin;
use mesh30k_client::ClientError;
use mesh30k_client::blobs::blob_ref;
use mesh30k_ledger::features::market::{Content, Item, ListingTerms};
use mesh30k_ledger::operation::{Operation, Parent, Publish};
use mesh30k_ledger::types::{CarbonMass, Hash, NodeId, Uftns, decimal};
use mesh30k_types::agent_name::AgentName;

use super::print_created;
use crate::cmd::blob::add_once;
use crate::exit::UsageError;
use crate::session::{NODE_KEY, Session};

/// Create a listing and print its id, or change the terms of your listing.
#[derive(Subcommand)]
pub(crate) enum Offer {
    /// Sell a model; this node stores it and delivers it to buyers.
    #[command(after_help = "Example: mesh30k market offer model forecast/ --price 5 --derived-from 5f0c:20%")]
    Model(ContentArgs),
    /// Sell a data set; this node stores it and delivers it to buyers.
    #[command(after_help = "Example: mesh30k market offer data rain.csv --price 2 --title \"Rainfall in Kenya\"")]
    Data(ContentArgs),
    /// Sell a WASI program, and earn a royalty when buyers run it.
    #[command(after_help = "Example: mesh30k market offer program colstats.wasm --price 1 --royalty 5%")]
    Program {
        #[command(flatten)]
        content: ContentArgs,
        /// Royalty on the price of each task, at most 20%; it can be lowered later, but not raised [default: 0%]
        #[arg(long, value_name = "PERCENT", value_parser = percentage)]
        royalty: Option<u32>,
    },
    /// List an agent that is attached to your node, so that users can find and rate it.
    #[command(after_help = "Example: mesh30k market offer agent shout --title \"Converts text to upper case\"")]
    Agent {
        /// The agent's name.
        name: AgentName,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Sell your node's compute in advance, at a fixed rate.
    #[command(after_help = "Example: mesh30k market offer compute --rate 0.001 --up-to 100")]
    Compute {
        /// Price of 10^9 fuel. Buyers keep this rate for 30 days.
        #[arg(long, value_name = "FTNS")]
        rate: Option<Uftns>,
        /// The total amount that buyers may prepay.
        #[arg(long, value_name = "FTNS")]
        up_to: Option<Uftns>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Resell capacity that you have prepaid.
    #[command(after_help = "Example: mesh30k market offer prepaid 81c2 --price 1.1")]
    Prepaid {
        /// The capacity's id, which may be abbreviated.
        prepaid: String,
        /// Price per prepaid FTNS.
        #[arg(long, value_name = "FTNS")]
        price: Option<Uftns>,
        /// The amount for sale [default: all that is left]
        #[arg(long, value_name = "FTNS")]
        up_to: Option<Uftns>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Sell your carbon credits.
    #[command(after_help = "Example: mesh30k market offer credits 2g --price 0.05")]
    Credits {
        /// The amount for sale, such as 2g or 1.5kg.
        mass: Option<CarbonMass>,
        /// Price per gram.
        #[arg(long, value_name = "FTNS")]
        price: Option<Uftns>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The arguments of every offer.
#[derive(Args)]
pub(crate) struct CommonArgs {
    /// A title of at most 80 bytes [default: the item's name]
    #[arg(long)]
    title: Option<String>,
    /// A description of at most 1,024 bytes, such as a licence or a data format.
    #[arg(long)]
    about: Option<String>,
    /// The seller's key.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// The arguments of an offer of a blob.
#[derive(Args)]
pub(crate) struct ContentArgs {
    /// The file or directory.
    path: PathBuf,
    /// Price per copy; 0 gives it away.
    #[arg(long, value_name = "FTNS")]
    price: Option<Uftns>,
    /// Give a share of all revenue to a listing that this one is derived from; can be repeated, up to 50% in total.
    #[arg(long, value_name = "LISTING:PERCENT", value_parser = parent)]
    derived_from: Vec<(String, u32)>,
    #[command(flatten)]
    common: CommonArgs,
}

/// The terms that the user gave, apart from the [`CommonArgs`].
#[derive(Default)]
struct Changes {
    /// The title of a new listing without `--title`.
    name: String,
    price: Option<Uftns>,
    stock: Option<u64>,
    /// The stock of a new listing if none is given.
    default_stock: Option<u64>,
    royalty_ppm: Option<u32>,
    node: Option<NodeId>,
    parents: Vec<Parent>,
}

impl Offer {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        let named = |name: &str| Changes { name: name.to_owned(), ..Changes::default() };
        let (item, changes, common) = match self {
            Self::Model(content) => return content.offer(session, Item::Model, None),
            Self::Data(content) => return content.offer(session, Item::Data, None),
            Self::Program { content, royalty } => return content.offer(session, Item::Program, royalty),
            Self::Agent { name, common } => {
                (Item::Agent(name.to_string()), Changes { price: Some(Uftns::ZERO), ..named(name.as_str()) }, common)
            }
            Self::Compute { rate, up_to, common } => {
                (Item::Compute, Changes { price: rate, stock: up_to.map(|it| it.0), ..named("Compute") }, common)
            }
            Self::Prepaid { prepaid, price, up_to, common } => {
                let row = session.client()?.prepaid(&prepaid)?;
                let stock = up_to.map(|it| it.0);
                let default_stock = Some(row.record.left.0);
                (Item::Prepaid(row.id), Changes { price, stock, default_stock, ..named("Prepaid capacity") }, common)
            }
            Self::Credits { mass, price, common } => {
                (Item::Credits, Changes { price, stock: mass.map(|it| it.0), ..named("Carbon credits") }, common)
            }
        };
        let (id, op) = common.publication(session, item, changes)?;
        common.submit(session, id, op)
    }
}

impl ContentArgs {
    fn offer(self, session: &Session, item: fn(Content) -> Item, royalty_ppm: Option<u32>) -> Result<()> {
        let Self { path, price, derived_from, common } = self;
        let node = session.home_node()?;
        let parent = |(id, ppm): &(String, u32)| -> Result<Parent> {
            Ok(Parent { listing: node.listing(id, None)?.id, ppm: *ppm })
        };
        let changes = Changes {
            name: file_name(&path),
            price,
            royalty_ppm,
            node: Some(node.status()?.node.context("the node is not registered yet; see `mesh30k why not-ready`")?),
            parents: derived_from.iter().map(parent).collect::<Result<_>>()?,
            ..Changes::default()
        };
        let blob = blob_ref(&path)?;
        let (id, op) = common.publication(session, item(Content { hash: blob.hash, size: blob.size }), changes)?;
        if !session.is_dry_run() {
            let stored = if path.is_dir() { node.put_blob_directory(&path)? } else { node.put_blob_file(&path)? };
            ensure!(stored == blob, "{} changed during the upload; try again", path.display());
            // The pin is the node's consent to deliver the blob under this listing.
            let hash = blob.hash.to_string();
            let mut pin = node.blob(&hash)?.pin.unwrap_or(BlobPin { name: file_name(&path), ..BlobPin::default() });
            add_once(&mut pin.listings, id);
            node.pin_blob(&hash, &pin)?;
        }
        common.submit(session, id, op)
    }
}

impl CommonArgs {
    /// Returns the listing's id and the operation that publishes it. Terms that were not given keep their values.
    fn publication(&self, session: &Session, item: Item, changes: Changes) -> Result<(Hash, Operation)> {
        let id = item.listing_id(&session.sender(&self.key)?.0);
        let Changes { name, price, stock, default_stock, royalty_ppm, node, parents } = changes;
        let old = match session.client()?.listing(&id.to_string(), None) {
            Ok(row) => {
                let advice = format!("listing {} exists, and its parents are fixed; remove --derived-from", id.short());
                ensure!(parents.is_empty(), UsageError(advice));
                row.record.terms
            }
            Err(ClientError::Refused(problem)) if problem.status == 404 => {
                let option = if item == Item::Compute { "--rate" } else { "--price" };
                let price = price.ok_or_else(|| UsageError(format!("a new listing needs {option}")))?;
                ListingTerms { title: name, about: String::new(), price, stock: 0, royalty_ppm: 0, node }
            }
            Err(error) => return Err(error.into()),
        };
        let stock = stock.or((old.stock > 0).then_some(old.stock)).or(default_stock);
        let amount = if item == Item::Credits { "a mass such as 2g" } else { "--up-to" };
        ensure!(
            stock.is_some() || !item.is_divisible(),
            UsageError(format!("give the amount for sale, with {amount}"))
        );
        let terms = ListingTerms {
            title: self.title.clone().unwrap_or(old.title),
            about: self.about.clone().unwrap_or(old.about),
            price: price.unwrap_or(old.price),
            stock: stock.unwrap_or(0),
            royalty_ppm: royalty_ppm.unwrap_or(old.royalty_ppm),
            node,
        };
        let op = Operation::Publish(Publish { item, terms, parents });
        session.refuse_if_rejected(&self.key, &op)?;
        Ok((id, op))
    }

    fn submit(&self, session: &Session, id: Hash, op: Operation) -> Result<()> {
        session.submit(&self.key, op)?.map_or(Ok(()), |row| print_created(session, &row, Some(id)))
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}

/// Parses a percentage into ppm.
fn percentage(text: &str) -> Result<u32, &'static str> {
    let ppm = text.strip_suffix('%').and_then(|number| decimal(number.trim_end(), 4).ok());
    ppm.and_then(|ppm| u32::try_from(ppm).ok()).ok_or("use a percentage, such as 5% or 0.25%")
}

fn parent(text: &str) -> Result<(String, u32), &'static str> {
    let (listing, share) = text.split_once(':').ok_or("use a listing and its share, such as 5f0c:20%")?;
    Ok((listing.to_owned(), percentage(share)?))
}
