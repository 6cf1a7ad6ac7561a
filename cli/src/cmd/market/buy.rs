//! `mesh30k market buy`: pays for a listing, and downloads its blob.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use mesh30k_api::blobs::BlobPin;
use mesh30k_api::market::{Download, ListingRow};
use mesh30k_api::routes;
use mesh30k_api::tasks::MAX_COST_DEFAULT;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::ApiClient;
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::operation::{Buy, Operation};
use mesh30k_ledger::parameters::Parameters;
use mesh30k_ledger::types::{AccountId, CarbonMass, NodeId, Uftns};
use mesh30k_types::blob::BlobRef;
use serde_json::json;

use super::created;
use super::show::call;
use crate::cmd::node::blob::save;
use crate::exit::{RefusedError, UsageError};
use crate::files::check_new;
use crate::output::note;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::units::size;

/// Arguments of `market buy`.
#[derive(Args)]
pub(crate) struct BuyArgs {
    /// The listing's id, which may be abbreviated.
    listing: String,
    /// The mass of credits to buy, such as 2g [default: all that is on offer]
    quantity: Option<String>,
    /// The file or directory to create [default: pin the blob on this node, and print its hash]
    #[arg(long, short, value_name = "PATH")]
    out: Option<PathBuf>,
    /// Pay at most this much, including the market fee [default: 10]
    #[arg(long, value_name = "FTNS")]
    max_cost: Option<Uftns>,
    /// The key that pays.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

impl BuyArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let buyer = session.sender(&self.key)?.0;
        let row = session.client()?.listing(&self.listing, Some(buyer))?;
        let item = &row.record.item;
        let quantity = self.quantity(session, &row)?;
        if item.content().is_some() {
            return self.buy_blob(session, &row, buyer);
        }
        ensure!(
            self.out.is_none(),
            UsageError(format!(
                "a {} listing has no file; remove --out",
                item.kind()
            ))
        );
        let Some(paid) = self.pay(session, &row, quantity, None)? else {
            return Ok(Output::empty());
        };
        Ok(created(&paid, None))
    }

    /// Returns the quantity in the ledger's unit for the item.
    fn quantity(&self, session: &Session, row: &ListingRow) -> Result<u64> {
        let wanted = match (&row.record.item, self.quantity.as_deref()) {
            (Item::Agent(name), _) => {
                bail!(UsageError(format!(
                    "an agent is paid per task; run `{}`",
                    call(session, name, &row.record)
                )))
            }
            (Item::Credits, None) => Ok(row.available.max(1)),
            (Item::Credits, Some(text)) => text
                .parse::<CarbonMass>()
                .map(|mass| mass.0)
                .map_err(|error| error.to_string()),
            (_, Some(_)) => {
                Err("this listing has no quantity; name the output file with --out".to_owned())
            }
            (_, None) => return Ok(1),
        };
        let wanted = wanted.map_err(UsageError)?;

        ensure!(
            wanted > 0,
            UsageError("the quantity is zero; name a positive one".into())
        );
        ensure!(
            row.available > 0,
            RefusedError("this listing is closed or sold out".into())
        );
        let asked = CarbonMass(wanted);
        let left = CarbonMass(row.available);
        ensure!(
            wanted <= row.available,
            RefusedError(format!("cannot buy {asked}, because {left} is available"))
        );

        Ok(wanted)
    }

    /// Pays for a blob and downloads it. Pays only after the seller's node has confirmed that it
    /// can deliver, and not at all if the blob was already bought for this node.
    fn buy_blob(&self, session: &Session, row: &ListingRow, buyer: AccountId) -> Result<Output> {
        if let Some(path) = &self.out {
            check_new(path)?;
        }
        let dir = self
            .out
            .as_deref()
            .and_then(Path::parent)
            .filter(|dir| !dir.as_os_str().is_empty());
        if let Some(dir) = dir.filter(|dir| !dir.is_dir()) {
            bail!(UsageError(format!(
                "directory {} does not exist; create it first",
                dir.display()
            )));
        }

        let node = session.home_node()?;
        let here = node
            .status()?
            .node
            .context("the node is not registered yet; see `mesh30k doctor not-ready`")?;

        let mut paid = None;
        if delivery_node(row) != Some(here) || session.is_dry_run() || session.is_offline() {
            let total_bytes = node
                .call(routes::CHECK_LISTING.at(&row.id))
                .context("nothing was paid")?
                .total_bytes;
            paid = self.pay(session, row, 1, Some(here))?;
            let Some(paid) = &paid else {
                return Ok(Output::empty());
            };
            note(format_args!(
                "recorded the download in transaction {}; fetching {}",
                paid.id.short(),
                size(total_bytes)
            ));
        } else {
            note("already bought; downloading without another transaction");
        }

        let blob = self
            .download(&node, row, buyer)
            .context("the download failed; repeat the command to resume it")?;

        let mut out = Output::new(&json!({"transaction": paid, "blob": blob}));
        if self.out.is_none() {
            out.line(blob.hash);
        }
        Ok(out)
    }

    /// Fetches a bought blob, and saves it to `--out` or else pins it in the node.
    fn download(&self, node: &ApiClient, row: &ListingRow, buyer: AccountId) -> Result<BlobRef> {
        let blob = node.call_without_timeout(
            routes::DOWNLOAD_LISTING
                .at(&row.id)
                .with(&Download { buyer }),
        )?;

        if let Some(out) = &self.out {
            save(node, &blob, out)?;
            return Ok(blob.blob);
        }

        let pin = blob.pin.unwrap_or_else(|| BlobPin {
            name: row.record.terms.title.clone(),
            is_directory: blob.is_directory,
            ..BlobPin::default()
        });
        // The node may hold this model only to serve it, with a pin that ends with the listing. A
        // bought model stays pinned.
        let pin = BlobPin {
            until_unlisted: None,
            ..pin
        };
        node.pin_blob(&blob.blob.hash.to_string(), &pin)?;
        Ok(blob.blob)
    }

    /// Submits the purchase at the price in `row`. The ledger rejects it if the seller has raised
    /// the price since.
    fn pay(
        &self,
        session: &Session,
        row: &ListingRow,
        quantity: u64,
        deliver_to: Option<NodeId>,
    ) -> Result<Option<TransactionRow>> {
        let limit = self.max_cost.unwrap_or(MAX_COST_DEFAULT);

        if delivery_node(row).is_none() {
            let rows = session.client()?.parameters()?.into_iter();
            let parameters = Parameters::defaults_with(
                rows.filter_map(|row| Some((row.name.parse().ok()?, row.value))),
            );
            let cost = row
                .record
                .cost(quantity, &parameters)
                .and_then(|(price, fee)| price.checked_add(fee));
            let cost = cost.unwrap_or(Uftns(u64::MAX));
            let refusal = format!(
                "the purchase costs {cost}, which exceeds the limit of {limit}; raise --max-cost"
            );
            ensure!(cost <= limit, RefusedError(refusal));
        }

        let op = Operation::Buy(Buy {
            listing: row.id,
            quantity,
            max_price: row.record.terms.price,
            deliver_to,
        });
        session.refuse_if_rejected(&self.key, &op)?;
        session.submit(&self.key, op)
    }
}

/// Returns the node for which the buyer has already bought the listing's blob.
fn delivery_node(row: &ListingRow) -> Option<NodeId> {
    row.purchase?.deliver_to
}
