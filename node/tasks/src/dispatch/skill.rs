//! Dispatch to attached agents. A part is sent to the best agent that has a free slot. It is not reassigned while that
//! agent is working on it.

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_ledger::features::escrow::Escrow;
use mesh30k_ledger::query;
use mesh30k_ledger::types::AgentId;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::placement::{Choice, PlacementError, PlacementRequest};
use tokio::time::sleep;

use super::{Attempt, DispatchError, Dispatcher, IN_PROGRESS_PAUSE, TRIES_MAX, carbon_table};
use crate::assignments::Assignee;
use crate::bill::Bill;
use crate::handle::Dispatch;
use crate::receipt_cache::DonePart;
use crate::refusal::TaskRefusal;
use crate::wire::{SkillCall, TaskModule, TaskRequest};

/// Maximum number of agents tried in one pass over the candidates.
const CANDIDATES_MAX: usize = 32;
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for finding a matching agent. It equals two heartbeat intervals.
const NO_AGENT_WAIT_MS: u64 = 10_000;
/// Failover timeout. If the host running the work is unreachable for this long, the work moves to another agent.
///
/// This is twice the usual lease duration. If the host has crashed, the attached program's lease has expired by then,
/// so the program has stopped.
const SILENCE_MAX_MS: u64 = 30_000;
/// Weight of price in ranking agents. Doubling the price counts as much as doubling the finish time.
const PRICE_WEIGHT_PPM: u32 = 1_000_000;
/// Weight of carbon intensity in ranking agents. It is low because an agent's energy source is self-declared and
/// unverified.
///
/// At this weight, using average grid power instead of wind power is penalised like a one-third increase in finish
/// time.
const CARBON_WEIGHT_PPM: u32 = 10_000;
/// Tolerance for the fuel in a receipt, as a multiple of the fuel calculated by the requester. The two can differ
/// because the ledger's price may change between the host's calculation and the requester's.
const FUEL_MARGIN: u64 = 2;

impl Dispatcher {
    pub(super) async fn try_attached(
        &self,
        order: &Dispatch,
        call: &SkillCall,
        escrow: &Escrow,
    ) -> Result<DonePart, DispatchError> {
        let (mut failed, mut last, mut agent_seen_at) = (BTreeSet::new(), None, monotonic());
        loop {
            let candidates = self.candidates(order, call, escrow, &failed).await?;
            if candidates.is_empty() && !failed.is_empty() || monotonic().since_ms(agent_seen_at) >= NO_AGENT_WAIT_MS {
                let wanted = call
                    .name
                    .map_or_else(|| format!("has the skill `{}`", call.skill), |name| format!("is named {name}"));
                let no_eligible_agent = DispatchError::NoAttachedAgent { wanted, amount: escrow.amount_per_part };
                return Err(last
                    .map_or(no_eligible_agent, |last| DispatchError::Exhausted { tries: failed.len().max(1), last }));
            }
            let mut is_agent_available = false;
            for choice in candidates {
                let mut is_begun = false;
                match self.follow(order, call, escrow, choice, &mut is_begun).await {
                    Ok(part) => return Ok(part),
                    Err(Attempt::Refused(refusal)) if !refusal.is_local() => {
                        return Err(DispatchError::Refused(refusal));
                    }
                    Err(Attempt::Refused(TaskRefusal::Occupied(_) | TaskRefusal::Busy(_))) => is_agent_available = true,
                    // An absent agent may be back shortly, so this does not count as a failed attempt.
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
                is_agent_available |= is_begun;
            }
            if is_agent_available {
                agent_seen_at = monotonic();
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Returns the candidate agents, best first. If the request names a preferred agent, that agent is moved to the
    /// front.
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
        let mut choices = match crate::placement::choose(&self.host.mesh, &request, &carbon).await {
            Err(error @ PlacementError::Restricted(_)) => return Err(error.into()),
            placed => placed.unwrap_or_default(),
        };
        let mut seen = BTreeSet::new();
        choices.retain(|choice| seen.insert(choice.agent));
        choices.sort_by_key(|choice| Some(choice.agent) != order.agent);
        Ok(choices)
    }

    /// Sends the part to one agent's host, and polls for as long as the host reports that the work is in progress.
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
        // A host runs each part only once and caches the result. The receipt may therefore be from an earlier attempt
        // with another agent on the same host.
        let assignee = Assignee { agent: part.receipt.report.agent, host };
        let wrong = |field| Attempt::Receipt { agent, field };
        self.check_part(&request, escrow, &request.work(), assignee, &part).map_err(wrong)?;
        let bill = Bill::new(call.skill, price_uftns, part.usage, order.input.len(), part.output.len());
        let fuel = self.host.ledger.read(|state| bill.fuel(state)).unwrap_or(0);
        let is_fair = bill.usage == part.usage && part.receipt.report.fuel <= fuel.saturating_mul(FUEL_MARGIN);
        if is_fair { Ok(part) } else { Err(wrong("price")) }
    }

    /// Waits until the escrow can no longer pay for this part, and returns the reason.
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
