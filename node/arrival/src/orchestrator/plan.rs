//! Event planning: computes the earliest feasible target time from the coordinators' lead-time reports.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::events::{CurvePoint, PlanAnswer};
use mesh30k_arrival_core::event::{
    ClassSet, Event, HIT_GRID_MS, InvalidEvent, MAX_NAMED_AGENTS, ParentMachine, PlanError, PlanInputs, plan, sample,
};
use mesh30k_ledger::types::{AgentClass, AgentId, NodeId, SectorId};
use mesh30k_types::time::TimeUs;

use super::super::context::Context;
use super::super::refusal::{EventError, ppm};
use super::super::topology::Selection;
use super::super::view::Now;
use super::{Orchestrator, PlanParams};

/// Allowance for the time between planning and starting an event: reading the plan, signing and submitting.
const PLAN_SLACK_US: i64 = 2_000;
/// Admission threshold: an event's lead time must be sufficient for this fraction of the agents. An event below the
/// threshold was submitted late or without a plan.
const ADMITTED_PPM: u32 = 950_000;

impl Orchestrator {
    /// Plans an event without starting it.
    pub(super) fn plan(&self, context: &Context, ask: &PlanParams) -> Result<PlanAnswer, EventError> {
        let now = context.clock.now().mesh;
        let selection = &ask.selection;
        let agents = agents_to_name(context, ask)?;
        let meant = Selection { agents: agents.clone(), ..selection.clone() };
        let request = PlanInputs {
            target: ask.target,
            classes: class_set(context.topology.matching(&meant).map(|agent| agent.class)),
            confidence_ppm: ask.confidence_ppm,
            strategy: ask.strategy,
            weight_milli: 0,
            slack_us: PLAN_SLACK_US,
        };
        let enrolled = context.topology.matching(&meant).count();
        if enrolled == 0 {
            return Err(EventError::EmptySet);
        }
        let sector = context.topology.sector_of_selection(selection, &agents);
        let report = self.planner(sector).lead_time_report(now);
        let params = &context.rules.planning_params(sector);
        let curve = HIT_GRID_MS.map(|lead_ms| CurvePoint {
            lead_ms,
            hit_ppm: ppm(request.predicted_hit(&report, i64::from(lead_ms) * 1_000)),
        });
        let answer = |earliest: TimeUs, at: TimeUs, hit: f64, feasible: bool, needs_us: i64| PlanAnswer {
            now_us: now.0,
            earliest_us: earliest.0,
            at_us: at.0,
            predicted_hit_ppm: ppm(hit),
            enrolled: enrolled as u64,
            feasible,
            needs_us,
            curve: curve.to_vec(),
            agents: agents.clone(),
        };
        let planned = match plan(now, &report, params, &request) {
            Err(PlanError::InsufficientLead { .. }) if ask.at_best => {
                plan(now, &report, params, &PlanInputs { target: None, ..request })
            }
            planned => planned,
        };
        match planned {
            Ok(plan) => Ok(answer(plan.earliest, plan.target, plan.predicted_hit, true, plan.needs_us)),
            Err(PlanError::InsufficientLead { needs_ms, earliest, predicted_hit, .. }) => {
                let at = ask.target.unwrap_or(earliest);
                Ok(answer(earliest, at, predicted_hit, false, needs_ms.saturating_mul(1_000)))
            }
            Err(error @ PlanError::NoAgents) => Err(error.into()),
        }
    }

    /// Checks that the event's target time leaves enough lead time for nearly all selected agents.
    pub(super) fn check_lead_time(&self, context: &Context, event: &Event, now: &Now) -> Result<(), EventError> {
        let request = PlanInputs {
            target: Some(event.target),
            classes: class_set(context.topology.selected(event).map(|agent| agent.class)),
            confidence_ppm: ADMITTED_PPM,
            strategy: event.strategy,
            weight_milli: event.weight_milli,
            slack_us: 0,
        };
        self.planner(context.topology.sector_of(event)).plan(now.mesh, &request)?;
        Ok(())
    }

    fn planner(&self, sector: Option<SectorId>) -> &ParentMachine {
        sector.and_then(|sector| self.planners.get(&sector)).unwrap_or(&self.mesh)
    }
}

/// Collects the classes of the selected agents. Planning for only these classes avoids waiting for a slow class that is
/// not involved.
fn class_set(classes: impl Iterator<Item = AgentClass>) -> ClassSet {
    ClassSet::of(&Vec::from_iter(classes.collect::<BTreeSet<_>>()))
}

/// Returns the agent ids to list in the event, either as requested or as a random sample. The list is empty if the
/// event targets all matching agents.
fn agents_to_name(context: &Context, ask: &PlanParams) -> Result<Vec<AgentId>, EventError> {
    let selection = &ask.selection;
    context.topology.check_named(&selection.agents)?;
    let matching = || context.topology.matching(selection).map(|agent| agent.id);
    let named = match ask.sample {
        Some((count, seed)) => sample(present(context, selection), count as usize, seed),
        None if selection.agents.is_empty() => return Ok(Vec::new()),
        None => matching().collect(),
    };
    let value = named.len() as u64;
    let limit = MAX_NAMED_AGENTS as u64;
    match named.len() {
        0 => Err(EventError::EmptySet),
        _ if value > limit => Err(InvalidEvent::Limit { field: "number of named agents", value, limit }.into()),
        _ => Ok(named),
    }
}

/// Returns the selected agents that are reachable. An agent is excluded if its host is known to be offline or a circuit
/// breaker isolates its cluster.
fn present<'a>(context: &'a Context, selection: &'a Selection) -> impl Iterator<Item = AgentId> + 'a {
    let now = context.clock.now().mesh;
    let mut gone: BTreeMap<(SectorId, NodeId), bool> = BTreeMap::new();
    let health = context.view.health();
    let matching = context.topology.matching(selection).filter(move |agent| health.isolation(agent.cluster).is_none());
    matching.filter_map(move |agent| {
        let place = (agent.cluster.sector, agent.node);
        let is_gone = gone.entry(place).or_insert_with(|| context.view.is_gone(place.0, place.1, now));
        (!*is_gone).then_some(agent.id)
    })
}
