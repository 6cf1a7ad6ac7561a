//! The repair loop: keeps each pinned blob intact on this node and on as many other nodes as its
//! pin requests.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use futures::{StreamExt as _, stream};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_runtime::clock;
use mesh30k_types::blob::BlobRef;

use super::hosted::{HostedReplicas, REPLICA_LIFETIME};
use super::pins::{Pin, Pins};
use super::providers::Providers;
use super::replica_set::{Check, ReplicaSet};
use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::store::{BLOCK_BYTES, BlobLease, Verified};
use crate::ticket::{ANY_NODE, Tickets};
use crate::transfer::Transfer;
use crate::wire::{Claim, Data, Read, Release, ReplicaOrder, ReplicaStatus};

/// Interval between checks of a host that is still fetching, and thus the delay until its replica
/// is listed.
const FETCHING_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of nodes asked to store a blob in one round. Each round picks them at random.
const CANDIDATES_MAX: usize = 32;
/// Maximum interval between checks for announcements that are due.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(60);
/// Number of pins checked concurrently.
const PINS_AT_ONCE: usize = 8;
/// A host gets ten minutes to fetch a replica, plus the transfer time at 100 kB/s.
const FETCH_MS_MIN: u64 = 600_000;
const FETCH_BYTES_PER_MS: u64 = 100;

pub(crate) struct Repair {
    pub(crate) transfer: Arc<Transfer>,
    pub(crate) tickets: Arc<Tickets>,
    pub(crate) pins: Arc<Pins>,
    pub(crate) hosted: Arc<HostedReplicas>,
    pub(crate) providers: Arc<Providers>,
    pub(crate) interval: Duration,
}

impl Repair {
    /// Checks all pins once per interval. In between, checks only those that are new or are being
    /// replicated.
    pub(crate) async fn run(&self) {
        let mut checked = Vec::new();
        let mut next_round = tokio::time::Instant::now();
        loop {
            let is_round = tokio::time::Instant::now() >= next_round;
            let is_due =
                |pin: &Pin| is_round || pin.replicas.is_fetching() || !checked.contains(pin);
            let (due, mut others): (Vec<Pin>, Vec<Pin>) =
                self.pins.all().into_iter().partition(is_due);
            let results = stream::iter(due)
                .map(|pin| self.check_pin(pin))
                .buffer_unordered(PINS_AT_ONCE);
            let announcing = self
                .providers
                .announce(&self.transfer, self.public_hashes());
            others.extend(join(results.collect::<Vec<_>>(), announcing).await.0);
            checked = others;

            let missing = |pin: &Pin| {
                usize::from(pin.settings.copies).saturating_sub(pin.replicas.confirmed().len())
            };
            self.transfer
                .store
                .metrics
                .missing_replicas
                .set(checked.iter().map(missing).sum::<usize>() as i64);

            if is_round {
                let store = Arc::clone(&self.transfer.store);
                let hosted = Arc::clone(&self.hosted);
                warn_on_error(on_pool(move || store.trim().and(hosted.expire())).await);
                next_round = tokio::time::Instant::now() + self.interval;
            }

            let is_fetching = checked.iter().any(|pin| pin.replicas.is_fetching());
            tokio::select! {
                () = tokio::time::sleep_until(next_round) => {}
                () = tokio::time::sleep(FETCHING_INTERVAL), if is_fetching => {}
                () = tokio::time::sleep(ANNOUNCE_INTERVAL) => {}
                () = self.pins.changed.notified() => {}
            }
        }
    }

    /// Verifies this node's copy of a pinned blob, and fetches what is missing from the replicas.
    pub(crate) async fn restore(&self, pin: &Pin) -> Result<Vec<BlobLease>, BlobError> {
        let ticket = self.tickets.sign(
            self.transfer.store.me,
            &[pin.ticket_entry()],
            REPLICA_LIFETIME,
        );
        let leases = self
            .transfer
            .fetch_all(&ticket, pin.blob, &pin.replicas.hosts(), u64::MAX)
            .await?;
        self.pins
            .update(&pin.blob.hash, |_, held| held.clone_from(&leases));
        Ok(leases)
    }

    /// Asks hosts to delete their replicas. A host that is unreachable keeps its replica until it
    /// expires.
    pub(crate) async fn release(&self, blob: BlobRef, hosts: Vec<NodeId>) {
        if !hosts.is_empty() {
            tracing::debug!(blob = %blob.hash.short(), ?hosts, "releasing replicas");
        }
        join_all(
            hosts
                .into_iter()
                .map(|host| self.transfer.ask(host, Release { blob })),
        )
        .await;
    }

    /// Returns the blobs that this node gives to any node: its public pins, and the public replicas
    /// that it hosts.
    fn public_hashes(&self) -> Vec<Hash> {
        let pins = self
            .pins
            .all()
            .into_iter()
            .filter(|pin| pin.settings.is_public)
            .map(|pin| pin.blob.hash);
        let hosted = self
            .hosted
            .all()
            .into_iter()
            .filter(|replica| replica.public.is_some());
        pins.chain(hosted.map(|replica| replica.blob.hash))
            .collect()
    }

    /// Checks one pin, and returns it with its new replicas.
    async fn check_pin(&self, pin: Pin) -> Pin {
        let restored = self.restore(&pin).await.inspect_err(|error| {
            tracing::warn!(blob = %pin.blob.hash, %error, "a pinned blob is missing or damaged");
        });
        // Hold no leases while waiting for other nodes, so that the user can remove the blob.
        let blobs: Option<Vec<BlobRef>> = restored
            .ok()
            .map(|leases| leases.iter().map(BlobLease::blob).collect());

        let mut replicas = pin.replicas.clone();
        let sample = blobs
            .as_ref()
            .and_then(|blobs| blobs.get(random() as usize % blobs.len().max(1)).copied());
        self.check_hosts(&pin, &mut replicas, pin.replicas.hosts(), sample)
            .await;

        // Without an intact local copy, this node cannot seed new hosts and must keep all existing
        // ones.
        let mut surplus = Vec::new();
        if blobs.is_some() {
            // Choosing candidates reads the whole roster, so it is done only for a vacancy.
            let has_vacancy = replicas.vacancies(pin.settings.copies) > 0;
            let mut candidates = if has_vacancy {
                self.candidates(&pin)
            } else {
                Vec::new()
            }
            .into_iter();
            while replicas.vacancies(pin.settings.copies) > 0 && candidates.len() > 0 {
                let batch = candidates
                    .by_ref()
                    .take(replicas.vacancies(pin.settings.copies))
                    .collect();
                self.check_hosts(&pin, &mut replicas, batch, sample).await;
            }
            surplus = replicas.trim(pin.settings.copies);
        }

        // If the user removed the pin meanwhile, all of its hosts are surplus.
        if !self
            .pins
            .update(&pin.blob.hash, |pin, _| pin.replicas = replicas.clone())
        {
            surplus.extend(replicas.hosts());
        } else if replicas != pin.replicas {
            let pins = Arc::clone(&self.pins);
            warn_on_error(on_pool(move || pins.save()).await);
        }

        self.release(pin.blob, surplus).await;
        Pin { replicas, ..pin }
    }

    async fn check_hosts(
        &self,
        pin: &Pin,
        replicas: &mut ReplicaSet,
        hosts: Vec<NodeId>,
        sample: Option<BlobRef>,
    ) {
        let checks = join_all(
            hosts
                .iter()
                .map(|host| self.check_host(pin, *host, sample.unwrap_or(pin.blob))),
        )
        .await;
        let fetch_ms = FETCH_MS_MIN + pin.total_bytes / FETCH_BYTES_PER_MS;
        for (host, check) in hosts.into_iter().zip(checks) {
            replicas.record(clock::wall_ms(), host, check, fetch_ms);
        }
    }

    /// Asks a node to store a replica. If it claims to have one, reads a random block of `sample`
    /// from it.
    async fn check_host(&self, pin: &Pin, host: NodeId, sample: BlobRef) -> Check {
        let hash = pin.blob.hash;
        let sign = |grantee| {
            self.tickets
                .sign(grantee, &[pin.ticket_entry()], REPLICA_LIFETIME)
        };
        let public = pin.settings.is_public.then(|| sign(ANY_NODE));
        let order = ReplicaOrder {
            ticket: sign(host),
            blob: pin.blob,
            quota_bytes: pin.quota_bytes,
            public,
        };

        match self.transfer.ask(host, order).await {
            Ok(Some(ReplicaStatus::Stored)) if sample.size == 0 => return Check::Stored,
            Ok(Some(ReplicaStatus::Stored)) => {}
            Ok(Some(ReplicaStatus::Fetching)) => return Check::Fetching,
            Ok(_) => {
                tracing::debug!(blob = %hash.short(), node = %host, "a host declined a replica");
                return Check::Declined;
            }
            Err(error) => {
                log_failed_check(&hash, host, error);
                return Check::Failed;
            }
        }

        // Do not take the host's word for it: read one random block and verify it.
        let start = random() % sample.size / BLOCK_BYTES * BLOCK_BYTES;
        let end = sample.size.min(start + BLOCK_BYTES);
        let tree = (sample != pin.blob).then_some(pin.blob);
        let claim = Claim {
            ticket: sign(self.transfer.store.me),
            tree,
            blob: sample,
        };
        // A host that finds its replica damaged drops it.
        let read = Read {
            claim,
            start,
            end,
            verify: true,
        };
        match self.transfer.ask(host, read).await {
            Ok(Some(Data {
                encoded: Some(encoded),
                ..
            })) if Verified::decode(sample, start..end, &encoded).is_some() => Check::Stored,
            Ok(_) => {
                log_failed_check(&hash, host, "it did not return the sampled block");
                Check::Failed
            }
            Err(error) => {
                log_failed_check(&hash, host, error);
                Check::Failed
            }
        }
    }

    /// Returns online nodes that do not host the blob, in random order.
    fn candidates(&self, pin: &Pin) -> Vec<NodeId> {
        let roster = self.transfer.roster.load();
        let hosts = pin.replicas.hosts();
        let salt = random();
        let online = roster
            .nodes
            .values()
            .filter(|node| !node.record.service.is_away())
            .map(|node| node.record.id);
        let mut nodes: Vec<_> = online
            .filter(|node| *node != self.transfer.store.me && !hosts.contains(node))
            .collect();
        nodes.sort_by_cached_key(|node| Hash::of(&encode(&(salt, node))));
        nodes.truncate(CANDIDATES_MAX);
        nodes
    }
}

/// Returns a number that hosts cannot predict.
fn random() -> u64 {
    getrandom::u64().unwrap_or_else(|_| clock::monotonic_us())
}

fn log_failed_check(blob: &Hash, node: NodeId, reason: impl ToString) {
    tracing::debug!(blob = %blob.short(), %node, reason = reason.to_string(), "a host failed a replica check");
}

fn warn_on_error(result: Result<(), BlobError>) {
    if let Err(error) = result {
        tracing::warn!(%error, "blob maintenance failed");
    }
}
