//! Agent checkpoint replication.
//!
//! This job keeps three intact copies of each checkpoint: one on this node and two on other nodes,
//! called holders. It restores lost local checkpoints from the holders, and sends the holders any
//! missing replicas.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::agents::CheckpointRow;
use mesh30k_api::event_log::ChangeKind;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId, Scope, Skill};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership_core::health::Mode;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::request::{Request, call};
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_blocking;

use crate::Attached;
use crate::checkpoints::Checkpoints;
use crate::checkpoints::encryption::Content;
use crate::checkpoints::placement::{COPIES, holders};
use crate::checkpoints::schedule::{ReplicaSource, Schedule, WaitFor};
use crate::checkpoints::wire::{EncryptedCheckpoint, Get, ReplicaRequest, Verify};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An error from restoring or saving an agent checkpoint on this node.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(
        "agent checkpoint is lost and {silent} of its replica holders are unreachable; wait, \
         restore the newest available replica (`mesh30k doctor --fix agent:{agent}`), or discard \
         the state (`mesh30k agent detach --delete-state`)"
    )]
    Waiting { agent: AgentId, silent: usize },
    #[error(
        "agent checkpoint is lost; the host must catch up with the ledger before it can find the \
         replicas"
    )]
    Behind,
    #[error("agent checkpoint is lost and no replica exists; the agent continues with empty state")]
    Gone,
    #[error("the host cannot read or write the agent checkpoint")]
    Disk,
}

/// The result of repairing an agent checkpoint: its status and the actions taken.
pub struct Repair {
    row: CheckpointRow,
    restored_from: Option<NodeId>,
    is_rewritten: bool,
    /// Number of replicas sent to holders during the repair.
    sent: usize,
    pub lacking: usize,
}

impl Repair {
    pub const fn did_something(&self) -> bool {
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
            write!(out, ", damaged file rewritten")?;
        }
        match self.row.copies.len() + self.lacking {
            0 => write!(out, ", not replicated: no other node can hold a copy"),
            wanted => write!(out, ", {} of {wanted} copies", self.row.copies.len()),
        }
    }
}

/// Replicates the checkpoints of this node's agents to other nodes, and restores lost checkpoints
/// from those replicas.
#[derive(Clone)]
pub struct Replicator {
    pub ledger: LedgerHandle,
    pub mesh: MeshHandle,
    pub attached: Attached,
    /// The replica directory. Restoring a backup also puts this node's own agent checkpoints here.
    pub replica_dir: PathBuf,
}

impl Replicator {
    /// Periodically verifies, replicates and restores all agent checkpoints. Never returns.
    pub async fn run(&self) {
        let mut schedules = BTreeMap::new();
        loop {
            for agent in self.agents().into_iter().filter(Self::has_checkpoint) {
                self.maintain(
                    agent,
                    schedules
                        .entry(agent.id)
                        .or_insert_with(|| Schedule::new(monotonic())),
                )
                .await;
            }
            shared_tick::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the ledger records of the attached agents on this node.
    pub fn agents(&self) -> Vec<AgentRecord> {
        let roster = self.mesh.roster();
        roster
            .hosted_by(self.mesh.me())
            .filter(|it| it.capabilities.contains(Capabilities::ATTACHED))
            .copied()
            .collect()
    }

    /// Returns whether an attached agent has a checkpoint. One without a skill only acts on events,
    /// and has no state.
    pub fn has_checkpoint(agent: &AgentRecord) -> bool {
        Skill::of(agent.capabilities).is_some()
    }

    async fn maintain(
        &self,
        AgentRecord {
            id: agent, cluster, ..
        }: AgentRecord,
        schedule: &mut Schedule,
    ) {
        let now = monotonic();
        let own = self.attached.checkpoints();
        let is_paused = self
            .mesh
            .freezes()
            .view()
            .is_frozen(agent, cluster, self.mesh.now())
            || self.mesh.health().mode() == Some(Mode::Emergency);
        let has_pause_changed = schedule.set_paused(is_paused);

        let is_settled = || {
            own.is_settled(
                agent,
                &self.attached.log(agent),
                self.holders(agent).len().min(COPIES),
            )
        };
        if !has_pause_changed && !schedule.is_due(now, own.content(agent).is_none(), is_settled) {
            return;
        }

        let repaired = self.repair(agent, schedule.wait_for(now)).await;
        schedule.on_tried(now, matches!(repaired, Err(RepairError::Waiting { .. })));

        let journal = self.mesh.journal();
        let subject = Scope::Agent(agent);
        let trouble = match repaired {
            Ok(repair) => {
                if has_pause_changed || repair.restored_from.is_some() || repair.is_rewritten {
                    let state = if is_paused {
                        "checkpoint saved"
                    } else {
                        "checkpoint verified"
                    };
                    journal.info(ChangeKind::Heal, subject, state, &repair);
                }
                (repair.lacking > 0).then(|| {
                    format!(
                        "the agent checkpoint is under-replicated: {} replicas could not be stored",
                        repair.lacking
                    )
                })
            }
            // Report only if a program is attached: a newly registered agent has no checkpoint yet.
            Err(error) => self.attached.row(agent).map(|_| error.to_string()),
        };

        if trouble != schedule.last_reported
            && let Some(news) = &trouble
        {
            journal.warn(ChangeKind::Failure, subject, "checkpoint at risk", news);
        }
        schedule.last_reported = trouble;
    }

    /// Restores, verifies and replicates one agent checkpoint. Concurrent calls are safe.
    pub async fn repair(&self, agent: AgentId, wait_for: WaitFor) -> Result<Repair, RepairError> {
        let own = self.attached.checkpoints();
        let restored_from = if own.content(agent).is_none() {
            self.restore(agent, wait_for).await?
        } else {
            None
        };

        let log = self.attached.log(agent);
        let (sealed, is_rewritten) = self
            .on_disk(move |own| own.save(agent, log))
            .await?
            .ok_or(RepairError::Disk)?;
        let version = sealed.version;

        // Try the holders in order until enough of them have this version. Send it to those that
        // lack it.
        let holders = self.holders(agent);
        let wanted = holders.len().min(COPIES);
        let mut copies = Vec::new();
        let mut sent = 0;
        for holder in holders {
            match self.ask(holder, Verify { agent }).await {
                Some(held) if held == Some(version) => {}
                Some(_) if self.ask(holder, sealed.clone()).await.is_some() => sent += 1,
                _ => continue,
            }
            copies.push(holder);
            if copies.len() == wanted {
                break;
            }
        }

        let lacking = wanted - copies.len();
        own.set_copies(agent, version, copies.clone());
        let row = CheckpointRow {
            copies,
            ..own.row(agent).ok_or(RepairError::Disk)?
        };
        Ok(Repair {
            row,
            restored_from,
            is_rewritten,
            sent,
            lacking,
        })
    }

    /// Restores the checkpoint from the newest replica that can be decrypted. Returns the node that
    /// provided the replica.
    async fn restore(
        &self,
        agent: AgentId,
        wait_for: WaitFor,
    ) -> Result<Option<NodeId>, RepairError> {
        // The ledger of a fenced node may not list the holders yet.
        if self.ledger.health().stalled().is_some()
            || self.ledger.reader().store().fence() != Ok(None)
        {
            return Err(RepairError::Behind);
        }

        let ask = |node| async move { (node, self.ask(node, Get { agent }).await) };
        let mut answers = join_all(self.holders(agent).into_iter().map(ask)).await;
        let silent = answers
            .iter()
            .filter(|(_, answer)| answer.is_none())
            .count();

        let folder = self.replica_dir.clone();
        // Put the local backup first. `max_by_key` picks the last maximum, so a holder's replica
        // wins if the versions are equal.
        answers.insert(
            0,
            (
                self.mesh.me(),
                Some(
                    self.on_disk(move |_| EncryptedCheckpoint::read(&folder, agent))
                        .await?,
                ),
            ),
        );

        let opened = answers.into_iter().filter_map(|(node, answer)| {
            let copy = answer??;
            Some((
                copy.version,
                Some(node),
                self.attached.checkpoints().unseal(agent, &copy)?,
            ))
        });
        let newest = opened.max_by_key(|(version, ..)| *version);

        let found = match &newest {
            Some((_, from, _)) if *from == Some(self.mesh.me()) => ReplicaSource::InBackup,
            Some(_) => ReplicaSource::AtHolder,
            None => ReplicaSource::Nowhere,
        };
        if !wait_for.is_over(silent, found) {
            return Err(RepairError::Waiting { agent, silent });
        }

        let name = self.attached.row(agent).map(|row| row.name);
        let (version, from, content) = newest.unwrap_or((
            0,
            None,
            Content {
                name,
                ..Content::default()
            },
        ));
        if !self
            .on_disk(move |own| own.restore(agent, version, content))
            .await?
        {
            return Ok(None);
        }
        self.attached.on_restored(agent);

        if silent > 0 {
            let reason = format!(
                "restored while {silent} of the replica holders were unreachable; a newer version \
                 may exist"
            );
            self.mesh.journal().warn(
                ChangeKind::Failure,
                Scope::Agent(agent),
                "checkpoint at risk",
                reason,
            );
        }

        if from.is_none() {
            let dir = self.ledger.disk().path().to_owned();
            let loss = format!(
                "no copy of the checkpoint of agent {agent} was found, so its state is now empty"
            );
            mesh30k_runtime::supervise::spawn_blocking("loss", move || {
                mesh30k_runtime::losses::record(&dir, &loss)
            });
        }

        from.map(Some).ok_or(RepairError::Gone)
    }

    /// Returns the nodes that may hold the agent's replicas. Connected nodes come first, to avoid
    /// waiting for a node that is down.
    fn holders(&self, agent: AgentId) -> Vec<NodeId> {
        let mut holders = holders(&self.mesh.roster(), agent);
        holders.sort_by_key(|node| !self.mesh.transport().reaches(*node));
        holders
    }

    async fn ask<R: Request<ReplicaRequest>>(&self, node: NodeId, request: R) -> Option<R::Answer> {
        let peer = self.mesh.roster().peer_of(node)?;
        call(self.mesh.transport().control(), peer, request)
            .await
            .inspect_err(|error| tracing::debug!(%error, "a request to a replica holder failed"))
            .ok()
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Checkpoints) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, RepairError> {
        let own = self.attached.checkpoints().clone();
        let done = spawn_blocking("checkpoint", move || work(&own))
            .await
            .map_err(|_| RepairError::Disk)?;
        done.inspect_err(|error| tracing::error!(?error, "cannot access an agent checkpoint"))
            .map_err(|_| RepairError::Disk)
    }
}
