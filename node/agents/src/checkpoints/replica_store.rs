//! Storage for replicas of other nodes' agent checkpoints.
//!
//! This node stores one replica per agent, accepts it only from the agent's host, and limits the
//! total size.

use std::path::PathBuf;

use bytes::Bytes;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_p2p::{Inbox, PeerId};
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::roster::{Roster, SharedRoster};
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{access, private_file};

use super::encryption::files;
use super::placement::holders;
use super::wire::{EncryptedCheckpoint, Get, ReplicaRequest, Verify};

/// Maximum total size of the replicas from one host, in MiB.
const HOST_MIB_MAX: u64 = 32;
const ALL_MIB_MAX: u64 = 512;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("the request is malformed or corrupt")]
    Damaged,
    #[error("the requesting node does not host agent {0}")]
    NotHost(AgentId),
    #[error("this node is not a replica holder for agent {0}")]
    NotHolder(AgentId),
    #[error(
        "replica storage is full: this node stores at most {HOST_MIB_MAX} MiB per host and \
         {ALL_MIB_MAX} MiB in total"
    )]
    Full,
    #[error("this node has a newer replica")]
    Stale,
    #[error("this node cannot read or write the replica")]
    Disk,
}

/// Logs the error, because the refusal must not show a local path to the peer.
fn disk_failure(error: private_file::FileError) -> Refusal {
    tracing::warn!(?error, "cannot access an agent checkpoint replica");
    Refusal::Disk
}

/// Stores and serves the encrypted agent checkpoints that this node holds for other nodes.
#[derive(Clone)]
pub struct ReplicaStore {
    pub me: NodeId,
    pub folder: PathBuf,
    pub roster: SharedRoster,
    pub disk: DiskHandle,
    pub metrics: Metrics,
}

impl ReplicaStore {
    /// Serves requests one at a time until the network shuts down.
    pub async fn serve(&self, ledger: &LedgerHandle, inbox: &mut Inbox) {
        while let Some(mut inbound) = ledger.reader().recv_from_members(inbox).await {
            let Some(request) = decode::<ReplicaRequest>(&mut inbound) else {
                continue;
            };
            let Some(reply) = inbound.reply.take() else {
                continue;
            };
            if let Err(over) = inbound.admit(&access::CHECKPOINT.quota) {
                reply.refuse(&over.to_string());
                continue;
            }

            let held = self.clone();
            let peer = inbound.peer;
            let answered = spawn_blocking("checkpoint-copy", move || held.answer(&peer, request));
            match answered.await.unwrap_or(Err(Refusal::Disk)) {
                Ok(answer) => reply.send(answer),
                Err(refusal) => {
                    self.metrics.count_drops("checkpoint-copies", 1);
                    reply.refuse(&refusal.to_string());
                }
            }
        }
    }

    fn answer(&self, peer: &PeerId, request: ReplicaRequest) -> Result<Bytes, Refusal> {
        let (ReplicaRequest::Verify { agent }
        | ReplicaRequest::Get { agent }
        | ReplicaRequest::Put(EncryptedCheckpoint { agent, .. })) = request;

        let roster = self.roster.load();
        let host = host_of(&roster, agent).filter(|host| roster.node_of(peer) == Some(*host));
        let host = host.ok_or(Refusal::NotHost(agent))?;

        let copy = EncryptedCheckpoint::read(&self.folder, agent).map_err(disk_failure)?;
        match request {
            ReplicaRequest::Verify { .. } => Ok(Verify::answer(&copy.map(|copy| copy.version))),
            ReplicaRequest::Get { .. } => Ok(Get::answer(&copy)),
            ReplicaRequest::Put(new) if !new.is_intact() => Err(Refusal::Damaged),
            ReplicaRequest::Put(new) if copy.is_some_and(|copy| copy.version > new.version) => {
                Err(Refusal::Stale)
            }
            ReplicaRequest::Put(new) => self
                .put(&roster, host, agent, &encode(&new))
                .map(|()| EncryptedCheckpoint::answer(&())),
        }
    }

    fn put(
        &self,
        roster: &Roster,
        host: NodeId,
        agent: AgentId,
        bytes: &[u8],
    ) -> Result<(), Refusal> {
        let is_holder = |agent| holders(roster, agent).contains(&self.me);
        if !is_holder(agent) {
            return Err(Refusal::NotHolder(agent));
        }
        if self.disk.is_read_only() {
            return Err(Refusal::Disk);
        }

        let stored = files(&self.folder).map_err(disk_failure)?;
        let replaced_bytes = stored
            .iter()
            .find(|(other, _)| *other == agent)
            .map_or(0, |(_, size)| *size);
        let growth_bytes = (bytes.len() as u64).saturating_sub(replaced_bytes);
        if growth_bytes > 0 && !self.disk.has_room_for(growth_bytes) {
            return Err(Refusal::Disk);
        }

        let others = stored.iter().copied().filter(|(other, _)| *other != agent);
        if !has_capacity(
            others.map(|(other, bytes)| (host_of(roster, other) == Some(host), bytes)),
            bytes.len() as u64,
        ) {
            // Delete replicas for which this node is no longer a holder. This may free enough space
            // for the host's next attempt.
            let unwanted = stored
                .iter()
                .filter(|(it, _)| !is_holder(*it) && host_of(roster, *it) != Some(self.me));
            for (other, _) in unwanted {
                if let Err(error) = std::fs::remove_file(self.folder.join(other.to_string())) {
                    tracing::debug!(%error, "could not delete an unneeded checkpoint replica");
                }
            }
            return Err(Refusal::Full);
        }

        private_file::replace(&self.folder.join(agent.to_string()), bytes).map_err(disk_failure)
    }
}

fn host_of(roster: &Roster, agent: AgentId) -> Option<NodeId> {
    roster.agents.get(&agent).map(|agent| agent.node)
}

/// Returns whether a new replica of size `bytes` fits within the storage limits. `stored` yields a
/// pair `(same_host, size)` for each stored replica. `same_host` is true if that replica and the
/// new one are from the same host.
fn has_capacity(stored: impl Iterator<Item = (bool, u64)>, bytes: u64) -> bool {
    let add =
        |(host, all), (is_same, bytes)| (if is_same { host + bytes } else { host }, all + bytes);
    let (host, all): (u64, u64) = stored.fold((bytes, bytes), add);
    host <= HOST_MIB_MAX << 20 && all <= ALL_MIB_MAX << 20
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_cannot_exceed_its_storage_share() {
        let fits = |own: u64, others: u64| {
            has_capacity(
                [(true, own << 20), (false, others << 20)].into_iter(),
                1 << 20,
            )
        };
        assert_eq!(
            [fits(31, 480), fits(32, 0), fits(0, 32), fits(0, 512)],
            [true, false, true, false]
        );
    }
}
