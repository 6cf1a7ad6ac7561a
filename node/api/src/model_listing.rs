//! A model's listing on the market.

use mesh30k_ledger::features::market::{Item, Listing};
use mesh30k_ledger::types::{AccountId, Hash, NodeId, TimeMs};
use mesh30k_models_core::calls::{ModelKind, is_candidate, is_virtual};
use mesh30k_types::blob::BlobRef;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The first line of the description. Other listings of the kind `model` can be any file or
/// directory.
pub const FORMAT: &str = "Format: GGUF";
/// The field with the size of all files, in bytes. Only a directory has it.
pub const DIRECTORY_FIELD: &str = "Directory size";
/// The fields of a [`Stage`].
const PREVIOUS_FIELD: &str = "Previous listing:";
const REPLACES_FIELD: &str = "Candidate for:";
const EXPIRES_FIELD: &str = "Expires:";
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
    pub stage: Stage,
}

/// Whether a file is in use, or is still being checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[schemars(rename = "ModelStage")]
pub enum Stage {
    /// The model's name stands for this file.
    Current {
        /// The listing of the file that this one has replaced. The nodes keep it for a rollback.
        previous: Option<Hash>,
    },
    /// The file has a temporary name while it is checked.
    Candidate {
        /// The name that the file gets if it passes.
        replaces: String,
        /// From this block time on, the nodes treat the listing as closed.
        expires: TimeMs,
    },
}

impl Stage {
    /// Returns a listing's description with this stage, instead of any that it has.
    pub fn describe(&self, about: &str) -> String {
        let fields = [PREVIOUS_FIELD, REPLACES_FIELD, EXPIRES_FIELD];
        let mut lines: Vec<String> = about
            .lines()
            .filter(|line| !fields.iter().any(|field| line.starts_with(field)))
            .map(str::to_owned)
            .collect();

        match self {
            Self::Current { previous } => {
                lines.extend(previous.map(|id| format!("{PREVIOUS_FIELD} {id}")));
            }
            Self::Candidate { replaces, expires } => {
                lines.push(format!("{REPLACES_FIELD} {replaces}"));
                lines.push(format!("{EXPIRES_FIELD} {}", expires.0));
            }
        }
        lines.join("\n")
    }
}

impl ModelListing {
    /// Reads the listing `id`. Returns `None` if it is closed, or offers something other than a
    /// GGUF model.
    pub fn of(id: Hash, record: &Listing) -> Option<Self> {
        Self::even_if_closed(id, record).filter(|_| record.is_open)
    }

    /// Like [`Self::of`], but also reads the listing of a file that was replaced or removed.
    pub fn even_if_closed(id: Hash, record: &Listing) -> Option<Self> {
        let Item::Model(content) = record.item else {
            return None;
        };
        let about = record.terms.about.strip_prefix(FORMAT)?;

        let field = |name: &str| {
            about
                .lines()
                .find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
        };

        let directory_bytes = field(&format!("{DIRECTORY_FIELD}:"))
            .map(|text| text.parse::<u64>())
            .transpose()
            .ok()?;

        let stage = if is_candidate(&record.terms.title) {
            Stage::Candidate {
                replaces: valid_name(&field(REPLACES_FIELD)?).ok()?,
                expires: TimeMs(field(EXPIRES_FIELD)?.parse().ok()?),
            }
        } else {
            Stage::Current {
                previous: field(PREVIOUS_FIELD).and_then(|text| text.parse().ok()),
            }
        };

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
            stage,
        })
    }

    /// Returns whether the file is still being checked.
    pub const fn is_candidate(&self) -> bool {
        matches!(self.stage, Stage::Candidate { .. })
    }

    /// Returns whether this is a candidate whose command has been killed, or has taken too long.
    pub fn is_expired(&self, now: TimeMs) -> bool {
        matches!(self.stage, Stage::Candidate { expires, .. } if expires <= now)
    }

    /// Returns the model's name, or the one that a candidate gets if it passes.
    pub fn final_name(&self) -> &str {
        match &self.stage {
            Stage::Current { .. } => &self.name,
            Stage::Candidate { replaces, .. } => replaces,
        }
    }

    /// Returns the id of the listing that a rollback restores.
    pub const fn previous(&self) -> Option<Hash> {
        match self.stage {
            Stage::Current { previous } => previous,
            Stage::Candidate { .. } => None,
        }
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

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::market::{Content, Impact, ListingTerms, Rating};
    use mesh30k_ledger::types::Uftns;
    use mesh30k_models_core::calls::candidate_name;

    use super::*;

    fn read(title: &str, about: &str) -> ModelListing {
        let record = Listing {
            seller: AccountId([1; 20]),
            item: Item::Model(Content {
                hash: Hash::ZERO,
                size: 1,
            }),
            terms: ListingTerms {
                title: title.to_owned(),
                about: about.to_owned(),
                price: Uftns::ZERO,
                stock: 0,
                royalty_ppm: 0,
                node: Some(NodeId(1)),
            },
            payees: Vec::new(),
            is_open: true,
            published_at: TimeMs(0),
            impact: Impact::default(),
            rating: Rating::default(),
        };
        ModelListing::of(Hash::ZERO, &record).unwrap()
    }

    #[test]
    fn candidate_expires_unless_it_becomes_the_current_file() {
        let stage = Stage::Candidate {
            replaces: "helper".to_owned(),
            expires: TimeMs(100),
        };
        let about = stage.describe(FORMAT);
        let candidate = read(&candidate_name(Hash::ZERO), &about);
        assert_eq!(candidate.final_name(), "helper");
        assert!(!candidate.is_expired(TimeMs(99)) && candidate.is_expired(TimeMs(100)));

        let previous = Some(Hash::of(b"previous"));
        let about = Stage::Current { previous }.describe(&about);
        let current = read("helper", &about);
        assert_eq!(current.previous(), previous);
        assert!(!current.is_expired(TimeMs(100)));
        assert_eq!(Stage::Current { previous: None }.describe(&about), FORMAT);
    }
}
