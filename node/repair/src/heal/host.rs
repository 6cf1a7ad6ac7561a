//! Host-side healing: repairs the checkpoints and restarts the programs of this node's agents.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_agents::checkpoints::WaitFor;
use mesh30k_agents::{Absence, Repair, Replicator};
use mesh30k_api::agents::AttachedRow;
use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::heal::{HealAction, HealOutcome, HealStep};
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Scope, TimeMs};
use mesh30k_membership::mesh_ledger::MeshLedger as _;
use mesh30k_p2p::Inbox;
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::{access, shared_tick, supervise};
use mesh30k_types::command::{OperatorCommandError, ReplayGuard};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::wire::{HealRequest, Order};

/// Time to wait for a restarted program to poll for work.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why a host refused a request to heal.
#[derive(Debug, thiserror::Error)]
pub enum HealRefusal {
    #[error(transparent)]
    Order(#[from] OperatorCommandError),
    #[error("cannot read the ledger")]
    State(#[from] StateError),
}

/// Heals the agents that this node hosts. Clones share the same state.
#[derive(Clone)]
pub struct Healer {
    pub(super) replicator: Replicator,
    /// Serialises heal commands, so that a second command sees the repairs of the first.
    turn: Arc<Mutex<()>>,
    /// Replay protection. Every host receives the signed command, so a malicious host could replay
    /// it to keep restarting other hosts' programs.
    replay_guard: Arc<parking_lot::Mutex<ReplayGuard>>,
}

impl Healer {
    pub(super) fn new(replicator: Replicator) -> Self {
        // Accept commands issued before this process started, so that a host can be healed right
        // after a restart. A command can then be replayed once per restart, which is harmless.
        Self {
            replicator,
            turn: Arc::default(),
            replay_guard: Arc::new(ReplayGuard::new(TimeMs(0)).into()),
        }
    }

    /// Verifies a heal command and rejects replays. Each node does this itself, regardless of which
    /// node forwarded the command.
    pub fn admit(&self, request: &HealRequest) -> Result<(), HealRefusal> {
        let HealRequest::Order { signed } = request else {
            return Ok(());
        };
        let operators = self.replicator.ledger.operators()?;
        let now = TimeMs(self.replicator.mesh.now().0.unsigned_abs() / 1_000);
        let mut replay_guard = self.replay_guard.lock();
        Ok(replay_guard.admit(
            signed,
            &self.replicator.ledger.reader().context(),
            &operators.keys,
            now,
        )?)
    }

    /// Serves heal requests until the network shuts down.
    pub(super) async fn serve(&self, inbox: &mut Inbox) {
        while let Some(mut inbound) = self
            .replicator
            .ledger
            .reader()
            .recv_from_members(inbox)
            .await
        {
            let Some(request) = decode::<HealRequest>(&mut inbound) else {
                continue;
            };
            let Some(reply) = inbound.reply.take() else {
                continue;
            };

            let admit = || {
                let permit = inbound
                    .admit(&access::HEAL.quota)
                    .map_err(|over| over.to_string())?;
                self.admit(&request)
                    .map_err(|refusal| refusal.to_string())?;
                Ok::<_, String>((self.clone(), permit))
            };

            match admit() {
                Ok((healer, permit)) => drop(supervise::spawn("heal-host", async move {
                    let steps = healer.repair_hosted(&request).await;
                    drop(permit);
                    reply.send(Order::answer(&steps));
                })),
                Err(reason) => {
                    let span = tracing::debug_span!("peer", peer = %inbound.peer);
                    tracing::debug!(parent: &span, reason, "refused a heal request");
                    reply.refuse(&reason);
                }
            }
        }
    }

    /// Monitors attached programs and never returns. It logs an event when a program fails and
    /// cannot recover automatically, and again when the program recovers.
    pub(super) async fn watch_programs(&self) {
        let Replicator { attached, mesh, .. } = &self.replicator;
        let mut gone = BTreeSet::new();
        loop {
            shared_tick::sleep(START_TIMEOUT).await;
            for AttachedRow {
                agent,
                name,
                is_present,
                ..
            } in attached.one_row_per_program()
            {
                if is_present && gone.remove(&agent) {
                    mesh.journal().info(
                        ChangeKind::Failure,
                        Scope::Agent(agent),
                        "back",
                        format!("{name} is polling for work again"),
                    );
                } else if !is_present
                    && let Some(absence) = attached.absence(agent)
                    && gone.insert(agent)
                {
                    let reason = match absence {
                        Absence::Unsupervised => {
                            format!("{name} and its supervisor have stopped; attach it again")
                        }
                        Absence::NeverAsked => {
                            format!(
                                "{name} is running but not polling for work; restart it with \
                                 `mesh30k doctor --fix agent:{agent}`"
                            )
                        }
                    };
                    mesh.journal().warn(
                        ChangeKind::Failure,
                        Scope::Agent(agent),
                        "crashed",
                        reason,
                    );
                }
            }
        }
    }

    pub(super) async fn repair_hosted(&self, request: &HealRequest) -> Vec<HealStep> {
        let mut agents = self.replicator.agents();
        let is_dry = request.is_dry();
        let mut steps = Vec::new();
        agents.retain(|agent| request.scope().covers(agent.id, agent.cluster));

        let _turn = if is_dry {
            None
        } else {
            Some(self.turn.lock().await)
        };

        for agent in agents
            .iter()
            .filter(|agent| Replicator::has_checkpoint(agent))
        {
            steps.push(self.restore(agent.id, request).await);
        }
        steps.extend(
            join_all(agents.iter().map(|agent| self.restart(agent.id, is_dry)))
                .await
                .into_iter()
                .flatten(),
        );
        steps
    }

    async fn restore(&self, agent: AgentId, request: &HealRequest) -> HealStep {
        let step = |outcome, detail: &str| {
            HealStep::new(HealAction::Checkpoint, Scope::Agent(agent), outcome, detail)
        };

        if request.is_dry() {
            let is_lost = self
                .replicator
                .attached
                .checkpoints()
                .content(agent)
                .is_none();
            return step(
                HealOutcome::Planned,
                if is_lost {
                    "restore the agent checkpoint from a replica"
                } else {
                    "verify the agent checkpoint and its replicas"
                },
            );
        }

        // Restoring without a quorum of replicas may discard newer state. Allow it only if the
        // command names this agent explicitly. It must not be a side effect of healing a
        // partitioned sector.
        let wait_for = if request.scope() == Scope::Agent(agent) {
            WaitFor::AnyReplica
        } else {
            WaitFor::Quorum
        };
        match self.replicator.repair(agent, wait_for).await {
            Ok(repair @ Repair { lacking: 1.., .. }) => {
                step(HealOutcome::Failed, &repair.to_string())
            }
            Ok(repair) if repair.did_something() => {
                step(HealOutcome::Repaired, &repair.to_string())
            }
            Ok(repair) => step(HealOutcome::Healthy, &repair.to_string()),
            Err(error) => step(HealOutcome::Failed, &error.to_string()),
        }
    }

    /// Restarts an agent's program if it is down. Returns `None` if no program is attached to the
    /// agent.
    async fn restart(&self, agent: AgentId, is_dry: bool) -> Option<HealStep> {
        let attached = &self.replicator.attached;
        let me = self.replicator.mesh.me();
        let name = attached.row(agent)?.name;
        let is_present = || attached.row(agent).is_some_and(|row| row.is_present);

        let (outcome, detail) = if is_present() {
            (HealOutcome::Healthy, format!("{name} is running"))
        } else if attached.absence(agent) == Some(Absence::Unsupervised) {
            (
                HealOutcome::Failed,
                format!("{name} and its supervisor have stopped; attach it again on node {me}"),
            )
        } else if is_dry {
            (HealOutcome::Planned, format!("restart {name}"))
        } else {
            attached.request_restart(agent);
            let back = async {
                while !is_present() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            match timeout(START_TIMEOUT, back).await {
                Ok(()) => (HealOutcome::Repaired, format!("{name} was restarted")),
                Err(_) => (
                    HealOutcome::Failed,
                    format!(
                        "{name} was told to restart on node {me} but has not polled for work yet"
                    ),
                ),
            }
        };

        Some(HealStep::new(
            HealAction::Restart,
            Scope::Agent(agent),
            outcome,
            detail,
        ))
    }
}
