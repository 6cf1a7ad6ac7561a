//! Event planning: computes the earliest feasible target time from the coordinators' lead-time
//! reports.

use std::collections::BTreeSet;

use mesh30k_api::events::{CurvePoint, PlanAnswer, PlanRequest, Purpose, SelectedAgent};
use mesh30k_arrival_core::event::{
    ALL_AGENTS_PPM, ArrivalParams, ClassSet, DEFAULT_CONFIDENCE_PPM, Delivery, Event, HIT_GRID_MS,
    LeadTimeReport, MAX_DIRECT_HOSTS, MINIMUM_LEAD_US, ParentMachine, PlanInputs, Preparation,
    Strategy, plan,
};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{AgentClass, Capabilities, SectorId};
use mesh30k_types::time::TimeUs;
use tracing::debug;

use super::super::context::Context;
use super::super::refusal::{EventError, ppm};
use super::super::view::Now;
use super::selection::{names, select};
use super::{Orchestrator, PlanParams};

/// Allowance for the time between planning and starting an event: reading the plan, signing and
/// submitting.
const PLAN_SLACK_US: i64 = 2_000;
/// Admission threshold: an event's lead time must be sufficient for this fraction of the agents. An
/// event below the threshold was submitted late or without a plan.
const ADMITTED_PPM: u32 = 950_000;

impl Orchestrator {
    /// Plans an event without starting it.
    pub(super) fn plan(
        &self,
        context: &Context,
        params: &PlanParams,
    ) -> Result<PlanAnswer, EventError> {
        let request = &params.request;
        let selection = select(context, params)?;
        let selected: Vec<&AgentRecord> = context.topology.matching(&selection).collect();

        // Cluster leads time the work of emulated agents, but only the way to a program. Each
        // group therefore has its own estimate of the lead time.
        let is_action = request.purpose == Purpose::Action;
        let (programs, probed): (Vec<&AgentRecord>, Vec<&AgentRecord>) = selected
            .iter()
            .copied()
            .partition(|agent| is_action && is_attached(agent));

        let total = u32::try_from(selected.len()).unwrap_or(u32::MAX);
        let minimum = match request.minimum {
            Some(minimum) if is_action => minimum.of(total),
            _ => 0,
        };
        if minimum > total {
            return Err(EventError::MinimumTooHigh {
                minimum,
                selected: total,
            });
        }

        let now = context.clock.now().mesh;
        let sector = context
            .topology
            .sector_of_selection(&selection, &selection.agents);
        let report = self.planner(sector).lead_time_report(now);
        let inputs = inputs(request, &probed);
        let rules = context.rules.planning_params(sector);
        let probed_us = if probed.is_empty() {
            0
        } else {
            plan(now, &report, &rules, &inputs)?.needs_us
        };

        let delivery = Delivery {
            tree_us: tree_delay_us(now, &report, &programs),
            paths: self.mesh.host_paths(),
        };
        let preparation = preparation(now, params, &programs, delivery);
        let counting_us = if minimum > 0 { MINIMUM_LEAD_US } else { 0 };
        let needs_us = probed_us
            .max(preparation.least_us)
            .saturating_add(counting_us);
        let best_us = probed_us
            .max(preparation.ample_us)
            .saturating_add(counting_us);
        let earliest = now.plus_us(needs_us);

        // Keep a requested time even if it is too soon, so that the answer can say how many agents
        // would be ready. With `at_best`, move it instead.
        let requested = request
            .at_us
            .map(TimeUs)
            .or(request.in_us.map(|us| now.plus_us(us)));
        let target = requested
            .filter(|target| *target >= earliest || !request.at_best)
            .unwrap_or(now.plus_us(best_us));

        // The event has no id yet. The field `at` links this line to "event started".
        debug!(
            at = %target,
            lead_us = target.since_us(now),
            requested_lead_us = requested.map(|at| at.since_us(now)),
            least_lead_us = needs_us,
            probed_agents_need_us = probed_us,
            programs_need_us = preparation.ample_us,
            tree_delay_us = delivery.tree_us,
            slowest_host = preparation.slowest_host.map(|host| host.0),
            minimum_check_us = counting_us,
            agents = total,
            feasible = target >= earliest,
            "chose T"
        );

        let hit_ppm = |lead_us| ppm(inputs.predicted_hit(&report, lead_us));
        let point = |lead_ms: u32| CurvePoint {
            lead_ms,
            hit_ppm: hit_ppm(i64::from(lead_ms) * 1_000),
        };
        let listed: &[&AgentRecord] = if request.list_selected {
            &selected
        } else {
            &[]
        };

        Ok(PlanAnswer {
            now_us: now.0,
            earliest_us: earliest.0,
            at_us: target.0,
            predicted_hit_ppm: hit_ppm(target.since_us(now)),
            enrolled: total.into(),
            programs: programs.len() as u64,
            feasible: target >= earliest,
            needs_us,
            curve: if probed.is_empty() {
                Vec::new()
            } else {
                HIT_GRID_MS.map(point).to_vec()
            },
            selected: listed
                .iter()
                .map(|agent| SelectedAgent {
                    agent: agent.id,
                    class: agent.class,
                })
                .collect(),
            agents: selection.agents.clone(),
            names: names(params, &selected),
            classes: selection.classes,
            capabilities: Capabilities(selection.capabilities),
            prepare_ms: preparation.notice_ms,
            orchestrator: has_direct_line(context, &programs, minimum).then_some(context.me),
            minimum,
        })
    }

    /// Checks that the event's target time leaves enough lead time for nearly all agents that
    /// cluster leads measure.
    pub(super) fn check_lead_time(
        &self,
        context: &Context,
        event: &Event,
        now: &Now,
    ) -> Result<(), EventError> {
        let probed = context
            .topology
            .selected(event)
            .filter(|agent| !(event.is_action() && is_attached(agent)));
        let classes = class_set(probed.map(|agent| agent.class));
        if classes.0 == 0 {
            return Ok(());
        }
        let request = PlanInputs {
            target: Some(event.target),
            classes,
            confidence_ppm: ADMITTED_PPM,
            strategy: event.strategy,
            weight_milli: event.weight_milli,
            slack_us: 0,
        };
        self.planner(context.topology.sector_of(event))
            .plan(now.mesh, &request)?;
        Ok(())
    }

    fn planner(&self, sector: Option<SectorId>) -> &ParentMachine {
        sector
            .and_then(|sector| self.planners.get(&sector))
            .unwrap_or(&self.mesh)
    }
}

/// Returns whether this node should contact the hosts of `programs` directly.
fn has_direct_line(context: &Context, programs: &[&AgentRecord], minimum: u32) -> bool {
    let roster = context.topology.roster();
    let hosts: BTreeSet<_> = programs.iter().map(|agent| agent.node).collect();
    // With a minimum, programs act only on a direct go. Use direct delivery then only if it is sure
    // to connect, because two nodes behind NAT may fail to.
    let is_dependable = roster.is_connectable(context.me)
        || hosts
            .iter()
            .all(|host| *host == context.me || roster.is_connectable(*host));
    (1..=MAX_DIRECT_HOSTS).contains(&hosts.len()) && (minimum == 0 || is_dependable)
}

/// Collects the classes of the selected agents. Planning for only these classes avoids waiting for
/// a slow class that is not involved.
fn class_set(classes: impl Iterator<Item = AgentClass>) -> ClassSet {
    ClassSet::of(&Vec::from_iter(classes.collect::<BTreeSet<_>>()))
}

const fn is_attached(agent: &AgentRecord) -> bool {
    agent.capabilities.contains(Capabilities::ATTACHED)
}

fn inputs(request: &PlanRequest, agents: &[&AgentRecord]) -> PlanInputs {
    // For a short list of agents, a percentage is too coarse. A minimum may also need every agent.
    let needs_all = !request.to.is_empty() || request.minimum.is_some();
    let usual_ppm = if needs_all {
        ALL_AGENTS_PPM
    } else {
        DEFAULT_CONFIDENCE_PPM
    };

    PlanInputs {
        target: None,
        classes: class_set(agents.iter().map(|agent| agent.class)),
        confidence_ppm: request.confidence_ppm.unwrap_or(usual_ppm),
        strategy: if request.purpose == Purpose::QuestionAtOnce {
            Strategy::AtOnce
        } else {
            Strategy::Hold
        },
        weight_milli: 0,
        slack_us: PLAN_SLACK_US,
    }
}

/// Returns the time in which the tree reaches 99 % of the agents in the classes of `programs`, or
/// `None` if the report cannot cover them. A host answers the probes for its programs at once, so
/// their reported lead time is the delay of the path.
fn tree_delay_us(now: TimeUs, report: &LeadTimeReport, programs: &[&AgentRecord]) -> Option<i64> {
    let inputs = PlanInputs {
        target: None,
        classes: class_set(programs.iter().map(|agent| agent.class)),
        strategy: Strategy::AtOnce,
        confidence_ppm: DEFAULT_CONFIDENCE_PPM,
        weight_milli: 0,
        slack_us: 0,
    };
    let tree = plan(now, report, &ArrivalParams::default(), &inputs).ok()?;
    (tree.needs_us > 0 && tree.agents as usize >= programs.len()).then_some(tree.needs_us)
}

fn preparation(
    now: TimeUs,
    params: &PlanParams,
    programs: &[&AgentRecord],
    delivery: Delivery<'_>,
) -> Preparation {
    let directory = &params.directory;
    // A context switch does not call an agent that does not subscribe.
    let work = programs
        .iter()
        .map(|agent| match directory.agents.get(&agent.id) {
            Some(entry)
                if agent.capabilities.contains(Capabilities::ACTUATE) && entry.is_online =>
            {
                (agent.node, entry.work_us)
            }
            _ => (agent.node, 0),
        });
    Preparation::of(now, work, delivery, params.request.context_bytes)
}
