//! Published programs: WASI programs on the market that anyone can run by name.
//!
//! The listing's title is the name, and its blob is a public directory with the module `NAME.wasm`.
//! The program sees that directory at `/`. Nobody owns a name by using it first: a bare name means
//! a listing of a current operator, and any other listing is `NAME@ACCOUNT`.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_api::blobs::BlobPin;
use mesh30k_api::market::{ListingRow, ListingsQuery, program_name};
use mesh30k_api::routes;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::{AccountId, Hash, NodeId, Skill};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::{BlobRef, TREE_BYTES_MAX, Tree, TreeEntry};

use crate::output::note;

/// An open listing of a named program.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Published {
    pub(crate) name: AgentName,
    pub(crate) listing: Hash,
    publisher: AccountId,
    /// The publisher's node.
    node: NodeId,
    pub(crate) directory: BlobRef,
}

impl Published {
    /// Returns the program that `NAME` or `NAME@PUBLISHER` means, or `None` if the name is left to
    /// attached agents.
    pub(crate) fn find(
        client: &ApiClient,
        name: AgentName,
        publisher: Option<AccountId>,
    ) -> Result<Option<Self>> {
        let found = Self::newest(client, &query(name, publisher))?;
        if publisher.is_some() || found.is_none() {
            return Ok(found);
        }

        if let Some(program) = Self::of_operators(client, name)? {
            return Ok(Some(program));
        }

        // The founder may no longer be an operator. Fail in that case, so that calls to the
        // founder's program do not go to a stranger's agent with the same name.
        for key in client.genesis()?.operators.keys {
            let founder = KeyPolicy::single(key).account();
            if Self::newest(client, &query(name, Some(founder)))?.is_some() {
                bail!(
                    "the publisher of `{name}` is no longer an operator; if you still trust that \
                     account, write {name}@{founder}, or ask an operator to publish the program \
                     again"
                );
            }
        }
        Ok(None)
    }

    /// Returns the operators' program with this name.
    pub(crate) fn of_operators(
        client: &ApiClient,
        name: AgentName,
    ) -> Result<Option<Self>, ClientError> {
        Self::newest(
            client,
            &ListingsQuery {
                operators: true,
                ..query(name, None)
            },
        )
    }

    fn newest(client: &ApiClient, query: &ListingsQuery) -> Result<Option<Self>, ClientError> {
        let rows = client.call(routes::LISTINGS.query(query))?.rows;
        Ok(rows
            .into_iter()
            .max_by_key(|row| (row.record.published_at, row.id))
            .and_then(Self::of))
    }

    fn of(ListingRow { id, record, .. }: ListingRow) -> Option<Self> {
        let content = record.item.content()?;
        Some(Self {
            name: program_name(&record)?,
            listing: id,
            publisher: record.seller,
            node: record.terms.node?,
            directory: BlobRef {
                hash: content.hash,
                size: content.size,
            },
        })
    }

    /// Fetches the directory unless the node has it, and returns the module.
    pub(crate) fn fetch(&self, client: &ApiClient) -> Result<BlobRef> {
        let Self {
            name,
            node,
            publisher,
            directory,
            ..
        } = self;

        let hash = directory.hash.to_string();
        if client.blob(&hash).is_err() {
            note(format_args!(
                "fetching {name}, which {publisher} has published"
            ));
        }

        // The publisher has chosen the hash, so it may name private files of this node. Only a
        // public copy is accepted.
        let row = client
            .fetch_public_blob(&hash, None)
            .or_else(|_| client.fetch_public_blob(&hash, Some(*node)))
            .with_context(|| {
                format!(
                    "cannot fetch {name} from its publisher's node {node}, or from another node"
                )
            })?;

        let file = module_file(*name);
        let invalid = || {
            format!(
                "listing {} is not a directory with {file}",
                self.listing.short()
            )
        };
        ensure!(
            row.is_directory && row.blob == *directory && directory.size <= TREE_BYTES_MAX as u64,
            invalid()
        );

        let mut listing = Vec::new();
        client.read_blob(*directory, &mut listing)??;
        let tree = Tree::from_bytes(&listing).with_context(invalid)?;
        let (_, module) = tree
            .files()
            .find(|(path, _)| *path == file)
            .with_context(invalid)?;

        if row.pin.is_none() {
            self.pin(client)?;
        }
        Ok(module)
    }

    /// Pins the directory in place of its earlier versions. The program then runs here, and other
    /// nodes can fetch it, while its publisher is offline.
    fn pin(&self, client: &ApiClient) -> Result<(), ClientError> {
        let name = format!("{}@{}", self.name, self.publisher);
        let pin = BlobPin {
            name,
            is_directory: true,
            is_public: true,
            ..BlobPin::default()
        };
        for old in client.blobs(false)?.blobs {
            if old.pin.as_ref() == Some(&pin) {
                client.unpin_blob(&old.blob.hash.to_string())?;
            }
        }
        client
            .pin_blob(&self.directory.hash.to_string(), &pin)
            .map(drop)
    }
}

/// Returns the query for the available programs with this name.
pub(crate) fn query(name: AgentName, seller: Option<AccountId>) -> ListingsQuery {
    ListingsQuery {
        program: Some(name),
        seller,
        ..ListingsQuery::default()
    }
}

/// Returns the path of the module in a program's directory.
pub(crate) fn module_file(name: AgentName) -> String {
    format!("{name}.wasm")
}

/// Returns the encoded directory of a program without data files.
pub(crate) fn directory_of(name: AgentName, module: BlobRef) -> Result<Vec<u8>> {
    Ok(Tree::new(BTreeMap::from([(
        module_file(name),
        TreeEntry::File(module),
    )]))?
    .to_bytes())
}

/// Parses the name of a new program. Refuses one that `mesh30k run` would take for something else.
pub(crate) fn parse_name(text: &str) -> Result<AgentName, &'static str> {
    if text.parse::<Skill>().is_ok() {
        return Err("this is the name of a skill; choose another name");
    }
    let name = text
        .parse()
        .ok()
        .filter(|_| !text.contains(':') && !text.ends_with(".wasm"));
    name.ok_or(
        "use up to 32 letters, digits and `._-`, start with a letter or digit, and leave out \
         `.wasm`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_be_mistaken_for_another_kind_of_program() {
        assert!(parse_name("python3.12").is_ok());
        for text in [
            "",
            "infer",
            "a.wasm",
            "builtin:toolbox",
            "bin/a",
            "a@b",
            "-a",
        ] {
            assert!(parse_name(text).is_err(), "{text}");
        }
    }
}
