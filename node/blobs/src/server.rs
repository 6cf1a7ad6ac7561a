//! The serving side of the blob lane, including all access checks.

mod reads;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hashlink::LruCache;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AccountId, Hash, NodeId};
use mesh30k_p2p::{Inbound, Inbox};
use mesh30k_runtime::budget::KeyedBudget;
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::{access, clock, supervise};
use mesh30k_types::blob::BlobRef;
use parking_lot::Mutex;

use crate::blocking::on_pool;
use crate::replication::{HostedReplicas, Pins, Providers};
use crate::store::{BlobLease, Store};
use crate::ticket::{ANY_NODE, Ticket, Tickets, file_only, revocable};
use crate::transfer::{HOLDERS_MAX, Transfer};
use crate::wire::{
    Announce, BlobRequest, Claim, Confirm, Find, Found, GetProviders, Locate, Purchase, ReadPack,
    ReadProof, Release, ReplicaOrder, ReplicaStatus, SaleStatus,
};

/// Maximum number of threads that answer requests.
const READERS_MAX: usize = 4;
/// Validity of the ticket for a shared blob.
const SHARED_TICKET_LIFETIME: Duration = Duration::from_secs(86_400);
/// How long a holder relies on the owner's confirmation of a ticket, and for how many tickets.
const CONFIRMATION_MS: u64 = 1_000;
const CONFIRMED_MAX: usize = 256;
/// Number of blobs whose downloaders are remembered, and the number of downloaders per blob.
const TRACKED_BLOBS_MAX: usize = 256;
const DOWNLOADERS_MAX: usize = 64;
/// Limits of the cache of decoded directories: their number, and the total number of files.
const CACHED_TREES_MAX: usize = 64;
const CACHED_FILES_MAX: usize = 250_000;

/// The sorted files of recently read directories, by owner and hash.
type TreeCache = LruCache<(NodeId, Hash), Arc<[BlobRef]>>;

/// Looks up on the ledger the node to which a buyer's purchase from a listing is delivered. May
/// block.
pub type DeliveryNode = Arc<dyn Fn(&AccountId, &Hash) -> Option<NodeId> + Send + Sync>;

/// Looks up on the ledger whether a node in the roster must be refused, such as a removed
/// validator. May block.
pub type MustRefuse = Arc<dyn Fn(NodeId) -> bool + Send + Sync>;

pub(crate) struct Server {
    store: Arc<Store>,
    transfer: Arc<Transfer>,
    tickets: Arc<Tickets>,
    pins: Arc<Pins>,
    hosted: Arc<HostedReplicas>,
    pub(crate) providers: Arc<Providers>,
    roster: SharedRoster,
    delivery_node: DeliveryNode,
    must_refuse: MustRefuse,
    /// Shares the reader threads fairly among peers, since one request may have to decode a large
    /// listing.
    readers: KeyedBudget<NodeId>,
    /// The nodes that have fetched each of this node's blobs, in the order in which they started.
    downloaders: Mutex<LruCache<Hash, Vec<NodeId>>>,
    trees: Mutex<TreeCache>,
    /// The monotonic time at which each ticket was last confirmed, by the hash of the ticket.
    confirmed_ms: Mutex<LruCache<Hash, u64>>,
}

impl Server {
    pub(crate) fn new(
        transfer: &Arc<Transfer>,
        tickets: &Arc<Tickets>,
        pins: &Arc<Pins>,
        hosted: &Arc<HostedReplicas>,
        roster: SharedRoster,
        delivery_node: DeliveryNode,
        must_refuse: MustRefuse,
    ) -> Self {
        let store = Arc::clone(&transfer.store);
        let tickets = Arc::clone(tickets);
        let pins = Arc::clone(pins);
        let hosted = Arc::clone(hosted);
        let readers = KeyedBudget::new(READERS_MAX, READERS_MAX);
        let downloaders = Mutex::new(LruCache::new(TRACKED_BLOBS_MAX));
        let trees = Mutex::new(LruCache::new(CACHED_TREES_MAX));
        let providers = Arc::new(Providers::new());
        Self {
            store,
            transfer: Arc::clone(transfer),
            tickets,
            pins,
            hosted,
            providers,
            roster,
            delivery_node,
            must_refuse,
            readers,
            downloaders,
            trees,
            confirmed_ms: Mutex::new(LruCache::new(CONFIRMED_MAX)),
        }
    }

    /// Answers requests until the network stops.
    pub(crate) async fn run(self: &Arc<Self>, inbox: &mut Inbox) {
        while let Some(inbound) = inbox.recv().await {
            self.admit(inbound);
        }
    }

    fn admit(self: &Arc<Self>, mut inbound: Inbound) {
        let Some(request) = decode::<BlobRequest>(&mut inbound) else {
            return;
        };
        let Some(reply) = inbound.reply.take() else {
            return inbound.blame();
        };

        let span = tracing::debug_span!("peer", peer = %inbound.peer);
        let Some(sender) = self.roster.load().node_of(&inbound.peer) else {
            tracing::debug!(parent: &span, "ignored a blob request from an unregistered node");
            return;
        };

        let quota = match request {
            BlobRequest::Read { .. }
            | BlobRequest::ReadProof { .. }
            | BlobRequest::ReadPack { .. }
            | BlobRequest::Locate { .. }
            | BlobRequest::Confirm { .. } => &access::BLOB_READ.quota,
            BlobRequest::Find { .. } | BlobRequest::Replicate(_) | BlobRequest::Release { .. } => {
                &access::BLOB_MANAGE.quota
            }
            BlobRequest::Announce { .. } | BlobRequest::GetProviders { .. } => {
                &access::BLOB_MANAGE.quota
            }
            BlobRequest::Purchase { .. } => &access::BLOB_PURCHASE.quota,
        };
        let permit = match inbound.admit(quota) {
            Ok(permit) => permit,
            Err(error) => {
                tracing::debug!(parent: &span, node = %sender, reason = %error, "refused a blob request");
                return reply.refuse(&error.to_string());
            }
        };

        let server = Arc::clone(self);
        supervise::spawn("blob-request", async move {
            // This may wait for another node, so it must not hold a reader thread.
            let is_revoked = match &request {
                BlobRequest::Read { claim, .. }
                | BlobRequest::ReadProof { claim, .. }
                | BlobRequest::ReadPack {
                    directory: claim, ..
                }
                | BlobRequest::Locate { claim } => !server.is_still_granted(sender, claim).await,
                _ => false,
            };

            let _reader_permit = server.readers.of(sender).acquire(1).await;
            let worker = Arc::clone(&server);
            let response = on_pool(move || {
                let _span = span.enter();
                Ok(worker.answer(sender, request, is_revoked))
            })
            .await;
            drop(permit);
            if let Ok(response) = response {
                reply.send(response);
            }
        });
    }

    /// Checks that the owner has not revoked the grant behind a ticket. The other checks are those
    /// of [`Self::authorise`].
    async fn is_still_granted(&self, sender: NodeId, claim: &Claim) -> bool {
        let ticket = &claim.ticket;
        if !ticket.is_revocable() {
            return true;
        }
        if ticket.owner == self.store.me {
            return self.shares(&claim.root(), sender);
        }

        // A public blob must stay readable while its owner is offline. The owner tells the hosts of
        // its replicas when it ends that.
        let replicas = self.hosted.with_hash(&claim.root());
        if replicas
            .iter()
            .any(|replica| replica.owner == ticket.owner && replica.public.is_some())
        {
            return true;
        }

        // A forged ticket must not make this node send requests.
        ticket.names(sender, &claim.root())
            && self.tickets.is_authentic(ticket)
            && self.is_confirmed_by_owner(claim).await
    }

    async fn is_confirmed_by_owner(&self, claim: &Claim) -> bool {
        let key = Hash::of(&encode(&claim.ticket));
        let confirmed_ms = self.confirmed_ms.lock().get(&key).copied();
        if confirmed_ms.is_some_and(|at_ms| clock::monotonic().0 < at_ms + CONFIRMATION_MS) {
            return true;
        }

        let request = Confirm {
            claim: claim.clone(),
        };
        let answer = self.transfer.ask(claim.ticket.owner, request).await;
        let is_confirmed = matches!(answer, Ok(Some(())));
        if is_confirmed {
            self.confirmed_ms.lock().insert(key, clock::monotonic().0);
        }
        is_confirmed
    }

    /// Answers another holder, which a reader has given one of this node's tickets.
    fn confirm(&self, claim: &Claim) -> Option<()> {
        let ticket = &claim.ticket;
        // Without a ticket, nobody may learn who can read a blob.
        let is_granted = ticket.owner == self.store.me
            && ticket.names(ticket.grantee, &claim.root())
            && self.tickets.is_authentic(ticket)
            && self.shares(&claim.root(), ticket.grantee);
        is_granted.then_some(())
    }

    /// Returns whether this node now shares its blob `hash` with `reader`, which may be
    /// [`ANY_NODE`].
    fn shares(&self, hash: &Hash, reader: NodeId) -> bool {
        let Some(pin) = self.pins.get(hash) else {
            return false;
        };
        let settings = &pin.settings;
        let roster = self.roster.load();
        let account = roster.nodes.get(&reader).map(|node| node.record.account);
        settings.is_public
            || settings.allowed_nodes.contains(&reader)
            || account.is_some_and(|account| settings.allowed_accounts.contains(&account))
    }

    fn answer(&self, sender: NodeId, request: BlobRequest, is_revoked: bool) -> Bytes {
        // A denial has the same encoding for every request.
        let denial = Bytes::from(encode(&None::<()>));
        let answer = match request {
            _ if (self.must_refuse)(sender) => {
                tracing::debug!(node = %sender, reason = "the ledger excludes the node", "refused a blob request");
                denial.clone()
            }
            _ if is_revoked => {
                tracing::debug!(node = %sender, reason = "the owner has revoked the grant, or does not answer", "refused a blob request");
                denial.clone()
            }
            BlobRequest::Confirm { claim } => Confirm::answer(&self.confirm(&claim)),
            BlobRequest::Read {
                claim,
                start,
                end,
                verify,
            } => self
                .read(sender, &claim, &(start..end), verify)
                .unwrap_or_else(|| denial.clone()),
            BlobRequest::ReadProof { claim, start, end } => {
                ReadProof::answer(&self.read_proof(sender, &claim, &(start..end)))
            }
            BlobRequest::ReadPack { directory, files } => {
                ReadPack::answer(&self.read_pack(sender, &directory, &files))
            }
            BlobRequest::Locate { claim } => Locate::answer(&self.locate(sender, &claim)),
            BlobRequest::Find { hash } => Find::answer(&self.find(sender, &hash)),
            BlobRequest::Announce { hash } => Announce::answer(&self.add_provider(sender, hash)),
            BlobRequest::GetProviders { hash } => {
                GetProviders::answer(&Some(self.providers.get(&hash)))
            }
            BlobRequest::Replicate(order) => ReplicaOrder::answer(&self.replicate(sender, order)),
            BlobRequest::Release { blob } => {
                Release::answer(&self.store.ok_or_log(self.hosted.release(sender, &blob)))
            }
            BlobRequest::Purchase {
                listing,
                blob,
                buyer,
            } => Purchase::answer(&self.deliver(sender, &listing, blob, buyer)),
        };

        if answer == denial {
            self.store.metrics.count_drop("denied");
        }
        answer
    }

    fn add_provider(&self, sender: NodeId, hash: Hash) -> Option<()> {
        let roster = self.roster.load();
        if !self.providers.insert(&roster, self.store.me, hash, sender) {
            let reason = "this node does not track the blob's providers, or has no room";
            log_refusal(sender, &hash, reason);
            return None;
        }
        Some(())
    }

    /// Leases the claimed blob if the ticket lets `sender` read it. Checks the ticket first, so
    /// that the response time does not reveal whether the blob exists.
    fn authorise(&self, sender: NodeId, Claim { ticket, tree, blob }: &Claim) -> Option<BlobLease> {
        let reason = if !ticket.names(sender, &tree.unwrap_or(*blob).hash) {
            "the ticket is for another node or blob"
        } else if tree.is_some_and(|tree| !ticket.covers_files_of(&tree.hash)) {
            "the ticket does not cover the directory's files"
        } else if ticket.is_expired(clock::wall_ms()) {
            "the ticket has expired"
        } else if !self.tickets.is_authentic(ticket) {
            "the ticket has an unknown owner or a wrong signature"
        } else if tree.is_some_and(|tree| !self.is_in_directory(ticket.owner, &tree, blob)) {
            "the directory is missing or does not contain the blob"
        } else if let Some(lease) = self.store.peek(ticket.owner, blob) {
            return Some(lease);
        } else {
            "this node does not have the blob"
        };

        log_refusal(sender, &blob.hash, reason);
        None
    }

    fn is_in_directory(&self, owner: NodeId, tree: &BlobRef, blob: &BlobRef) -> bool {
        self.files(owner, tree)
            .is_some_and(|files| files.binary_search(blob).is_ok())
    }

    fn files(&self, owner: NodeId, tree: &BlobRef) -> Option<Arc<[BlobRef]>> {
        if let Some(files) = self.trees.lock().get(&(owner, tree.hash)) {
            return Some(Arc::clone(files));
        }
        let files: Arc<[BlobRef]> = self
            .store
            .ok_or_log(self.store.files(&self.store.peek(owner, tree)?))?
            .into_iter()
            .flatten()
            .collect();
        let mut trees = self.trees.lock();
        trees.insert((owner, tree.hash), Arc::clone(&files));
        while trees.len() > 1
            && trees.iter().map(|(_, files)| files.len()).sum::<usize>() > CACHED_FILES_MAX
        {
            trees.remove_lru();
        }
        Some(files)
    }

    /// Returns other holders for `sender`: the most recent nodes that started this download before
    /// it, and the replica hosts. Later downloaders are never returned, which prevents cyclic
    /// waits.
    fn locate(&self, sender: NodeId, claim: &Claim) -> Option<Vec<NodeId>> {
        self.authorise(sender, claim)
            .filter(|lease| lease.owner() == self.store.me)?;

        let mut downloaders = self.downloaders.lock();
        let mut nodes = downloaders.remove(&claim.blob.hash).unwrap_or_default();
        if !nodes.contains(&sender) {
            nodes.drain(..nodes.len().saturating_sub(DOWNLOADERS_MAX - 1));
            nodes.push(sender);
        }

        let earlier = nodes
            .iter()
            .rev()
            .skip_while(|node| **node != sender)
            .skip(1)
            .take(HOLDERS_MAX / 2)
            .copied();
        let replicas = self
            .pins
            .get(&claim.root())
            .map(|pin| pin.replicas.confirmed());
        let holders = earlier.chain(replicas.unwrap_or_default()).collect();

        downloaders.insert(claim.blob.hash, nodes);
        Some(holders)
    }

    /// Gives out a ticket for a blob that this node shares with `sender`, or for a public blob that
    /// it hosts.
    fn find(&self, sender: NodeId, hash: &Hash) -> Option<Found> {
        if let Some(pin) = self.pins.get(hash)
            && self.shares(hash, sender)
        {
            // The grantee tells the reader whether the blob is public.
            let grantee = if pin.settings.is_public {
                ANY_NODE
            } else {
                sender
            };
            let entries = [pin.ticket_entry(), revocable()];
            let ticket = self.tickets.sign(grantee, &entries, SHARED_TICKET_LIFETIME);
            return Some(Found {
                ticket,
                blob: pin.blob,
                holders: pin.replicas.confirmed(),
            });
        }

        let (ticket, blob) = self
            .hosted
            .with_hash(hash)
            .into_iter()
            .find_map(|it| Some((it.public?, it.blob)))?;
        Some(Found {
            ticket,
            blob,
            holders: vec![self.store.me],
        })
    }

    /// Gives out a ticket for a blob that this node sells under `listing`, if `buyer` has bought it
    /// for `sender`.
    pub(crate) fn deliver(
        &self,
        sender: NodeId,
        listing: &Hash,
        blob: BlobRef,
        buyer: Option<AccountId>,
    ) -> Option<SaleStatus> {
        let pin = self
            .pins
            .get(&blob.hash)
            .filter(|pin| pin.blob == blob && pin.settings.listings.contains(listing))?;
        self.store
            .ok_or_log(self.store.get_declared(blob, pin.settings.is_directory))?;

        if buyer.and_then(|buyer| (self.delivery_node)(&buyer, listing)) != Some(sender) {
            return Some(SaleStatus::ForSale {
                total_bytes: pin.total_bytes,
                quota_bytes: pin.quota_bytes,
            });
        }

        let ticket = self
            .tickets
            .sign(sender, &[pin.ticket_entry()], SHARED_TICKET_LIFETIME);
        Some(SaleStatus::Bought {
            ticket,
            holders: pin.replicas.confirmed(),
        })
    }

    fn replicate(&self, sender: NodeId, order: ReplicaOrder) -> Option<ReplicaStatus> {
        let entries = [order.blob.hash, file_only(&order.blob.hash)];
        let is_senders = |ticket: &Ticket| {
            ticket.owner == sender && entries.iter().any(|it| ticket.blobs == [*it])
        };
        if !is_senders(&order.ticket) || !order.public.iter().all(is_senders) {
            log_refusal(
                sender,
                &order.blob.hash,
                "the replica's ticket is for another owner or blob",
            );
            return None;
        }

        self.store.ok_or_log(self.hosted.replicate(order))
    }
}

fn log_refusal(node: NodeId, blob: &Hash, reason: &str) {
    tracing::debug!(%node, blob = %blob.short(), reason, "refused a blob request");
}
