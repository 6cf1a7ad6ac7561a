//! A host's part: the checkpoints and programs of its own agents.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use futures::future::join_all;
use mesh30k_api::agents::AttachedRow;
use mesh30k_api::heal::{HealAction, HealOrder, HealOutcome, HealStep};
use mesh30k_api::journal::ChangeKind;
use mesh30k_core::order::{MAX_ORDER_BYTES, OrderRefusal, SignedOrder};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Scope, TimeMs};
use mesh30k_p2p::Inbox;
use mesh30k_runtime::{access, pulse, supervise};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::checkpoints::{Repair, Replicator};
use crate::mesh::MeshLedger as _;

/// How long a program is waited for.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What travels on lane "heal"; the answer is a list of steps.
#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum Request {
    /// Changes nothing, so any node may ask.
    DryRun(Scope),
    Order(SignedOrder<HealOrder>),
}

impl Request {
    pub(crate) const fn scope(&self) -> Scope {
        match self {
            Self::DryRun(scope) => *scope,
            Self::Order(signed) => signed.order.scope,
        }
    }

    pub(super) const fn is_dry(&self) -> bool {
        matches!(self, Self::DryRun(_))
    }
}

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
    pub(super) turn: Arc<Mutex<()>>,
}

impl Healer {
    /// Each node checks an order itself, whoever passed it on.
    pub(crate) fn check(&self, request: &Request) -> Result<(), HealRefusal> {
        let Request::Order(signed) = request else { return Ok(()) };
        let operators = self.replicator.ledger.operators()?;
        let now = TimeMs(self.replicator.mesh.now().0.unsigned_abs() / 1_000);
        Ok(signed.check(&self.replicator.ledger.context(), &operators.keys, now)?)
    }

    /// Answers until the network closes.
    pub(super) async fn serve(&self, inbox: &mut Inbox) {
        while let Some(mut inbound) = inbox.recv().await {
            let Some(reply) = inbound.reply.take() else { continue };
            let admit = || {
                let pass = inbound.admit(&access::HEAL.quota).map_err(|over| over.to_string())?;
                let request: Request = decode(&inbound.body, MAX_ORDER_BYTES).map_err(|error| error.to_string())?;
                self.check(&request).map_err(|refusal| refusal.to_string())?;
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

    /// Tells the journal of programs that are gone with nobody to start them again, and of their return. For ever.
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
                } else if !is_present && !attached.is_supervised(agent) && gone.insert(agent) {
                    let reason = format!("{name} is gone with what started it; attach it again");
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
            steps.push(self.restore(agent.id, is_dry).await);
        }
        steps.extend(join_all(agents.iter().map(|agent| self.restart(agent.id, is_dry))).await.into_iter().flatten());
        steps
    }

    async fn restore(&self, agent: AgentId, is_dry: bool) -> HealStep {
        let step = |outcome, detail: &str| HealStep::new(HealAction::Checkpoint, Scope::Agent(agent), outcome, detail);
        if is_dry {
            let is_lost = self.replicator.attached.checkpoints().content(agent).is_none();
            return step(
                HealOutcome::Planned,
                if is_lost { "restore it from a copy" } else { "verify it and its copies" },
            );
        }
        match self.replicator.repair(agent, false).await {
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
        } else if !attached.is_supervised(agent) {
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
