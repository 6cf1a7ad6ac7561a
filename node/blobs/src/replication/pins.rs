//! The persistent table of this node's pinned blobs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mesh30k_ledger::types::{AccountId, Hash, NodeId};
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_types::blob::BlobRef;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::replica_set::ReplicaSet;
use crate::error::BlobError;
use crate::store::{BlobLease, Store};
use crate::ticket::file_only;

/// The file in the store's directory that lists the pins and the hosts of their replicas. A node
/// that has only this file fetches its replicated blobs again.
const PINS_FILE: &str = "pins.json";
/// Maximum number of replicas of one blob.
const COPIES_MAX: u8 = 16;
const PINS_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 255;
const READERS_MAX: usize = 64;
const LISTINGS_MAX: usize = 16;

/// What the owner wants for a pinned blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinSettings {
    /// A label for listings.
    pub name: String,
    /// Whether the blob is a directory, whose files are pinned and shared with it. The content
    /// cannot decide this, because a file from someone else could list private blobs.
    pub is_directory: bool,
    /// Number of other nodes that should store a replica.
    pub copies: u8,
    /// Whether every registered node may read the blob.
    pub is_public: bool,
    pub allowed_nodes: Vec<NodeId>,
    /// The accounts whose nodes may read the blob.
    pub allowed_accounts: Vec<AccountId>,
    /// The market listings whose buyers may read the blob.
    pub listings: Vec<Hash>,
    /// The listing of the model for which the node keeps the blob. `None` if the owner wants to
    /// keep it.
    pub until_unlisted: Option<Hash>,
}

impl PinSettings {
    fn is_shared(&self) -> bool {
        self.is_public || !self.allowed_nodes.is_empty() || !self.allowed_accounts.is_empty()
    }

    fn check(&self) -> Result<(), BlobError> {
        let limits = [
            ("copies", usize::from(self.copies), usize::from(COPIES_MAX)),
            ("bytes in the name", self.name.len(), NAME_BYTES_MAX),
            (
                "allowed nodes and accounts",
                self.allowed_nodes.len() + self.allowed_accounts.len(),
                READERS_MAX,
            ),
            ("listings", self.listings.len(), LISTINGS_MAX),
        ];
        match limits.iter().find(|(_, value, limit)| value > limit) {
            Some((what, value, limit)) => Err(BlobError::Invalid(format!(
                "{value} {what} exceed the limit of {limit}"
            ))),
            None => Ok(()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pin {
    pub(crate) blob: BlobRef,
    /// The size of the content, including the files of a directory.
    pub(crate) total_bytes: u64,
    /// The quota that a replica needs.
    pub(crate) quota_bytes: u64,
    pub(crate) settings: PinSettings,
    pub(crate) replicas: ReplicaSet,
}

impl Pin {
    /// Returns the entry of a ticket that covers exactly what is pinned.
    pub(crate) fn ticket_entry(&self) -> Hash {
        if self.settings.is_directory {
            self.blob.hash
        } else {
            file_only(&self.blob.hash)
        }
    }
}

/// The pins, each with the leases that prevent eviction.
pub(crate) struct Pins {
    path: PathBuf,
    table: Mutex<BTreeMap<Hash, (Pin, Vec<BlobLease>)>>,
    /// Serialises writes to the file. It is separate from `table` so that readers never wait for
    /// the disk.
    saving: Mutex<()>,
    /// Wakes the repair loop.
    pub(super) changed: Notify,
}

impl Pins {
    pub(crate) fn open(dir: &Path, store: &Store) -> Result<Self, BlobError> {
        let path = dir.join(PINS_FILE);
        let lease = |pin: Pin| {
            // Finding the files of a directory verifies its listing, so mark that first.
            mark_pinned(store.peek(store.me, &pin.blob).as_slice());
            let leases = store.peek_all(store.me, &pin.blob);
            mark_pinned(&leases);
            (pin.blob.hash, (pin, leases))
        };
        let table = private_file::load::<Vec<Pin>>(&path)?
            .into_iter()
            .map(lease)
            .collect();
        Ok(Self {
            path,
            table: Mutex::new(table),
            saving: Mutex::default(),
            changed: Notify::new(),
        })
    }

    pub(crate) fn get(&self, hash: &Hash) -> Option<Pin> {
        self.table.lock().get(hash).map(|(pin, _)| pin.clone())
    }

    pub(crate) fn all(&self) -> Vec<Pin> {
        self.table
            .lock()
            .values()
            .map(|(pin, _)| pin.clone())
            .collect()
    }

    /// Adds a pin, or replaces one but keeps its replicas. Blocks.
    pub(crate) fn insert(&self, mut pin: Pin, leases: Vec<BlobLease>) -> Result<(), BlobError> {
        pin.settings.check()?;

        let mut table = self.table.lock();
        if let Some((old, _)) = table.get(&pin.blob.hash) {
            if old.settings.is_directory != pin.settings.is_directory {
                let hash = pin.blob.hash.short();
                let kind = if old.settings.is_directory {
                    "directory"
                } else {
                    "file"
                };
                return Err(BlobError::Invalid(format!(
                    "blob {hash} is already pinned as a {kind}; to change that, first run \
                     `mesh30k node blob unpin {hash}`"
                )));
            }
            pin.replicas = old.replicas.clone();
        } else if table.len() >= PINS_MAX {
            return Err(BlobError::Invalid(format!(
                "this node has reached its limit of {PINS_MAX} pins; remove some, or pin one \
                 directory instead of its files"
            )));
        }

        mark_pinned(&leases);
        table.insert(pin.blob.hash, (pin, leases));
        drop(table);
        self.changed.notify_one();
        self.save()
    }

    /// Removes a pin. Blocks.
    pub(crate) fn remove(&self, hash: &Hash) -> Result<Option<Pin>, BlobError> {
        let Some((pin, _)) = self.table.lock().remove(hash) else {
            return Ok(None);
        };
        self.save().map(|()| Some(pin))
    }

    /// Changes a pin in memory. Returns `false` if it has been removed.
    pub(super) fn update(
        &self,
        hash: &Hash,
        change: impl FnOnce(&mut Pin, &mut Vec<BlobLease>),
    ) -> bool {
        let mut table = self.table.lock();
        let Some((pin, leases)) = table.get_mut(hash) else {
            return false;
        };
        change(pin, leases);
        mark_pinned(leases);
        true
    }

    /// Writes the table to disk. Blocks.
    pub(super) fn save(&self) -> Result<(), BlobError> {
        let _save_guard = self.saving.lock();
        Ok(private_file::save(&self.path, &self.all())?)
    }
}

fn mark_pinned(leases: &[BlobLease]) {
    for lease in leases {
        lease.mark_pinned();
    }
}

/// Returns the hashes and names of the blobs that the owner shares, in the store `dir` of a node
/// that is not running. The files of a listed model follow their listing, and are left out.
pub fn shared_stored_pins(dir: &Path) -> Result<Vec<(Hash, String)>, FileError> {
    let mut pins: Vec<Pin> = private_file::load(&dir.join(PINS_FILE))?;
    pins.retain(|pin| pin.settings.is_shared() && pin.settings.until_unlisted.is_none());
    Ok(pins
        .into_iter()
        .map(|pin| (pin.blob.hash, pin.settings.name))
        .collect())
}

/// Makes a blob private, in the store `dir` of a node that is not running. Its buyers keep their
/// access.
pub fn unshare_stored_pin(dir: &Path, hash: Hash) -> Result<(), FileError> {
    let path = dir.join(PINS_FILE);
    let mut pins: Vec<Pin> = private_file::load(&path)?;
    if let Some(pin) = pins.iter_mut().find(|pin| pin.blob.hash == hash) {
        pin.settings.is_public = false;
        pin.settings.allowed_nodes.clear();
        pin.settings.allowed_accounts.clear();
    }
    private_file::save(&path, &pins)
}
