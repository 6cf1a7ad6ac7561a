//! Keeps each checkpoint whole in three places: restores what this node lost, and copies what others lack.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use futures::future::join_all;
use mesh30k_api::agents::CheckpointRow;
use mesh30k_api::journal::ChangeKind;
use mesh30k_core::health::Mode;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId, Scope};
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_runtime::{lanes, pulse};

use super::own::Checkpoints;
use super::placement::{COPIES, holders};
use super::schedule::{Found, Schedule, WaitFor};
use super::sealed::Content;
use super::wire::{Request, Sealed};
use crate::attached::{Attached, FileError};
use crate::mesh::MeshHandle;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// A mebibyte over a slow uplink.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);

/// Why an agent has no checkpoint on this node's disk.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RepairError {
    #[error(
        "its checkpoint is lost, and {silent} of its holders do not answer; wait, take the newest copy at hand, if any \
         (`mesh30k heal agent:{agent}`), or drop it (`mesh30k agent forget`)"
    )]
    Waiting { agent: AgentId, silent: usize },
    #[error("its checkpoint is lost; who has copies is known once its host has caught up with the ledger")]
    Behind,
    #[error("its checkpoint is lost and nobody has a copy; it goes on without its state")]
    Gone,
    #[error("its host's disk does not take its checkpoint")]
    Disk,
}

/// How a checkpoint stands, and what that took.
pub(crate) struct Repair {
    row: CheckpointRow,
    restored_from: Option<NodeId>,
    is_rewritten: bool,
    /// Copies sent, and copies that no holder took.
    sent: usize,
    pub(crate) lacking: usize,
}

impl Repair {
    pub(crate) const fn did_something(&self) -> bool {
        self.restored_from.is_some() || self.is_rewritten || self.sent > 0
    }
}

impl fmt::Display for Repair {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "state {}", self.row.state_hash.short())?;
        if let Some(node) = self.restored_from {
            write!(out, ", restored from node {node}")?;
        }
        if self.is_rewritten {
            write!(out, ", its damaged file written anew")?;
        }
        write!(out, ", {} of {} copies", self.row.copies.len(), self.row.copies.len() + self.lacking)
    }
}

#[derive(Clone)]
pub(crate) struct Replicator {
    pub(crate) ledger: LedgerHandle,
    pub(crate) mesh: MeshHandle,
    pub(crate) attached: Attached,
    /// Where a backup leaves this node's own.
    pub(crate) held_folder: PathBuf,
}

impl Replicator {
    /// Looks after all of them, for ever.
    pub(crate) async fn run(&self) {
        let mut schedules = BTreeMap::new();
        loop {
            for agent in self.agents() {
                self.look(agent, schedules.entry(agent.id).or_insert_with(|| Schedule::new(monotonic()))).await;
            }
            pulse::sleep(LOOK_EVERY).await;
        }
    }

    /// The seats for attached agents that this node has.
    pub(crate) fn agents(&self) -> Vec<AgentRecord> {
        let roster = self.mesh.roster();
        roster
            .hosted_by(self.mesh.me())
            .filter(|it| it.capabilities.contains(Capabilities::ATTACHED))
            .copied()
            .collect()
    }

    async fn look(&self, AgentRecord { id: agent, cluster, .. }: AgentRecord, schedule: &mut Schedule) {
        let (now, own) = (monotonic(), self.attached.checkpoints());
        let is_paused = self.mesh.freezes().view().is_frozen(agent, cluster, self.mesh.now())
            || self.mesh.health().mode() == Some(Mode::Emergency);
        let is_turn = schedule.set_paused(is_paused);
        let is_settled = || own.is_settled(agent, &self.attached.log(agent), self.holders(agent).len().min(COPIES));
        if !is_turn && !schedule.is_due(now, own.content(agent).is_none(), is_settled) {
            return;
        }
        let repaired = self.repair(agent, schedule.wait_for(now)).await;
        schedule.on_tried(now, matches!(repaired, Err(RepairError::Waiting { .. })));
        let (journal, subject) = (self.mesh.journal(), Scope::Agent(agent));
        let trouble = match repaired {
            Ok(repair) => {
                if is_turn || repair.restored_from.is_some() || repair.is_rewritten {
                    let state = if is_paused { "checkpoint saved" } else { "checkpoint verified" };
                    journal.info(ChangeKind::Heal, subject, state, &repair);
                }
                (repair.lacking > 0).then(|| format!("no holder takes {} of its copies", repair.lacking))
            }
            // A seat that was registered a moment ago has lost nothing.
            Err(error) => self.attached.row(agent).map(|_| error.to_string()),
        };
        if let Some(news) = trouble.as_ref().filter(|_| trouble != schedule.told) {
            journal.warn(ChangeKind::Failure, subject, "checkpoint at risk", news);
        }
        schedule.told = trouble;
    }

    /// Restores, verifies and copies one. Harmless beside itself.
    pub(crate) async fn repair(&self, agent: AgentId, wait_for: WaitFor) -> Result<Repair, RepairError> {
        let own = self.attached.checkpoints();
        let restored_from = if own.content(agent).is_none() { self.restore(agent, wait_for).await? } else { None };
        let log = self.attached.log(agent);
        let (sealed, is_rewritten) = self.on_disk(move |own| own.save(agent, log)).await?.ok_or(RepairError::Disk)?;
        let (version, put, holders) = (sealed.version, Request::Put(sealed), self.holders(agent));
        let (wanted, mut copies, mut sent) = (holders.len().min(COPIES), Vec::new(), 0);
        for holder in holders {
            match self.ask::<Option<u64>>(holder, &Request::Verify(agent), VERIFY_TIMEOUT).await {
                Some(held) if held == Some(version) => {}
                Some(_) if self.ask::<()>(holder, &put, TRANSFER_TIMEOUT).await.is_some() => sent += 1,
                _ => continue,
            }
            copies.push(holder);
            if copies.len() == wanted {
                break;
            }
        }
        let lacking = wanted - copies.len();
        own.set_copies(agent, version, copies.clone());
        let row = CheckpointRow { copies, ..own.row(agent).ok_or(RepairError::Disk)? };
        Ok(Repair { row, restored_from, is_rewritten, sent, lacking })
    }

    /// Takes the newest copy that opens, and says whose it was.
    async fn restore(&self, agent: AgentId, wait_for: WaitFor) -> Result<Option<NodeId>, RepairError> {
        if self.ledger.stalled().is_some() {
            return Err(RepairError::Behind);
        }
        let ask = |node| async move {
            (node, self.ask::<Option<Sealed>>(node, &Request::Get(agent), TRANSFER_TIMEOUT).await)
        };
        let mut answers = join_all(self.holders(agent).into_iter().map(ask)).await;
        let (silent, folder) =
            (answers.iter().filter(|(_, answer)| answer.is_none()).count(), self.held_folder.clone());
        // First, so that a holder's copy of the same version wins.
        answers.insert(0, (self.mesh.me(), Some(self.on_disk(move |_| Ok(Sealed::read(&folder, agent))).await?)));
        let opened = answers.into_iter().filter_map(|(node, answer)| {
            let copy = answer??;
            Some((copy.version, Some(node), self.attached.checkpoints().unseal(agent, &copy)?))
        });
        let newest = opened.max_by_key(|(version, ..)| *version);
        let found = match &newest {
            Some((_, from, _)) if *from == Some(self.mesh.me()) => Found::InBackup,
            Some(_) => Found::AtHolder,
            None => Found::Nowhere,
        };
        if !wait_for.is_over(silent, found) {
            return Err(RepairError::Waiting { agent, silent });
        }
        let name = self.attached.row(agent).map(|row| row.name);
        let (version, from, content) = newest.unwrap_or((0, None, Content { name, ..Content::default() }));
        if !self.on_disk(move |own| own.restore(agent, version, content)).await? {
            return Ok(None);
        }
        self.attached.on_restored(agent);
        if silent > 0 {
            let reason = format!("restored without {silent} of its holders, who may have had a newer one");
            self.mesh.journal().warn(ChangeKind::Failure, Scope::Agent(agent), "checkpoint at risk", reason);
        }
        from.map(Some).ok_or(RepairError::Gone)
    }

    /// Those that are connected first, so that a dead one costs no time.
    fn holders(&self, agent: AgentId) -> Vec<NodeId> {
        let mut holders = holders(&self.mesh.roster(), agent);
        holders.sort_by_key(|node| !self.mesh.post().reaches(*node));
        holders
    }

    async fn ask<T: BorshSerialize + BorshDeserialize>(
        &self,
        node: NodeId,
        request: &Request,
        timeout: Duration,
    ) -> Option<T> {
        let (peer, lane) = (self.mesh.roster().peer_of(node)?, lanes::CHECKPOINT);
        let answer = self.mesh.post().control().request(peer, lane, encode(request).into(), timeout).await;
        let answer =
            answer.inspect_err(|error| tracing::debug!(%error, %node, "a holder of checkpoints failed")).ok()?;
        decode(&answer, lane.max_body_bytes()).ok()
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Checkpoints) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, RepairError> {
        let own = self.attached.checkpoints().clone();
        let done = spawn_blocking("checkpoint", move || work(&own)).await.map_err(|_| RepairError::Disk)?;
        done.inspect_err(|error| tracing::error!(?error, "a checkpoint was not saved")).map_err(|_| RepairError::Disk)
    }
}
