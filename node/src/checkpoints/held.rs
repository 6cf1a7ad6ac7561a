//! The copies that this node keeps for others: one an agent, only from its host, only so many bytes.

use std::path::PathBuf;

use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_p2p::{Inbound, Inbox};
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::roster::{Roster, SharedRoster};
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{access, lanes};

use super::placement::holders;
use super::sealed::files;
use super::wire::{Request, Sealed};
use crate::attached::store;

/// Kept for one host, and for all.
const HOST_MIB_MAX: u64 = 32;
const ALL_MIB_MAX: u64 = 512;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("the request is damaged")]
    Damaged,
    #[error("agent {0} is not hosted by who asks")]
    NotHost(AgentId),
    #[error("this node holds no copies of agent {0}")]
    NotHolder(AgentId),
    #[error("this node keeps at most {HOST_MIB_MAX} MiB for a host and {ALL_MIB_MAX} MiB for all")]
    Full,
    #[error("this node has a newer copy")]
    Stale,
    #[error("this node's disk does not take it")]
    Disk,
}

#[derive(Clone)]
pub(crate) struct Held {
    pub(crate) me: NodeId,
    pub(crate) folder: PathBuf,
    pub(crate) roster: SharedRoster,
    pub(crate) disk: DiskHandle,
    pub(crate) metrics: Metrics,
}

impl Held {
    /// Answers one at a time, until the network closes.
    pub(crate) async fn serve(&self, inbox: &mut Inbox) {
        while let Some(mut inbound) = inbox.recv().await {
            let Some(reply) = inbound.reply.take() else { continue };
            if let Err(over) = inbound.admit(&access::CHECKPOINT.quota) {
                reply.refuse(&over.to_string());
                continue;
            }
            let held = self.clone();
            match spawn_blocking("checkpoint-copy", move || held.answer(&inbound)).await.unwrap_or(Err(Refusal::Disk)) {
                Ok(answer) => reply.send(answer.into()),
                Err(refusal) => {
                    self.metrics.count_drops("checkpoint-copies", 1);
                    reply.refuse(&refusal.to_string());
                }
            }
        }
    }

    fn answer(&self, inbound: &Inbound) -> Result<Vec<u8>, Refusal> {
        let request = decode(&inbound.body, lanes::CHECKPOINT.max_body_bytes());
        let request: Request = request.inspect_err(|_| inbound.blame()).map_err(|_| Refusal::Damaged)?;
        let (Request::Verify(agent) | Request::Get(agent) | Request::Put(Sealed { agent, .. })) = request;
        let roster = self.roster.load();
        let host = host_of(&roster, agent).filter(|host| roster.node_of(&inbound.peer) == Some(*host));
        let (host, copy) = (host.ok_or(Refusal::NotHost(agent))?, Sealed::read(&self.folder, agent));
        match request {
            Request::Verify(_) => Ok(encode(&copy.map(|copy| copy.version))),
            Request::Get(_) => Ok(encode(&copy)),
            Request::Put(new) if !new.is_whole() => Err(Refusal::Damaged),
            Request::Put(new) if copy.is_some_and(|copy| copy.version > new.version) => Err(Refusal::Stale),
            Request::Put(new) => self.put(&roster, host, agent, &encode(&new)).map(|()| Vec::new()),
        }
    }

    fn put(&self, roster: &Roster, host: NodeId, agent: AgentId, bytes: &[u8]) -> Result<(), Refusal> {
        let is_holder = |agent| holders(roster, agent).contains(&self.me);
        if !is_holder(agent) {
            return Err(Refusal::NotHolder(agent));
        }
        if self.disk.is_read_only() {
            return Err(Refusal::Disk);
        }
        let others = files(&self.folder).filter(|(other, _)| *other != agent);
        if !has_room(others.map(|(other, bytes)| (host_of(roster, other) == Some(host), bytes)), bytes.len() as u64) {
            // Nobody will ask here for what others hold by now; the next try finds its room.
            let unwanted =
                files(&self.folder).filter(|(it, _)| !is_holder(*it) && host_of(roster, *it) != Some(self.me));
            unwanted.for_each(|(other, _)| drop(std::fs::remove_file(self.folder.join(other.to_string()))));
            return Err(Refusal::Full);
        }
        store::replace(&self.folder.join(agent.to_string()), bytes).map_err(|_| Refusal::Disk)
    }
}

fn host_of(roster: &Roster, agent: AgentId) -> Option<NodeId> {
    roster.agents.get(&agent).map(|agent| agent.node)
}

/// `kept` says of each file whether it is of the same host, and its bytes.
fn has_room(kept: impl Iterator<Item = (bool, u64)>, bytes: u64) -> bool {
    let add = |(host, all), (is_same, bytes)| (if is_same { host + bytes } else { host }, all + bytes);
    let (host, all): (u64, u64) = kept.fold((bytes, bytes), add);
    host <= HOST_MIB_MAX << 20 && all <= ALL_MIB_MAX << 20
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_fills_its_own_share_only() {
        let fits = |own: u64, others: u64| has_room([(true, own << 20), (false, others << 20)].into_iter(), 1 << 20);
        assert_eq!([fits(31, 480), fits(32, 0), fits(0, 32), fits(0, 512)], [true, false, true, false]);
    }
}
