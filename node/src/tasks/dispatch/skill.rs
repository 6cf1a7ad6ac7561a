//! A part for attached agents: it goes to the best that has a free slot, and stays there for as long as that one works.

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_core::placement::{Choice, PlacementError, PlacementRequest};
use mesh30k_ledger::features::escrow::Escrow;
use mesh30k_ledger::query;
use mesh30k_ledger::types::AgentId;
use mesh30k_runtime::clock::monotonic;
use tokio::time::sleep;

use super::{Attempt, DispatchError, Dispatcher, IN_PROGRESS_PAUSE, TRIES_MAX, carbon_table};
use crate::tasks::assignments::Assignee;
use crate::tasks::bill::Bill;
use crate::tasks::book::DonePart;
use crate::tasks::handle::Dispatch;
use crate::tasks::refusal::TaskRefusal;
use crate::tasks::wire::{SkillCall, TaskModule, TaskRequest};

/// Agents asked for a free slot in one round, and the pause between rounds.
const CANDIDATES_MAX: usize = 32;
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// How long it is waited that anybody is there: two heartbeats.
const NOBODY_WAIT_MS: u64 = 10_000;
/// How long a host that is at the work may be out of reach. Twice the usual lease: if the host is dead, its program has stopped by then.
const SILENCE_MAX_MS: u64 = 30_000;
/// Twice the price counts as much as twice the time.
const PRICE_WEIGHT_PPM: u32 = 1_000_000;
/// Little, for nobody attests what an owner declares: wind against an average grid counts as a third of the time.
const CARBON_WEIGHT_PPM: u32 = 10_000;
/// A receipt may name so many times the fuel reckoned here: the price of a unit may have moved between the two looks.
const FUEL_MARGIN: u64 = 2;

impl Dispatcher {
    pub(super) async fn try_attached(
        &self,
        order: &Dispatch,
        call: &SkillCall,
        escrow: &Escrow,
    ) -> Result<DonePart, DispatchError> {
        let (mut failed, mut last, mut somebody_at) = (BTreeSet::new(), None, monotonic());
        loop {
            let candidates = self.candidates(order, call, escrow, &failed).await?;
            if candidates.is_empty() && !failed.is_empty() || monotonic().since_ms(somebody_at) >= NOBODY_WAIT_MS {
                let wanted =
                    call.name.map_or_else(|| format!("can {}", call.skill), |name| format!("is called {name}"));
                let nobody = DispatchError::NobodyAttached { wanted, amount: escrow.amount_per_part };
                return Err(last.map_or(nobody, |last| DispatchError::Exhausted { tries: failed.len().max(1), last }));
            }
            let mut is_somebody_there = false;
            for choice in candidates {
                let mut is_begun = false;
                match self.follow(order, call, escrow, choice, &mut is_begun).await {
                    Ok(part) => return Ok(part),
                    Err(Attempt::Refused(refusal)) if !refusal.is_local() => {
                        return Err(DispatchError::Refused(refusal));
                    }
                    Err(Attempt::Refused(TaskRefusal::Occupied(_) | TaskRefusal::Busy(_))) => is_somebody_there = true,
                    // Who is not there costs no try, and may be back in a moment.
                    Err(attempt @ (Attempt::Refused(TaskRefusal::NotAttached(_)) | Attempt::Unreachable { .. })) => {
                        last.get_or_insert(attempt);
                    }
                    Err(attempt) => {
                        failed.insert(choice.agent);
                        if failed.len() >= TRIES_MAX {
                            return Err(DispatchError::Exhausted { tries: failed.len(), last: attempt });
                        }
                        last = Some(attempt);
                    }
                }
                is_somebody_there |= is_begun;
            }
            if is_somebody_there {
                somebody_at = monotonic();
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    /// The best first, but before all the one that the order names.
    async fn candidates(
        &self,
        order: &Dispatch,
        call: &SkillCall,
        escrow: &Escrow,
        failed: &BTreeSet<AgentId>,
    ) -> Result<Vec<Choice>, DispatchError> {
        let request = PlacementRequest {
            capabilities: call.skill.capabilities(),
            class: Some(call.skill.class()),
            name: call.name,
            parts: CANDIDATES_MAX,
            max_price_uftns: Some(Bill::price_max_uftns(call.skill, escrow.amount_per_part.0, order.input.len())),
            price_weight_ppm: PRICE_WEIGHT_PPM,
            carbon_weight_ppm: CARBON_WEIGHT_PPM,
            exclude: failed.clone(),
        };
        let carbon = carbon_table(&self.host.ledger.read(|state| query::regions(state))?);
        let mut choices = match self.host.mesh.place(&request, &carbon).await {
            Err(error @ PlacementError::Restricted(_)) => return Err(error.into()),
            placed => placed.unwrap_or_default(),
        };
        let mut seen = BTreeSet::new();
        choices.retain(|choice| seen.insert(choice.agent));
        choices.sort_by_key(|choice| Some(choice.agent) != order.agent);
        Ok(choices)
    }

    /// Asks one agent's host, again and again while it says that the work goes on.
    async fn follow(
        &self,
        order: &Dispatch,
        call: &SkillCall,
        escrow: &Escrow,
        Choice { agent, host, price_uftns, .. }: Choice,
        is_begun: &mut bool,
    ) -> Result<DonePart, Attempt> {
        let module = TaskModule::Skill(SkillCall { price_uftns, ..call.clone() });
        let Dispatch { part, input, inputs, .. } = order.clone();
        let request = TaskRequest { escrow: order.escrow, part, agent, module, input, inputs };
        let mut heard_at = monotonic();
        let part = loop {
            match self.ask(&request, Assignee { agent, host }).await {
                Err(Attempt::Refused(TaskRefusal::InProgress)) => (*is_begun, heard_at) = (true, monotonic()),
                Err(Attempt::Unreachable { .. } | Attempt::Refused(TaskRefusal::Busy(_)))
                    if *is_begun && monotonic().since_ms(heard_at) < SILENCE_MAX_MS => {}
                answer => break answer?,
            }
            sleep(IN_PROGRESS_PAUSE).await;
        };
        // A host does a part once: asked anew, it answers for whichever of its agents did it.
        let assignee = Assignee { agent: part.receipt.report.agent, host };
        let wrong = |field| Attempt::Receipt { agent, field };
        self.check_part(&request, escrow, &request.work(), assignee, &part).map_err(wrong)?;
        let bill = Bill::new(call.skill, price_uftns, part.usage, order.input.len(), part.output.len());
        let fuel = self.host.ledger.read(|state| bill.fuel(state)).unwrap_or(0);
        let is_fair = bill.usage == part.usage && part.receipt.report.fuel <= fuel.saturating_mul(FUEL_MARGIN);
        if is_fair { Ok(part) } else { Err(wrong("price")) }
    }

    /// Returns when the escrow pays this part no more.
    pub(super) async fn closed(&self, order: &Dispatch) -> DispatchError {
        loop {
            sleep(ROUND_PAUSE).await;
            let escrow = self.escrow(&order.escrow).await;
            if let Err(error) = escrow.and_then(|escrow| super::check(order, escrow.module, &escrow)) {
                return error;
            }
        }
    }
}
