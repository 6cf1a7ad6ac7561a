//! The handle to the blob service. This file has the operations that tasks use, and the submodules
//! have those of the HTTP API.

mod library;
mod purchase;
mod streams;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_p2p::Control;
use mesh30k_runtime::lanes;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_runtime::telemetry::BlobMetrics;
use mesh30k_types::blob::{BlobRef, TREE_BYTES_MAX, Tree, TreeError};
use tokio_util::sync::CancellationToken;

pub use self::library::BlobInfo;
pub use self::purchase::Sale;
use crate::blocking::{in_place, on_pool};
use crate::error::BlobError;
use crate::replication::{HostedReplicas, Pins, Repair};
use crate::server::{DeliveryNode, MustRefuse, Server};
use crate::store::{BlobLease, Capacity, LeasedTree, Store, TempFile, distinct_files};
use crate::ticket::{Ticket, Tickets, file_only};
use crate::transfer::{Listed, LocalCopy, Reuse, Transfer};

/// The value of [`BlobParts::stall_timeout`] in a node.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The dependencies and settings of the blob service.
pub struct BlobParts {
    pub me: NodeId,
    pub context: ChainContext,
    /// Returns the node's current host key, which signs tickets.
    pub key: Arc<dyn Fn() -> Arc<SecretKey> + Send + Sync>,
    pub control: Control,
    pub roster: SharedRoster,
    pub delivery_node: DeliveryNode,
    pub must_refuse: MustRefuse,
    pub dir: PathBuf,
    /// The limit for all stored blobs, including replicas.
    pub quota_bytes: u64,
    /// Lets the blobs that are in use exceed the quota. Set it only if no stranger can send any.
    pub is_quota_soft: bool,
    /// The limit for other nodes' replicas. With 0, this node stores none.
    pub replica_bytes: u64,
    /// The disk space that blobs must leave free.
    pub disk_reserve_bytes: u64,
    /// Interval between checks of the pinned blobs and their replicas.
    pub repair_interval: Duration,
    /// A holder that delivers nothing for this long is dropped from a download.
    pub stall_timeout: Duration,
    pub metrics: BlobMetrics,
    pub stop: CancellationToken,
}

/// A cheaply cloneable handle to the node's blobs.
///
/// An *owner* is a node on whose behalf this node holds a blob. Each owner sees only the blobs that
/// it has supplied.
#[derive(Clone)]
pub struct Blobs {
    pub(crate) store: Arc<Store>,
    tickets: Arc<Tickets>,
    transfer: Arc<Transfer>,
    repair: Arc<Repair>,
    server: Arc<Server>,
}

impl Blobs {
    /// Opens the store, and starts serving other nodes and repairing replicas.
    ///
    /// # Errors
    /// Fails if the directory cannot be read or the blob lane is already in use.
    pub fn start(parts: BlobParts) -> Result<Self, BlobError> {
        let BlobParts {
            me,
            context,
            key,
            control,
            roster,
            dir,
            repair_interval: interval,
            metrics,
            stop,
            ..
        } = parts;
        let inbox = control
            .accept(lanes::BLOB.bulk())
            .map_err(|error| BlobError::Io(error.to_string()))?;

        let capacity = Capacity {
            quota_bytes: parts.quota_bytes,
            is_quota_soft: parts.is_quota_soft,
            disk_reserve_bytes: parts.disk_reserve_bytes,
        };
        let store = in_place(|| Store::open(&dir, me, capacity, metrics));
        let store =
            Arc::new(store.map_err(|error| BlobError::Io(format!("{}: {error}", dir.display())))?);

        let tickets = Arc::new(Tickets::new(me, context, key, roster.clone()));
        let transfer = Arc::new(Transfer::new(
            Arc::clone(&store),
            control,
            roster.clone(),
            parts.stall_timeout,
        ));
        let pins = Arc::new(Pins::open(&dir, &store)?);
        let hosted = HostedReplicas::open(
            &dir,
            parts.replica_bytes,
            interval,
            Arc::clone(&transfer),
            stop.clone(),
        )?;
        let hosted = Arc::new(hosted);

        let server = Arc::new(Server::new(
            &transfer,
            &tickets,
            &pins,
            &hosted,
            roster,
            parts.delivery_node,
            parts.must_refuse,
        ));
        spawn_restarted(
            "blob-server",
            (Arc::clone(&server), inbox, stop.clone()),
            |(server, inbox, stop)| {
                Box::pin(async {
                    stop.run_until_cancelled(server.run(inbox))
                        .await
                        .unwrap_or_default()
                })
            },
        );

        let providers = Arc::clone(&server.providers);
        let repair = Arc::new(Repair {
            transfer: Arc::clone(&transfer),
            tickets: Arc::clone(&tickets),
            pins,
            hosted,
            providers,
            interval,
        });
        spawn_restarted(
            "blob-repair",
            (Arc::clone(&repair), stop),
            |(repair, stop)| {
                Box::pin(async {
                    stop.run_until_cancelled(repair.run())
                        .await
                        .unwrap_or_default()
                })
            },
        );

        Ok(Self {
            store,
            tickets,
            transfer,
            repair,
            server,
        })
    }

    /// Leases a blob, if this node holds it for `owner`.
    ///
    /// The first lease after a start, or after the file has changed, hashes the file. That blocks
    /// the caller but no other async task. A damaged blob is dropped.
    pub fn get(&self, owner: NodeId, blob: &BlobRef) -> Option<BlobLease> {
        self.store.get(owner, blob)
    }

    /// Like [`Self::get`], but returns `None` if the blob would have to be hashed first. Does not
    /// block.
    pub fn get_if_verified(&self, owner: NodeId, blob: &BlobRef) -> Option<BlobLease> {
        self.store.get_if_verified(owner, blob)
    }

    /// Stores `bytes` for `owner`. Blocks, but does not wait for the disk to sync.
    ///
    /// # Errors
    /// Fails if the quota or the disk is full.
    pub fn put(&self, owner: NodeId, bytes: &[u8]) -> Result<BlobLease, BlobError> {
        self.store.put(owner, bytes)
    }

    /// Like [`Self::put`], but hashes and moves a file that was written to a [`Self::temp_file`].
    ///
    /// # Errors
    /// Fails if the file cannot be read, or the quota or the disk is full.
    pub fn import(&self, owner: NodeId, file: &Path) -> Result<BlobLease, BlobError> {
        self.store.import(owner, file)
    }

    /// Like [`Self::import`], for a result that waits for its requester.
    ///
    /// While the returned lease or a clone of it exists, the blob does not count towards the quota.
    /// The caller must therefore bound such results. Afterwards it is an ordinary blob.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or the disk is full.
    pub fn import_result(&self, owner: NodeId, path: &Path) -> Result<BlobLease, BlobError> {
        self.store.import_result(owner, path)
    }

    /// Leases an already stored blob as a result, like [`Self::import_result`]. After a restart,
    /// call this within the first minute, during which no blob is evicted.
    ///
    /// It checks only the size. Other nodes verify what they receive, but a local reader must
    /// use [`Self::get`].
    #[must_use]
    pub fn keep_result(&self, owner: NodeId, blob: &BlobRef) -> Option<BlobLease> {
        self.store.keep_result(owner, blob)
    }

    /// Returns the size of the whole quota.
    pub fn quota_bytes(&self) -> u64 {
        self.store.capacity.quota_bytes
    }

    /// Makes a blob durable. Blocks. After a power loss, an unsynced blob may be missing but is
    /// never wrong.
    pub fn sync(&self, lease: &BlobLease) -> Result<(), BlobError> {
        self.store.sync(std::slice::from_ref(lease))
    }

    /// Like [`Self::sync`], but faster than one call for each blob. A blob that is on disk already
    /// costs no sync.
    pub fn sync_all(&self, leases: &[BlobLease]) -> Result<(), BlobError> {
        self.store.sync(leases)
    }

    /// Hashes a blob again, and drops it if it is damaged. Blocks.
    ///
    /// Also returns `false` if the blob was found damaged earlier in this lease, even if it has
    /// been fetched again since.
    pub fn verify(&self, lease: &BlobLease) -> bool {
        self.store.verify(lease) && !lease.saw_damage()
    }

    /// Returns an unused path on the store's file system.
    pub fn temp_file(&self) -> TempFile {
        self.store.temp_file()
    }

    /// Returns a temporary file with the content of `source`, which must not change afterwards.
    /// Blocks.
    pub fn temp_link(&self, source: &Path) -> Result<TempFile, BlobError> {
        let file = self.temp_file();
        // Not every file system has hard links.
        std::fs::hard_link(source, file.path())
            .or_else(|_| std::fs::copy(source, file.path()).map(drop))?;
        Ok(file)
    }

    /// Makes room on the disk for `bytes` that the caller is about to write. An eviction blocks the
    /// caller, but no other async task.
    ///
    /// # Errors
    /// Fails if the bytes would not leave the disk's reserve free, even after evicting blobs.
    pub fn make_disk_room(&self, bytes: u64) -> Result<(), BlobError> {
        self.store.make_disk_room(bytes)
    }

    /// Returns a directory, and the leases of its listing and its distinct files, in that order.
    /// Blocks.
    ///
    /// # Errors
    /// Fails if `root` is not a directory, or if it or one of its files is missing.
    pub fn tree(&self, owner: NodeId, root: &BlobRef) -> Result<(Tree, Vec<BlobLease>), BlobError> {
        let lease = self.get(owner, root).ok_or(BlobError::Missing(root.hash))?;
        let tree = self.store.listing(&lease)?;
        let leases = self
            .store
            .get_all(owner, std::iter::once(*root).chain(distinct_files(&tree)))?;
        Ok((tree, leases))
    }

    /// Returns the leases of a directory, if [`Self::share_tree`] or [`Self::fetch_shared_tree`]
    /// has checked its files in the last half minute. Does not block, and takes constant time.
    ///
    /// The store releases the cached leases of an unused directory as soon as it needs the space.
    pub fn shared_tree(&self, owner: NodeId, root: &BlobRef) -> Option<Arc<LeasedTree>> {
        self.store.shared_tree(owner, root)
    }

    /// Like [`Self::shared_tree`], but leases the directory if necessary. Blocks.
    ///
    /// # Errors
    /// Fails like [`Self::tree`].
    pub fn share_tree(&self, owner: NodeId, root: &BlobRef) -> Result<Arc<LeasedTree>, BlobError> {
        if let Some(tree) = self.shared_tree(owner, root) {
            return Ok(tree);
        }
        self.check_and_share_tree(owner, root)
    }

    /// Like [`Self::share_tree`], but checks the files even if that was done recently.
    ///
    /// # Errors
    /// Fails like [`Self::tree`].
    pub fn check_and_share_tree(
        &self,
        owner: NodeId,
        root: &BlobRef,
    ) -> Result<Arc<LeasedTree>, BlobError> {
        let lease = self.get(owner, root).ok_or(BlobError::Missing(root.hash))?;
        let files = self
            .store
            .get_all(owner, distinct_files(&self.store.listing(&lease)?))?;
        Ok(self.store.share_tree(lease, files))
    }

    /// Reads a directory's listing, without leasing its files. Blocks.
    ///
    /// # Errors
    /// Fails if `root` is damaged or is not a directory.
    pub fn listing(&self, root: &BlobLease) -> Result<Tree, BlobError> {
        self.store.listing(root)
    }

    /// Returns whether this node holds a complete blob for `owner`. Reads nothing, so the blob may
    /// be damaged.
    pub fn contains(&self, owner: NodeId, blob: &BlobRef) -> bool {
        self.store
            .peek(owner, blob)
            .is_some_and(|lease| lease.is_complete())
    }

    /// Returns how many bytes this node would have to fetch. The files of a directory count once
    /// its listing is present.
    pub fn missing_bytes(&self, owner: NodeId, blobs: &[BlobRef]) -> u64 {
        self.store.missing_bytes(owner, blobs)
    }

    /// Signs a ticket that lets `grantee` read up to 32 of this node's own blobs, from any node
    /// that holds them.
    pub fn ticket(
        &self,
        grantee: NodeId,
        files: &[BlobRef],
        directories: &[BlobRef],
        valid: Duration,
    ) -> Ticket {
        let blobs: Vec<Hash> = files
            .iter()
            .map(|file| file_only(&file.hash))
            .chain(directories.iter().map(|tree| tree.hash))
            .collect();
        self.tickets.sign(grantee, &blobs, valid)
    }

    /// Leases a blob for the ticket's owner, and downloads it first if necessary.
    ///
    /// The download uses `holders`, the owner, and the holders that the owner names. Concurrent
    /// calls for one blob share a download, and a cancelled download resumes with the next call.
    ///
    /// # Errors
    /// Fails if the ticket is not the owner's ticket for this node and blob, if there is no room,
    /// or if every holder has failed.
    pub async fn fetch(
        &self,
        ticket: &Ticket,
        blob: BlobRef,
        holders: &[NodeId],
    ) -> Result<BlobLease, BlobError> {
        self.fetch_with_copies(ticket, blob, holders, Vec::new())
            .await
    }

    /// Like [`Self::fetch`], but downloads only the blocks that `copies` do not have. A wrong or
    /// short copy costs only time.
    ///
    /// # Errors
    /// Fails like [`Self::fetch`].
    pub async fn fetch_with_copies(
        &self,
        ticket: &Ticket,
        blob: BlobRef,
        holders: &[NodeId],
        copies: Vec<LocalCopy>,
    ) -> Result<BlobLease, BlobError> {
        self.check_ticket(ticket, &blob)?;
        let holders = self.with_replicas(ticket, &blob, holders);
        let reuse = Reuse::Copies(copies);
        self.transfer
            .fetch(ticket, None, blob, &holders, ticket.owner, reuse)
            .await
    }

    /// Makes a blob that was fetched for another owner one of this node's own, without copying or
    /// hashing it. The other owner's copy is dropped unless another lease holds it. Blocks.
    ///
    /// # Errors
    /// Fails if the quota or the disk is full.
    pub fn adopt(&self, lease: BlobLease) -> Result<BlobLease, BlobError> {
        if lease.owner() == self.store.me {
            return Ok(lease);
        }
        self.store.adopt(lease)
    }

    /// Like [`Self::fetch`], but also fetches the files of a directory. The first lease is that of
    /// the listing.
    ///
    /// If a large file has the path of one in an earlier directory of the same owner, only its
    /// changed blocks are downloaded.
    ///
    /// # Errors
    /// Also fails if `root` is not a directory, or if the ticket names it only as a file.
    pub async fn fetch_tree(
        &self,
        ticket: &Ticket,
        root: BlobRef,
        holders: &[NodeId],
    ) -> Result<(Tree, Vec<BlobLease>), BlobError> {
        self.check_tree_ticket(ticket, &root)?;
        let store = Arc::clone(&self.store);
        let lease = self.fetch(ticket, root, holders).await?;
        let (tree, lease) = on_pool(move || Ok((store.listing(&lease)?, lease))).await?;
        let holders = self.with_replicas(ticket, &root, holders);
        let leases = self
            .transfer
            .fetch_files(ticket, lease, Listed::of(&tree), &holders, ticket.owner)
            .await?;
        Ok((tree, leases))
    }

    /// Like [`Self::fetch_tree`], but keeps no listing in memory, and shares the leases like
    /// [`Self::share_tree`].
    ///
    /// # Errors
    /// Fails like [`Self::fetch_tree`].
    pub async fn fetch_shared_tree(
        &self,
        ticket: &Ticket,
        root: BlobRef,
        holders: &[NodeId],
    ) -> Result<Arc<LeasedTree>, BlobError> {
        self.check_tree_ticket(ticket, &root)?;
        if let Some(tree) = self.shared_tree(ticket.owner, &root) {
            return Ok(tree);
        }
        let holders = self.with_replicas(ticket, &root, holders);
        Box::pin(self.transfer.fetch_shared_tree(ticket, root, &holders)).await
    }

    fn check_tree_ticket(&self, ticket: &Ticket, root: &BlobRef) -> Result<(), BlobError> {
        // No holder checks the ticket for the files that are already on this node.
        if !ticket.covers_files_of(&root.hash) {
            return Err(BlobError::BadTicket(root.hash));
        }
        if root.size > TREE_BYTES_MAX as u64 {
            return Err(TreeError::Malformed.into());
        }
        self.check_ticket(ticket, root)
    }

    /// Checks that the ticket is authentic and names this node and `blob`. Otherwise a forged
    /// ticket would give access to another owner's blobs that are already on this node.
    fn check_ticket(&self, ticket: &Ticket, blob: &BlobRef) -> Result<(), BlobError> {
        let is_valid = ticket.names(self.store.me, &blob.hash) && self.tickets.is_authentic(ticket);
        if is_valid {
            Ok(())
        } else {
            Err(BlobError::BadTicket(blob.hash))
        }
    }

    /// Adds the hosts of the replicas, if the blob is one of this node's own.
    fn with_replicas(&self, ticket: &Ticket, blob: &BlobRef, holders: &[NodeId]) -> Vec<NodeId> {
        let mut holders = holders.to_vec();
        if ticket.owner == self.store.me
            && let Some(pin) = self.repair.pins.get(&blob.hash)
        {
            holders.extend(pin.replicas.hosts());
        }
        holders
    }
}
