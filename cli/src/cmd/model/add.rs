//! `mesh30k model add`: stores a model file and lists it.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_api::blobs::BlobPin;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::features::market::{Content, Item, ListingTerms};
use mesh30k_ledger::operation::{Operation, Publish};
use mesh30k_ledger::types::Uftns;
use mesh30k_types::blob::BlobRef;
use sha2::{Digest as _, Sha256};

use super::download::Download;
use super::gguf::Header;
use super::hub::{Hub, HubFile};
use super::stored::{StoredModel, description, valid_name};
use crate::cmd::node::blob::add_once;
use crate::exit::{RefusedError, UsageError};
use crate::output::note;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::units::size;

/// Arguments of `model add`.
#[derive(Args)]
pub(crate) struct AddArgs {
    /// A GGUF file, or a Hugging Face repository as hf:OWNER/REPO, hf:OWNER/REPO:QUANTISATION or hf:OWNER/REPO/FILE.
    #[arg(value_name = "FILE|hf:REPO")]
    source: String,
    /// The name that clients use [default: the file's name without .gguf]
    #[arg(long, value_parser = valid_name)]
    name: Option<String>,
    /// The model's licence [default: the one that the repository or the file states]
    #[arg(long, alias = "license")]
    licence: Option<String>,
    /// Price per copy of the file, for `market buy` [default: 0, or the price of your listing]
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    price: Option<Uftns>,
}

/// A file that is in the blob store.
struct Added {
    name: String,
    blob: BlobRef,
    header: Header,
    source: String,
    sha256: Option<String>,
}

impl AddArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let node = session.home_node()?;
        let mut added = match self.source.strip_prefix("hf:") {
            Some(address) => self.download(session, &node, address)?,
            None => self.upload(&node)?,
        };
        added.header.licence = self.licence.clone().or(added.header.licence);
        let model = self.publish(session, &node, &added)?;
        let mut out = Output::new(&model);
        let StoredModel { name, blob, licence, listing, .. } = &model;
        let bytes = size(blob.size);
        let licence = licence.as_deref().unwrap_or("unknown (set it with --licence)");
        out.hint(format_args!("Added {name} as listing {}: {bytes}, licence {licence}.", listing.short()));
        out.hint(format_args!("Serve it with `mesh30k model serve {name}`."));
        out.line(name);
        Ok(out)
    }

    fn name_of(&self, source: &str) -> Result<String, UsageError> {
        let stem = source.rsplit('/').next().unwrap_or(source).trim_end_matches(".gguf");
        let name = valid_name(self.name.as_deref().unwrap_or(stem));
        name.map_err(|rule| UsageError(format!("cannot name the model `{stem}`: {rule}; choose a name with --name")))
    }

    fn upload(&self, node: &ApiClient) -> Result<Added> {
        let path = Path::new(&self.source);
        let advice = format!("{} is not a file; give a GGUF file, or hf:OWNER/REPO", self.source);
        ensure!(path.is_file(), UsageError(advice));
        let file = File::open(path).with_context(|| format!("cannot read {}", self.source))?;
        let header = Header::read(&file, file.metadata()?.len()).map_err(|error| self.refusal(&error))?;
        // The listing is public, so it does not reveal the user's directories.
        let source = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Added { name: self.name_of(&source)?, blob: node.put_blob_file(path)?, header, source, sha256: None })
    }

    fn download(&self, session: &Session, node: &ApiClient, address: &str) -> Result<Added> {
        let hub = Hub::from_environment()?;
        let file = hub.find(&address.parse()?)?;
        let name = self.name_of(&file.source)?;
        // Fail before a long download if the listing could not be paid.
        let trial = publication(node, BlobRef::of(file.url.as_bytes()), &name, String::new())?;
        session.refuse_if_rejected(NODE_KEY, &Operation::Publish(trial))?;
        let blob = match fetch_from_mesh(session, node, &file)? {
            Some(blob) => blob,
            None => {
                check_room(node, &file)?;
                Download::store(&hub, &file, node)?
            }
        };
        let content = node.get_stream(&format!("/v1/blobs/{}/content", blob.hash))?.context("the file is empty")?;
        let mut header = Header::read(content, blob.size).map_err(|error| self.refusal(&error))?;
        header.licence = file.licence.or(header.licence);
        Ok(Added { name, blob, header, source: file.source, sha256: Some(file.sha256) })
    }

    fn refusal(&self, reason: &anyhow::Error) -> UsageError {
        UsageError(format!("cannot add {}: {reason}", self.source))
    }

    /// Pins the file, and creates or updates its listing.
    fn publish(&self, session: &Session, node: &ApiClient, added: &Added) -> Result<StoredModel> {
        let Added { name, blob, header, source, sha256 } = added;
        let about = description(header, source, sha256.as_deref());
        let mut publish = publication(node, *blob, name, about)?;
        let id = publish.item.listing_id(&session.sender(NODE_KEY)?.0);
        let old_price = match node.listing(&id.to_string(), None) {
            Ok(row) => row.record.terms.price,
            Err(ClientError::Refused(problem)) if problem.status == 404 => Uftns::ZERO,
            Err(error) => return Err(error.into()),
        };
        publish.terms.price = self.price.unwrap_or(old_price);
        let is_public = publish.terms.price.is_zero();
        let op = Operation::Publish(publish);
        session.refuse_if_rejected(NODE_KEY, &op)?;
        let hash = blob.hash.to_string();
        let mut pin = BlobPin { name: name.clone(), is_public, ..node.blob(&hash)?.pin.unwrap_or_default() };
        add_once(&mut pin.listings, id);
        node.pin_blob(&hash, &pin)?;
        if let Some(outcome) = session.submit(NODE_KEY, op)?.and_then(|row| row.outcome) {
            note(outcome);
        }
        StoredModel::of(node.listing(&id.to_string(), None)?).context("the listing changed; try again")
    }
}

/// Returns the operation that lists a file for free.
fn publication(node: &ApiClient, blob: BlobRef, name: &str, about: String) -> Result<Publish> {
    let here = node.status()?.node.context("the node is not registered yet; see `mesh30k doctor not-ready`")?;
    let title = name.to_owned();
    let price = Uftns::ZERO;
    Ok(Publish {
        item: Item::Model(Content { hash: blob.hash, size: blob.size }),
        terms: ListingTerms { title, about, price, stock: 0, royalty_ppm: 0, node: Some(here) },
        parents: Vec::new(),
    })
}

/// Fetches the file from a trusted node that has already downloaded it, if there is one.
fn fetch_from_mesh(session: &Session, node: &ApiClient, file: &HubFile) -> Result<Option<BlobRef>> {
    let is_private = node.status()?.kind.is_private();
    let mut copies = StoredModel::search(node, &file.sha256)?;
    copies.retain(|copy| copy.blob.size == file.bytes && copy.is_trusted(session, is_private));
    for copy in copies {
        let was_stored = node.find_blob(&copy.blob.hash)?.is_some();
        if copy.fetch(node).is_err() {
            continue;
        }
        // The checksum in a listing is only the seller's claim.
        if sha256_of(node, copy.blob)? == file.sha256 {
            return Ok(Some(copy.blob));
        }
        note(format_args!("The file of listing {} has another checksum than it claims.", copy.listing.short()));
        if !was_stored {
            node.remove_blob(&copy.blob.hash.to_string())?;
        }
    }
    Ok(None)
}

fn sha256_of(node: &ApiClient, blob: BlobRef) -> Result<String> {
    struct Hashing(Sha256);
    impl Write for Hashing {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.update(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut hashing = Hashing(Sha256::new());
    node.read_blob(blob, &mut hashing)??;
    Ok(hex::encode(hashing.0.finalize()))
}

fn check_room(node: &ApiClient, file: &HubFile) -> Result<()> {
    let list = node.blobs(false)?;
    let kept_bytes = list.blobs.iter().fold(0_u64, |sum, row| sum.saturating_add(row.total_bytes));
    let free_bytes = list.quota_bytes.saturating_sub(kept_bytes);
    let needed = size(file.bytes);
    let advice = format!(
        "{} has {needed}, but only {} of the node's blob quota is free; raise blobs.quota_mib",
        file.source,
        size(free_bytes)
    );
    ensure!(file.bytes <= free_bytes, RefusedError(advice));
    Ok(())
}
