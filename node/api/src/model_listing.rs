//! A model's listing on the market.

use mesh30k_ledger::features::market::{Item, Listing};
use mesh30k_ledger::types::{AccountId, Hash, NodeId};
use mesh30k_tasks_core::models::{ModelKind, is_virtual};
use mesh30k_types::blob::BlobRef;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The first line of the description. Other listings of the kind `model` can be any file or
/// directory.
pub const FORMAT: &str = "Format: GGUF";
/// The field with the size of all files, in bytes. Only a directory has it.
pub const DIRECTORY_FIELD: &str = "Directory size";
/// The limit of a listing's title.
const NAME_BYTES_MAX: usize = 80;

/// A listing that `model add` has made. All but the hash of the blob is the seller's claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModelListing {
    /// The listing's id.
    pub listing: Hash,
    pub name: String,
    pub kind: ModelKind,
    /// The model's only file, or the directory of its files.
    pub blob: BlobRef,
    pub is_directory: bool,
    /// The size of all the model's files.
    pub size_bytes: u64,
    /// The number of the model's parameters.
    pub parameters: Option<u64>,
    pub source: Option<String>,
    pub licence: Option<String>,
    pub seller: AccountId,
    /// The node that delivers the file.
    pub node: NodeId,
}

impl ModelListing {
    /// Reads the listing `id`. Returns `None` if it is closed, or offers something other than a
    /// GGUF model.
    pub fn of(id: Hash, record: &Listing) -> Option<Self> {
        let Item::Model(content) = record.item else {
            return None;
        };
        let about = record
            .terms
            .about
            .strip_prefix(FORMAT)
            .filter(|_| record.is_open)?;
        let field = |name: &str| {
            about
                .lines()
                .find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
        };
        let directory_bytes = field(&format!("{DIRECTORY_FIELD}:"))
            .map(|text| text.parse::<u64>())
            .transpose()
            .ok()?;
        Some(Self {
            listing: id,
            name: valid_name(&record.terms.title).ok()?,
            kind: field("Kind:")
                .and_then(|text| text.parse().ok())
                .unwrap_or_default(),
            blob: BlobRef {
                hash: content.hash,
                size: content.size,
            },
            is_directory: directory_bytes.is_some(),
            size_bytes: directory_bytes.unwrap_or(content.size),
            parameters: field("Parameters:").and_then(|text| text.parse().ok()),
            source: field("Source:"),
            licence: field("Licence:"),
            seller: record.seller,
            node: record.terms.node?,
        })
    }
}

/// The reason why a text cannot name a model.
#[derive(Debug, thiserror::Error)]
pub enum InvalidName {
    #[error("the names `auto` and `council` are reserved for the gateway")]
    Reserved,
    #[error("a model's name has 1 to {NAME_BYTES_MAX} letters, digits and -_.:/+")]
    Malformed,
}

/// Checks a model's name. llama.cpp splits a name at commas, and `@` introduces an owner.
pub fn valid_name(name: &str) -> Result<String, InvalidName> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.:/+".contains(letter);
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.len() <= NAME_BYTES_MAX
        && name.chars().all(is_allowed);
    match name {
        _ if is_virtual(name) => Err(InvalidName::Reserved),
        _ if is_valid => Ok(name.to_owned()),
        _ => Err(InvalidName::Malformed),
    }
}
