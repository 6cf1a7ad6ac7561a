//! Provider records: how a node finds a public blob in a mesh that is too large to ask every node.
//!
//! Rendezvous hashing assigns each hash to one sector. The nodes that serve a public blob announce
//! it to that sector's voters, which keep the records in memory. A record is only a hint, because
//! the download is verified against the hash.

use std::collections::BTreeSet;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::roster::Roster;
use parking_lot::Mutex;

use super::announcements::Announcements;
use super::provider_table::{PROVIDERS_MAX, ProviderTable};
use crate::transfer::Transfer;
use crate::wire::{Announce, GetProviders};

/// Maximum number of nodes asked for a blob without a provider record. A mesh of this size needs no
/// records.
pub(crate) const ASKED_MAX: usize = 64;
/// Maximum number of records that a voter keeps.
const RECORDS_MAX: usize = 65_536;
/// Number of announcements sent concurrently.
const ANNOUNCED_AT_ONCE: usize = 8;

/// The provider records that other nodes have announced to this node, and the schedule of its own
/// announcements.
pub(crate) struct Providers {
    table: Mutex<ProviderTable>,
    announcements: Mutex<Announcements>,
}

impl Providers {
    pub(crate) fn new() -> Self {
        Self {
            table: Mutex::new(ProviderTable::new(RECORDS_MAX)),
            announcements: Mutex::default(),
        }
    }

    /// Records `provider`. Returns `false` if another sector is responsible for the hash, or if
    /// there is no room.
    pub(crate) fn insert(&self, roster: &Roster, me: NodeId, hash: Hash, provider: NodeId) -> bool {
        keepers(roster, &hash).contains(&me)
            && self.table.lock().insert(hash, provider, monotonic())
    }

    /// Returns the providers of a blob.
    pub(crate) fn get(&self, hash: &Hash) -> Vec<NodeId> {
        self.table.lock().get(hash).to_vec()
    }

    /// Sends the announcements that are due. `public` lists all blobs that this node provides.
    pub(crate) async fn announce(&self, transfer: &Transfer, public: Vec<Hash>) {
        let roster = &transfer.roster.load();
        let me = transfer.store.me;
        let now = monotonic();
        let records = public.into_iter().flat_map(|hash| {
            keepers(roster, &hash)
                .into_iter()
                .map(move |keeper| (keeper, hash))
        });
        let due = self.announcements.lock().due(records, now);

        let announce = |(keeper, hash): (NodeId, Hash)| async move {
            let is_stored = if keeper == me {
                self.insert(roster, me, hash, me)
            } else {
                matches!(transfer.ask(keeper, Announce { hash }).await, Ok(Some(())))
            };
            self.announcements
                .lock()
                .on_answer((keeper, hash), is_stored, now);
        };
        stream::iter(due)
            .for_each_concurrent(ANNOUNCED_AT_ONCE, announce)
            .await;
    }

    /// Returns the other nodes that have announced a blob.
    pub(crate) async fn find(&self, transfer: &Transfer, hash: &Hash) -> Vec<NodeId> {
        let mut providers = BTreeSet::from_iter(self.get(hash));
        let mut keepers = keepers(&transfer.roster.load(), hash);
        let request = GetProviders { hash: *hash };
        keepers.retain(|node| *node != transfer.store.me);
        for answer in join_all(
            keepers
                .into_iter()
                .map(|node| transfer.ask(node, request.clone())),
        )
        .await
        {
            if let Ok(Some(nodes)) = answer {
                providers.extend(nodes.into_iter().take(PROVIDERS_MAX));
            }
        }
        providers
            .into_iter()
            .filter(|node| *node != transfer.store.me)
            .collect()
    }
}

/// Returns the nodes that keep the records of `hash`. A small mesh has none.
fn keepers(roster: &Roster, hash: &Hash) -> Vec<NodeId> {
    if roster.nodes.len() <= ASKED_MAX {
        return Vec::new();
    }
    let sector = roster
        .sectors
        .values()
        .min_by_key(|sector| Hash::of(&encode(&(hash, sector.id))));
    sector
        .map(|sector| sector.voters.clone())
        .unwrap_or_default()
}
