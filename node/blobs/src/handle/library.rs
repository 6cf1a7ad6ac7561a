//! The user's view of the store: this node's own blobs, and the replicas that it hosts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_runtime::disk::DiskReading;
use mesh30k_types::blob::BlobRef;

use super::Blobs;
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::replication::{ASKED_MAX, Pin, PinSettings};
use crate::store::{BlobLease, ForeignUsage, Store, quota_bytes};
use crate::ticket::ANY_NODE;
use crate::wire::{Find, Found};

/// Minimum length of an abbreviated hash, in hexadecimal digits.
const PREFIX_DIGITS_MIN: usize = 4;
/// Removal is retried, because the repair loop and other nodes' requests take short leases.
const REMOVE_RETRIES: u32 = 10;
const REMOVE_DELAY: Duration = Duration::from_millis(100);

/// A description of a blob on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlobInfo {
    pub blob: BlobRef,
    pub is_directory: bool,
    /// The size of the content, including the files of a directory.
    pub total_bytes: u64,
    /// Whether all content is on this node.
    pub is_complete: bool,
    /// The owner, if this is a replica of another node's blob.
    pub replica_for: Option<NodeId>,
    pub pin: Option<PinSettings>,
    /// The nodes whose replicas passed their last check.
    pub replicas: Vec<NodeId>,
}

/// Restrictions on where a missing blob may be fetched from.
#[derive(Clone, Copy)]
struct Search {
    /// The only node to ask.
    from: Option<NodeId>,
    is_public_only: bool,
}

impl Blobs {
    /// Returns the used part of the quota and the whole quota, in bytes.
    pub fn usage(&self) -> (u64, u64) {
        (self.store.used_bytes(), self.store.capacity.quota_bytes)
    }

    /// Returns the space on the file system of the blobs, which may not be that of the ledger.
    /// Blocks.
    pub fn disk(&self) -> Result<DiskReading, BlobError> {
        Ok(self.store.disk()?)
    }

    /// Returns the space that each other node's blobs use. Blocks.
    pub fn foreign_usage(&self) -> BTreeMap<NodeId, ForeignUsage> {
        self.store.foreign_usage()
    }

    /// Deletes another node's cached blobs, and returns its usage before that. Blocks.
    pub fn remove_foreign(&self, owner: NodeId) -> ForeignUsage {
        self.store.remove_foreign(owner)
    }

    /// Lists the pins, the hosted replicas, and up to `unpinned_max` recently used other blobs of
    /// this node. Blocks.
    pub fn list(&self, unpinned_max: usize) -> Vec<BlobInfo> {
        let me = self.store.me;
        let pins = &self.repair.pins;
        let pinned = pins.all().into_iter().map(|pin| (me, pin.blob));
        let hosted = self
            .repair
            .hosted
            .all()
            .into_iter()
            .map(|replica| (replica.owner, replica.blob));

        // Describing a blob marks it as used. Going from old to new preserves their order.
        let unpinned = self
            .store
            .own_newest(unpinned_max)
            .into_iter()
            .filter(|blob| pins.get(&blob.hash).is_none());
        let unpinned = unpinned.rev().map(|blob| (me, blob));

        pinned
            .chain(hosted)
            .chain(unpinned)
            .map(|(owner, blob)| self.describe(owner, blob))
            .collect()
    }

    /// Returns the pins without describing their blobs, so it does not read the disk.
    pub fn pins(&self) -> Vec<(BlobRef, PinSettings)> {
        self.repair
            .pins
            .all()
            .into_iter()
            .map(|pin| (pin.blob, pin.settings))
            .collect()
    }

    /// Finds one of this node's blobs or hosted replicas by its hash, which may be abbreviated.
    /// Blocks.
    ///
    /// # Errors
    /// Fails if the text is not a hash, or matches no blob or several.
    pub fn find(&self, prefix: &str) -> Result<BlobInfo, BlobError> {
        self.resolve(prefix)
            .map(|(owner, blob)| self.describe(owner, blob))
    }

    /// Like [`Self::find`], but returns a lease.
    ///
    /// # Errors
    /// Also fails if the blob is incomplete or damaged.
    pub fn open(&self, prefix: &str) -> Result<BlobLease, BlobError> {
        let (owner, blob) = self.resolve(prefix)?;
        self.get(owner, &blob).ok_or(BlobError::Missing(blob.hash))
    }

    /// Makes a file or directory available as one of this node's own blobs, fetching it if
    /// necessary.
    ///
    /// The sources are this node, the replicas of its pins, and nodes that share the blob. Without
    /// `from`, this node asks the nodes that have announced the blob as public, and then up to 64
    /// nearby nodes.
    ///
    /// # Errors
    /// Fails if no node shares the blob, or if the download fails.
    pub async fn obtain(&self, prefix: &str, from: Option<NodeId>) -> Result<BlobInfo, BlobError> {
        self.obtain_with(
            prefix,
            Search {
                from,
                is_public_only: false,
            },
        )
        .await
    }

    /// Like [`Self::obtain`], but accepts only what is public. Use it for a hash that someone else
    /// has chosen.
    ///
    /// A private copy on this node is ignored, because knowing a hash must not grant access.
    ///
    /// # Errors
    /// Also fails if the blob is shared only with certain nodes, even if this node is one of them.
    pub async fn obtain_public(
        &self,
        prefix: &str,
        from: Option<NodeId>,
    ) -> Result<BlobInfo, BlobError> {
        self.obtain_with(
            prefix,
            Search {
                from,
                is_public_only: true,
            },
        )
        .await
    }

    /// Returns the progress of [`Self::obtain`]: the bytes of a file or directory that other nodes
    /// have sent. Blocks.
    pub fn received_bytes(&self, hash: Hash) -> u64 {
        self.store.received_bytes(hash)
    }

    async fn obtain_with(&self, prefix: &str, search: Search) -> Result<BlobInfo, BlobError> {
        let (hash, local) = match (self.resolve(prefix), prefix.parse::<Hash>()) {
            (Ok((owner, blob)), _)
                if search.is_public_only && !self.is_public(owner, &blob.hash) =>
            {
                (blob.hash, Err(not_shared(&blob.hash, search)))
            }
            (Ok((owner, blob)), _) => (blob.hash, self.obtain_known(owner, blob).await),
            (Err(_), Ok(hash)) => (hash, Err(not_shared(&hash, search))),
            (Err(error), Err(_)) => return Err(error),
        };

        // Without a usable local copy, ask the nodes that may share the blob.
        let leases = match local {
            Ok(leases) => leases,
            Err(error) => self.obtain_shared(hash, search, error).await?,
        };
        self.adopt_all(hash, leases).await
    }

    /// Returns whether `owner` has made its blob on this node public.
    fn is_public(&self, owner: NodeId, hash: &Hash) -> bool {
        if owner == self.store.me {
            return self
                .repair
                .pins
                .get(hash)
                .is_some_and(|pin| pin.settings.is_public);
        }
        self.repair
            .hosted
            .with_hash(hash)
            .iter()
            .any(|replica| replica.owner == owner && replica.public.is_some())
    }

    /// Makes the leased blobs this node's own, and describes the first, whose hash is `hash`.
    pub(super) async fn adopt_all(
        &self,
        hash: Hash,
        leases: Vec<BlobLease>,
    ) -> Result<BlobInfo, BlobError> {
        let blobs = self.clone();
        on_pool(move || {
            let store = &blobs.store;
            let mut own = Vec::new();
            for lease in leases {
                own.push(blobs.adopt(lease)?);
            }
            for lease in &own {
                store.protect_upload(lease);
            }

            let root = own.first().ok_or(BlobError::Missing(hash))?;
            let info = blobs.describe(store.me, root.blob());
            // A listing that came without its files was shared as a file.
            if own.len() == 1 && store.files(root)?.is_some_and(|files| !files.is_empty()) {
                return Ok(BlobInfo {
                    is_directory: false,
                    total_bytes: root.blob().size,
                    is_complete: true,
                    ..info
                });
            }
            Ok(info)
        })
        .await
    }

    /// Pins a file or directory, or replaces the settings of its pin. Replication continues in the
    /// background. Blocks.
    ///
    /// # Errors
    /// Fails if content is missing, a setting exceeds its limit, the blob is not of the declared
    /// kind or is pinned as the other kind, or the disk fails.
    pub fn pin(&self, prefix: &str, settings: PinSettings) -> Result<BlobInfo, BlobError> {
        let store = &self.store;
        let blob = self.resolve(prefix)?.1;
        let leases = store.get_declared(blob, settings.is_directory)?;
        store.sync(&leases)?;

        let sizes = || leases.iter().map(|lease| lease.blob().size);
        let total_bytes = sizes().sum();
        let quota_bytes = sizes().map(quota_bytes).sum();
        let pin = Pin {
            blob,
            total_bytes,
            quota_bytes,
            settings,
            replicas: Default::default(),
        };

        self.repair.pins.insert(pin, leases)?;
        Ok(self.describe(store.me, blob))
    }

    /// Removes a blob's pin and its replicas. The blob stays until it is evicted.
    ///
    /// # Errors
    /// Fails like [`Self::find`], and for a hosted replica.
    pub async fn unpin(&self, prefix: &str) -> Result<BlobRef, BlobError> {
        let (owner, blob) = self.resolve(prefix)?;
        if owner != self.store.me {
            return Err(BlobError::Invalid(format!(
                "blob {} is a replica for node {owner}; to store fewer replicas, lower \
                 blobs.replica_mib",
                blob.hash.short()
            )));
        }
        let pins = Arc::clone(&self.repair.pins);
        if let Some(pin) = on_pool(move || pins.remove(&blob.hash)).await? {
            self.repair.release(blob, pin.replicas.hosts()).await;
        }
        Ok(blob)
    }

    /// Unpins and deletes a blob. For a directory, also deletes the files that nothing else uses.
    ///
    /// # Errors
    /// Fails like [`Self::unpin`], and if the blob is in use. It is then unpinned but not deleted.
    pub async fn remove(&self, prefix: &str) -> Result<BlobRef, BlobError> {
        let pin = self.repair.pins.get(&self.resolve(prefix)?.1.hash);
        let is_file = pin.is_some_and(|pin| !pin.settings.is_directory);
        let blob = self.unpin(prefix).await?;
        let remove = move |store: &Store| {
            if is_file {
                store.remove(store.me, &blob)
            } else {
                store.remove_all(store.me, &blob)
            }
        };
        self.retry_while_in_use(remove).await.map(|()| blob)
    }

    /// Deletes what an interrupted [`Self::obtain`] of a file or directory has left.
    ///
    /// # Errors
    /// Fails if the download is running again, or something else uses one of its files.
    pub async fn discard_download(&self, blob: BlobRef) -> Result<(), BlobError> {
        self.retry_while_in_use(move |store: &Store| store.remove_incomplete(&blob))
            .await
    }

    async fn retry_while_in_use(
        &self,
        remove: impl Fn(&Store) -> Result<(), BlobError> + Copy + Send + 'static,
    ) -> Result<(), BlobError> {
        let mut attempts = 0..REMOVE_RETRIES;
        loop {
            let store = Arc::clone(&self.store);
            match on_pool(move || remove(&store)).await {
                Err(BlobError::InUse(_)) if attempts.next().is_some() => {
                    tokio::time::sleep(REMOVE_DELAY).await
                }
                result => return result,
            }
        }
    }

    /// Returns the owner and the blob for a hash. Prefers this node's own copy to a hosted replica.
    fn resolve(&self, prefix: &str) -> Result<(NodeId, BlobRef), BlobError> {
        let shown: String = prefix.chars().take(80).collect();

        // Padded with zeros, the prefix is the lowest hash that can match.
        let first = match format!("{prefix:0<64}").parse::<Hash>() {
            Ok(first) if prefix.len() >= PREFIX_DIGITS_MIN => first,
            _ => {
                let message = format!(
                    "`{shown}` is not a hash: give {PREFIX_DIGITS_MIN} to 64 hexadecimal digits"
                );
                return Err(BlobError::Invalid(message));
            }
        };

        // Two of this node's own blobs are enough to show that the prefix is ambiguous.
        let hosted = self
            .repair
            .hosted
            .all()
            .into_iter()
            .map(|replica| (replica.owner, replica.blob));
        let own = self
            .repair
            .pins
            .all()
            .into_iter()
            .map(|pin| pin.blob)
            .chain(self.store.own_from(first, 2));
        let candidates = hosted.chain(own.map(|blob| (self.store.me, blob)));

        let prefix = prefix.to_ascii_lowercase();
        let matching = candidates.filter(|(_, blob)| blob.hash.to_string().starts_with(&prefix));
        let mut by_hash: BTreeMap<Hash, _> = matching
            .map(|(owner, blob)| (blob.hash, (owner, blob)))
            .collect();

        match (by_hash.pop_first(), by_hash.is_empty()) {
            (Some((_, only)), true) => Ok(only),
            (Some(_), false) => Err(BlobError::Invalid(format!(
                "several blobs start with {shown}; give more digits"
            ))),
            (None, _) => Err(BlobError::NotFound(format!(
                "this node has no blob {shown}; see `mesh30k node blob list --all`, or fetch it \
                 from another node with `mesh30k node blob get` and all 64 digits"
            ))),
        }
    }

    fn describe(&self, owner: NodeId, blob: BlobRef) -> BlobInfo {
        let pin = if owner == self.store.me {
            self.repair.pins.get(&blob.hash)
        } else {
            None
        };

        let (is_directory, total_bytes) = pin
            .as_ref()
            .map(|pin| (pin.settings.is_directory, pin.total_bytes))
            .unwrap_or_else(|| {
                let files = self
                    .store
                    .peek(owner, &blob)
                    .and_then(|root| self.store.ok_or_log(self.store.files(&root))?);
                (
                    files.is_some(),
                    files
                        .iter()
                        .flatten()
                        .fold(blob.size, |sum, file| sum.saturating_add(file.size)),
                )
            });

        let is_complete = if is_directory {
            self.store.missing_bytes(owner, &[blob]) == 0
        } else {
            self.store
                .peek(owner, &blob)
                .is_some_and(|file| file.is_complete())
        };

        let replicas = pin
            .as_ref()
            .map(|pin| pin.replicas.confirmed())
            .unwrap_or_default();
        let replica_for = (owner != self.store.me).then_some(owner);
        let pin = pin.map(|pin| pin.settings);
        BlobInfo {
            blob,
            is_directory,
            total_bytes,
            is_complete,
            replica_for,
            pin,
            replicas,
        }
    }

    /// Leases a blob that this node holds, or restores it if it is pinned.
    pub(super) async fn obtain_known(
        &self,
        owner: NodeId,
        blob: BlobRef,
    ) -> Result<Vec<BlobLease>, BlobError> {
        if let Some(pin) = self.repair.pins.get(&blob.hash) {
            return self.repair.restore(&pin).await;
        }
        let store = Arc::clone(&self.store);
        on_pool(move || store.get_whole(owner, blob)).await
    }

    /// Asks other nodes for a ticket, and downloads with the first one that works. Fails with
    /// `error` if none gives one.
    async fn obtain_shared(
        &self,
        hash: Hash,
        search: Search,
        error: BlobError,
    ) -> Result<Vec<BlobLease>, BlobError> {
        if let Some(node) = search.from {
            return self.obtain_from(vec![node], hash, search, error).await;
        }
        let providers = self.repair.providers.find(&self.transfer, &hash).await;
        match self.obtain_from(providers, hash, search, error).await {
            Ok(leases) => Ok(leases),
            Err(error) => {
                self.obtain_from(self.nearest_nodes(), hash, search, error)
                    .await
            }
        }
    }

    async fn obtain_from(
        &self,
        nodes: Vec<NodeId>,
        hash: Hash,
        search: Search,
        mut error: BlobError,
    ) -> Result<Vec<BlobLease>, BlobError> {
        let mut answers = stream::iter(nodes)
            .map(|node| self.transfer.ask(node, Find { hash }))
            .buffer_unordered(ASKED_MAX);

        while let Some(answer) = answers.next().await {
            match (answer, search.from) {
                (
                    Ok(Some(Found {
                        ticket,
                        blob,
                        holders,
                    })),
                    _,
                ) if blob.hash == hash
                    && (ticket.grantee == ANY_NODE || !search.is_public_only)
                    && self.check_ticket(&ticket, &blob).is_ok() =>
                {
                    match self.transfer.fetch_for_user(&ticket, blob, &holders).await {
                        Ok(leases) => return Ok(leases),
                        Err(failure) => error = failure,
                    }
                }
                (Err(reason), Some(node)) => {
                    error = BlobError::Unavailable {
                        hash,
                        reasons: format!("node {node}: {reason}"),
                    }
                }
                _ => {}
            }
        }
        Err(error)
    }

    /// Returns other online nodes, the connected ones first. On a large public network, they are
    /// from this node's sector.
    fn nearest_nodes(&self) -> Vec<NodeId> {
        let roster = self.transfer.roster.load();
        let me = self.store.me;
        let is_large = roster.nodes.len() > ASKED_MAX && self.transfer.roster.role_of(me).is_some();
        let own = roster
            .nodes
            .get(&me)
            .and_then(|node| roster.sectors.get(&node.record.sector?));

        let mut nodes: Vec<_> = match own {
            Some(sector) if is_large => sector
                .nodes
                .iter()
                .filter_map(|node| roster.nodes.get(node))
                .collect(),
            _ => roster.nodes.values().collect(),
        };

        nodes.retain(|node| node.record.id != me);
        nodes.sort_by_cached_key(|node| {
            (
                !self.transfer.control.is_connected(&node.peer),
                node.record.service.is_away(),
            )
        });

        nodes
            .iter()
            .take(ASKED_MAX)
            .map(|node| node.record.id)
            .collect()
    }
}

fn not_shared(hash: &Hash, search: Search) -> BlobError {
    let hash = hash.short();
    let advice = "its owner can share it with `mesh30k node blob pin HASH --public` or --allow";
    BlobError::NotFound(match search.from {
        _ if search.is_public_only => {
            format!(
                "no node that was asked shares blob {hash} publicly; its owner can pin it with \
                 --public"
            )
        }
        Some(node) => format!(
            "node {node} does not have blob {hash}, or does not share it with this node; {advice}"
        ),
        None => format!(
            "no node that was asked shares blob {hash} with this node; name one with --from, or \
             {advice}"
        ),
    })
}
