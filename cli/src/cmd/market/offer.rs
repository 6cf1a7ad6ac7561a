//! `mesh30k market offer`: creates a listing, or changes its terms.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, ValueEnum};
use mesh30k_api::blobs::BlobPin;
use mesh30k_api::market::{ListingsQuery, NAMED_PROGRAM, program_name};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_client::ClientError;
use mesh30k_client::blobs::{blob_ref, directory_ref};
use mesh30k_ledger::features::market::{Content, Item, ListingTerms};
use mesh30k_ledger::operation::{Operation, Parent, Publish, Unlist};
use mesh30k_ledger::types::{CarbonMass, Hash, NodeId, Uftns};
use mesh30k_models::files::valid_name;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;

use super::created;
use crate::cmd::model;
use crate::cmd::node::blob::add_once;
use crate::cmd::task::input::source::check_file;
use crate::exit::UsageError;
use crate::published::{self, Published};
use crate::render::Output;
use crate::sending::SendArgs;
use crate::session::{NODE_KEY, Session};
use crate::units::percentage;

const HELP: &str = "Examples:
  mesh30k market offer model forecast/ --derived-from 5f0c:20%
  mesh30k market offer data rain.csv --title \"Rainfall in Kenya\"
  mesh30k market offer program sqlite.wasm --name sqlite
  mesh30k market offer program colstats.wasm --royalty 5%
  mesh30k market offer agent shout --title \"Converts text to upper case\"
  mesh30k market offer credits 2g --price 0.05";

#[derive(Args)]
#[command(after_help = HELP)]
pub(crate) struct Offer {
    /// What to offer.
    kind: Kind,
    /// The file or directory, the agent's name, or the mass of the credits, such as 2g.
    item: Option<String>,
    /// Let anyone run the program by this name, in place of your earlier program with the name.
    ///
    /// A program with data files is a directory that contains NAME.wasm, and it sees that directory
    /// at /. An operator's program runs as NAME, and any other as NAME@ACCOUNT.
    #[arg(long, value_parser = published::parse_name, conflicts_with_all = ["title", "royalty"])]
    name: Option<AgentName>,
    /// Price per gram of credits. Models, data and programs are free.
    #[arg(long, value_name = "FTNS")]
    price: Option<Uftns>,
    /// Royalty on each task of a program, at most 20%; it can be lowered later, but not raised
    /// [default: 0%]
    #[arg(long, value_name = "PERCENT", value_parser = percentage)]
    royalty: Option<u32>,
    /// Give a share of the royalties to a listing that this one is derived from; can be repeated,
    /// up to 50% in total.
    #[arg(long, value_name = "LISTING:PERCENT", value_parser = parent)]
    derived_from: Vec<(String, u32)>,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    sending: SendArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    /// A model; this node stores it and delivers it to buyers
    Model,
    /// A data set; this node stores it and delivers it to buyers
    Data,
    /// A WASI program, with a name by which anyone can run it, or with a royalty when buyers run it
    Program,
    /// An agent that is attached to your node, so that users can find and rate it
    Agent,
    /// Your carbon credits
    Credits,
}

/// The arguments of every offer.
#[derive(Args)]
pub(crate) struct CommonArgs {
    /// A title of at most 80 bytes [default: the item's name]
    #[arg(long)]
    title: Option<String>,
    /// A description of at most 1,024 bytes, such as a licence or a data format.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// The seller's key.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// The terms that the user gave, apart from the [`CommonArgs`].
#[derive(Default)]
struct Changes {
    /// The title of a new listing without `--title`.
    name: String,
    /// The name by which users run a program.
    program: Option<AgentName>,
    price: Option<Uftns>,
    stock: Option<u64>,
    royalty_ppm: Option<u32>,
    node: Option<NodeId>,
    parents: Vec<Parent>,
}

impl Offer {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        self.check_arguments()?;
        let price = self.price;

        let named = |name: &str| Changes {
            name: name.to_owned(),
            ..Changes::default()
        };
        let (item, changes) = match self.kind {
            Kind::Model => return self.offer_content(session, Item::Model),
            Kind::Data => return self.offer_content(session, Item::Data),
            Kind::Program => return self.offer_content(session, Item::Program),
            Kind::Agent => {
                let name: AgentName =
                    UsageError::parse("agent name", self.item("the agent's name")?)?;
                (
                    Item::Agent(name.to_string()),
                    Changes {
                        price: Some(Uftns::ZERO),
                        ..named(name.as_str())
                    },
                )
            }
            Kind::Credits => {
                let mass = self
                    .item
                    .as_deref()
                    .map(|text| UsageError::parse::<CarbonMass>("mass", text))
                    .transpose()?;
                (
                    Item::Credits,
                    Changes {
                        price,
                        stock: mass.map(|mass| mass.0),
                        ..named("Carbon credits")
                    },
                )
            }
        };

        let (id, op) = self.common.publication(session, item, changes)?;
        self.common.submit(session, id, op)
    }

    /// Refuses the arguments that this kind of listing would ignore.
    fn check_arguments(&self) -> Result<(), UsageError> {
        let accepted: &[&str] = match self.kind {
            Kind::Model | Kind::Data => &["ITEM", "--derived-from"],
            Kind::Program => &["ITEM", "--derived-from", "--royalty", "--name"],
            Kind::Agent => &["ITEM"],
            Kind::Credits => &["ITEM", "--price"],
        };
        let given = [
            ("ITEM", self.item.is_some()),
            ("--name", self.name.is_some()),
            ("--price", self.price.is_some()),
            ("--royalty", self.royalty.is_some()),
            ("--derived-from", !self.derived_from.is_empty()),
        ];

        match given
            .into_iter()
            .find(|(name, is_given)| *is_given && !accepted.contains(name))
        {
            Some((name, _)) => Err(UsageError(format!(
                "this kind of listing has no {name}; it takes {}",
                accepted.join(", ")
            ))),
            None => Ok(()),
        }
    }

    fn item(&self, what: &str) -> Result<&str, UsageError> {
        self.item
            .as_deref()
            .ok_or_else(|| UsageError(format!("give {what} after the kind of listing")))
    }

    fn offer_content(self, session: &Session, item: fn(Content) -> Item) -> Result<Output> {
        let path = PathBuf::from(self.item("the file or directory")?);
        let Self {
            name,
            royalty: royalty_ppm,
            derived_from,
            common,
            sending,
            ..
        } = self;

        match name {
            Some(name) if path.is_dir() => check_file(&path.join(published::module_file(name)))?,
            Some(_) => check_file(&path)?,
            None => {}
        }

        let node = session.home_node()?;
        let parents = derived_from.iter().map(|(id, ppm)| {
            Ok(Parent {
                listing: node.listing(id, None)?.id,
                ppm: *ppm,
            })
        });
        let changes = Changes {
            name: file_name(&path),
            program: name,
            price: Some(Uftns::ZERO),
            royalty_ppm,
            node: Some(
                node.status()?
                    .node
                    .context("the node is not registered yet; see `mesh30k doctor not-ready`")?,
            ),
            parents: parents.collect::<Result<_>>()?,
            ..Changes::default()
        };

        let files = path
            .is_dir()
            .then(|| sending.list_blob(&path))
            .transpose()?;
        let local = match &files {
            Some(files) => directory_ref(&path, files)?,
            None => blob_ref(&path)?,
        };
        // A named program is always a directory.
        let wrapper = name
            .filter(|_| !path.is_dir())
            .map(|name| published::directory_of(name, local))
            .transpose()?;
        let blob = wrapper.as_deref().map_or(local, BlobRef::of);
        let (id, op) = common.publication(
            session,
            item(Content {
                hash: blob.hash,
                size: blob.size,
            }),
            changes,
        )?;
        check_replaces_no_model(session, &node, id, &op)?;

        if !session.is_dry_run() {
            let stored = match &files {
                Some(files) => node.put_blob_directory(&path, files)?,
                None => node.put_blob_file(&path)?,
            };
            ensure!(
                stored == local,
                "{} changed during the upload; try again",
                path.display()
            );
            if let Some(directory) = &wrapper {
                node.put_blob_bytes(directory)?;
            }

            // The pin is the node's consent to deliver the blob under this listing.
            let hash = blob.hash.to_string();
            let mut pin = node.blob(&hash)?.pin.unwrap_or(BlobPin {
                name: file_name(&path),
                ..BlobPin::default()
            });
            pin.is_directory = path.is_dir() || wrapper.is_some();
            pin.is_public |= name.is_some();
            // The file may also belong to a model. Keep it pinned even after that model is
            // unlisted.
            pin.until_unlisted = None;
            add_once(&mut pin.listings, id);
            node.pin_blob(&hash, &pin)?;
        }

        match name {
            Some(name) => common.submit_program(session, id, op, name),
            None => common.submit(session, id, op),
        }
    }
}

impl CommonArgs {
    /// Returns the listing's id and the operation that publishes it. Terms that were not given keep
    /// their values.
    fn publication(
        &self,
        session: &Session,
        item: Item,
        changes: Changes,
    ) -> Result<(Hash, Operation)> {
        let id = item.listing_id(&session.sender(&self.key)?.0);
        let Changes {
            name,
            program,
            price,
            stock,
            royalty_ppm,
            node,
            parents,
        } = changes;

        let old = match session.client()?.listing(&id.to_string(), None) {
            Ok(row) => {
                let advice = format!(
                    "listing {} exists, and its parents are fixed; remove --derived-from",
                    id.short()
                );
                ensure!(parents.is_empty(), UsageError(advice));
                if let Some((old, new)) = program_name(&row.record).zip(program) {
                    let advice = format!(
                        "this directory is published as {old}; give {new} a directory of its own"
                    );
                    ensure!(old == new || !row.record.is_open, UsageError(advice));
                }
                row.record.terms
            }
            Err(ClientError::Refused(problem)) if problem.status == 404 => {
                let price =
                    price.ok_or_else(|| UsageError("a new listing needs --price".to_owned()))?;
                ListingTerms {
                    title: name,
                    about: String::new(),
                    price,
                    stock: 0,
                    royalty_ppm: 0,
                    node,
                }
            }
            Err(error) => return Err(error.into()),
        };

        let stock = match stock {
            None if old.stock > 0 => Some(old.stock),
            given => given,
        };
        ensure!(
            stock.is_some() || !item.is_divisible(),
            UsageError("give the amount for sale, with a mass such as 2g".to_owned())
        );

        let mut terms = ListingTerms {
            title: self.title.clone().unwrap_or(old.title),
            about: self.description.clone().unwrap_or(old.about),
            price: price.unwrap_or(old.price),
            stock: stock.unwrap_or(0),
            royalty_ppm: royalty_ppm.unwrap_or(old.royalty_ppm),
            node,
        };

        if let Some(program) = program {
            terms.title = program.to_string();
            terms.royalty_ppm = 0;
            if !terms.about.starts_with(NAMED_PROGRAM) {
                terms.about = format!("{NAMED_PROGRAM}\n{}", terms.about);
            }
        }

        let op = Operation::Publish(Publish {
            item,
            terms,
            parents,
        });
        session.refuse_if_rejected(&self.key, &op)?;
        Ok((id, op))
    }

    fn submit(&self, session: &Session, id: Hash, op: Operation) -> Result<Output> {
        let Some(row) = session.submit(&self.key, op)? else {
            return Ok(Output::empty());
        };
        Ok(created(&row, Some(id)))
    }

    /// Publishes a named program, and then closes the seller's other listings with that name.
    fn submit_program(
        &self,
        session: &Session,
        id: Hash,
        op: Operation,
        name: AgentName,
    ) -> Result<Output> {
        let Some(row) = session.submit(&self.key, op)? else {
            return Ok(Output::empty());
        };
        let mut out = created(&row, Some(id));

        let client = session.client()?;
        let seller = session.sender(&self.key)?.0;
        let namesakes = client
            .call(routes::LISTINGS.query(&ListingsQuery {
                all: true,
                ..published::query(name, Some(seller))
            }))?
            .rows;
        for old in namesakes
            .iter()
            .filter(|old| old.record.is_open && old.id != id)
        {
            let listing = old.id.short();
            session
                .submit(&self.key, Operation::Unlist(Unlist { listing: old.id }))
                .with_context(|| {
                    format!("cannot close the earlier listing {listing}; repeat the command")
                })?;
            out.hint(format_args!("It replaces listing {listing}."));
        }

        let is_default =
            Published::of_operators(&client, name)?.is_some_and(|program| program.listing == id);
        let address = if is_default {
            name.to_string()
        } else {
            format!("{name}@{seller}")
        };
        out.hint(format_args!(
            "Anyone can now run it with `mesh30k run {address}`."
        ));
        Ok(out)
    }
}

fn file_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or(path.as_os_str())
        .to_string_lossy()
        .into_owned()
}

fn parent(text: &str) -> Result<(String, u32), &'static str> {
    let (listing, share) = text
        .split_once(':')
        .ok_or("use a listing and its share, such as 5f0c:20%")?;
    Ok((listing.to_owned(), percentage(share)?))
}

/// Fails if `op` would take the name of a model, whose files the nodes would then delete.
fn check_replaces_no_model(
    session: &Session,
    node: &ApiClient,
    id: Hash,
    op: &Operation,
) -> Result<()> {
    let Operation::Publish(Publish {
        item: Item::Model(_),
        terms,
        ..
    }) = op
    else {
        return Ok(());
    };
    let title = &terms.title;
    if valid_name(title).is_ok()
        && model::named(session, node, title)?.is_some_and(|model| model.listing != id)
    {
        bail!(UsageError(format!(
            "a model is already named {title}; choose another --title, or use \
             `mesh30k model add --replace`"
        )));
    }
    Ok(())
}
