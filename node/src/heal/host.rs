//! A host's part: the checkpoints and programs of its own agents.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::agents::AttachedRow;
use mesh30k_api::heal::{HealAction, HealOutcome, HealStep};
use mesh30k_api::journal::ChangeKind;
use mesh30k_core::order::{MAX_ORDER_BYTES, OrderRefusal, ReplayGuard};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Scope, TimeMs};
use mesh30k_p2p::Inbox;
use mesh30k_runtime::{access, pulse, supervise};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::wire::Request;
use crate::attached::Absence;
use crate::checkpoints::{Repair, Replicator, WaitFor};
use crate::mesh::MeshLedger as _;

/// How long a program is waited for.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub(crate) enum HealRefusal {
    #[error(transparent)]
    Order(#[from] OrderRefusal),
    #[error("the ledger can't be read")]
    State(#[from] StateError),
}

/// Heals what this node hosts. Clones are the same.
#[derive(Clone)]
pub struct Healer {
    pub(super) replicator: Replicator,
    /// One order at a time: the second finds mended what the first mended.
    turn: Arc<Mutex<()>>,
    /// Hosts are shown the order, and could else have each other's programs ended again and again while they start.
    obeyed: Arc<std::sync::Mutex<ReplayGuard>>,
}

impl Healer {
    pub(super) fn new(replicator: Replicator) -> Self {
        // Once more after a restart does no harm, and a host that has just come back is to obey.
        Self { replicator, turn: Arc::default(), obeyed: Arc::new(ReplayGuard::new(TimeMs(0)).into()) }
    }

    /// Each node checks an order itself, whoever passed it on, and lets it pass once.
    pub(crate) fn admit(&self, request: &Request) -> Result<(), HealRefusal> {
        let Request::Order(signed) = request else { return Ok(()) };
        let operators = self.replicator.ledger.operators()?;
        let now = TimeMs(self.replicator.mesh.now().0.unsigned_abs() / 1_000);
        let mut obeyed = self.obeyed.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(obeyed.admit(signed, &self.replicator.ledger.context(), &operators.keys, now)?)
    }

    /// Answers until the network closes.
    pub(super) async fn serve(&self, inbox: &mut Inbox) {
        while let Some(mut inbound) = inbox.recv().await {
            let Some(reply) = inbound.reply.take() else { continue };
            let admit = || {
                let pass = inbound.admit(&access::HEAL.quota).map_err(|over| over.to_string())?;
                let request: Request = decode(&inbound.body, MAX_ORDER_BYTES).map_err(|error| error.to_string())?;
                self.admit(&request).map_err(|refusal| refusal.to_string())?;
                Ok::<_, String>((self.clone(), request, pass))
            };
            match admit() {
                Ok((healer, request, pass)) => drop(supervise::spawn("heal-host", async move {
                    let steps = healer.mend(&request).await;
                    drop(pass);
                    reply.send(postcard::to_stdvec(&steps).unwrap_or_default().into());
                })),
                Err(reason) => reply.refuse(&reason),
            }
        }
    }

    /// Tells the journal of programs that are gone and not on their way back, and of their return. For ever.
    pub(super) async fn watch_programs(&self) {
        let (Replicator { attached, mesh, .. }, mut gone) = (&self.replicator, BTreeSet::new());
        loop {
            pulse::sleep(START_TIMEOUT).await;
            for AttachedRow { agent, name, is_present, .. } in attached.rows() {
                if is_present && gone.remove(&agent) {
                    mesh.journal().info(
                        ChangeKind::Failure,
                        Scope::Agent(agent),
                        "back",
                        format!("{name} asks for work"),
                    );
                } else if !is_present
                    && let Some(absence) = attached.absence(agent)
                    && gone.insert(agent)
                {
                    let reason = match absence {
                        Absence::Unsupervised => format!("{name} is gone with what started it; attach it again"),
                        Absence::NeverAsked => {
                            format!("{name} runs and asks for no work; `mesh30k heal agent:{agent}` starts it anew")
                        }
                    };
                    mesh.journal().warn(ChangeKind::Failure, Scope::Agent(agent), "crashed", reason);
                }
            }
        }
    }

    pub(super) async fn mend(&self, request: &Request) -> Vec<HealStep> {
        let (mut agents, is_dry, mut steps) = (self.replicator.agents(), request.is_dry(), Vec::new());
        agents.retain(|agent| request.scope().covers(agent.id, agent.cluster));
        let _turn = if is_dry { None } else { Some(self.turn.lock().await) };
        for agent in &agents {
            steps.push(self.restore(agent.id, request).await);
        }
        steps.extend(join_all(agents.iter().map(|agent| self.restart(agent.id, is_dry))).await.into_iter().flatten());
        steps
    }

    async fn restore(&self, agent: AgentId, request: &Request) -> HealStep {
        let step = |outcome, detail: &str| HealStep::new(HealAction::Checkpoint, Scope::Agent(agent), outcome, detail);
        if request.is_dry() {
            let is_lost = self.replicator.attached.checkpoints().content(agent).is_none();
            return step(
                HealOutcome::Planned,
                if is_lost { "restore it from a copy" } else { "verify it and its copies" },
            );
        }
        // To give up a newer state is a decision, and no side effect of healing a sector during a partition.
        let wait_for = if request.scope() == Scope::Agent(agent) { WaitFor::Nobody } else { WaitFor::Quorum };
        match self.replicator.repair(agent, wait_for).await {
            Ok(repair @ Repair { lacking: 1.., .. }) => step(HealOutcome::Failed, &repair.to_string()),
            Ok(repair) if repair.did_something() => step(HealOutcome::Mended, &repair.to_string()),
            Ok(repair) => step(HealOutcome::Well, &repair.to_string()),
            Err(error) => step(HealOutcome::Failed, &error.to_string()),
        }
    }

    /// Nothing for a seat that nobody has.
    async fn restart(&self, agent: AgentId, is_dry: bool) -> Option<HealStep> {
        let (attached, me) = (&self.replicator.attached, self.replicator.mesh.me());
        let (name, is_present) = (attached.row(agent)?.name, || attached.row(agent).is_some_and(|row| row.is_present));
        let (outcome, detail) = if is_present() {
            (HealOutcome::Well, format!("{name} is there"))
        } else if attached.absence(agent) == Some(Absence::Unsupervised) {
            (HealOutcome::Failed, format!("{name} is gone with what started it; attach it again at node {me}"))
        } else if is_dry {
            (HealOutcome::Planned, format!("start {name} again"))
        } else {
            attached.order_restart(agent);
            let back = async {
                while !is_present() {
                    sleep(LOOK_EVERY).await;
                }
            };
            match timeout(START_TIMEOUT, back).await {
                Ok(()) => (HealOutcome::Mended, format!("{name} was started again")),
                Err(_) => {
                    (HealOutcome::Failed, format!("{name} was started again at node {me}, and asks for no work yet"))
                }
            }
        };
        Some(HealStep::new(HealAction::Restart, Scope::Agent(agent), outcome, detail))
    }
}
