//! Multi-step cascades: level by level (wave), all at once (parallel) or class by class (priority
//! first).

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_api::events::{EventReport, Recipient, SelectedAgent};
use mesh30k_arrival_core::event::{
    CLASSES, Cascade, CascadeForm, CascadeNext, CascadeStep, ClassSet, DEFAULT_CONFIDENCE_PPM,
    EventId, EventKind, MAX_NAMED_AGENTS, QuestionKind, Reach, StepResult, class_index,
};
use mesh30k_ledger::types::{AgentClass, AgentId};
use serde::Serialize;

use super::is_no_match;
use crate::events::{self, EventRequest, EventsError, Started};
use crate::wallet::Wallet;

/// Confirmation timeout for cluster leads and coordinators, which normally confirm immediately. It
/// covers two hops of 300 ms with a retransmission.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// Result of one cascade step.
#[derive(Clone, Debug, Serialize)]
pub struct StepRow {
    /// The lowest tree level that received the step's event: `sectors`, `clusters` or `agents`.
    pub reach: String,
    pub classes: Vec<AgentClass>,
    /// Number of agents enrolled at dispatch.
    pub enrolled: u64,
    /// Number of agents that acted without failing. A `sectors` or `clusters` step contacts no
    /// agent, and counts those that their coordinator or cluster lead takes for reachable.
    pub ready: u64,
    /// `ready` as a share of `enrolled`, in parts per million. 100 % if no agent was enrolled.
    pub ready_ppm: u32,
    /// Required share, in parts per million.
    pub threshold_ppm: u32,
    /// True if the threshold was reached.
    pub reached: bool,
    /// The step's events: none if the mesh has no agents of its classes, and several if one event
    /// cannot list them all.
    pub events: Vec<EventId>,
}

/// Result of a multi-step cascade.
#[derive(Clone, Debug, Serialize)]
pub struct CascadeResult {
    /// `wave`, `parallel` or `priority_first`.
    pub form: CascadeForm,
    /// `done` or `stopped`. A cascade stops if a step is cancelled, or if a level of a `wave`
    /// misses its threshold.
    pub state: String,
    /// True if every step reached its threshold.
    pub reached: bool,
    /// The steps, in order.
    pub steps: Vec<StepRow>,
    /// The report of the last event.
    pub report: Option<EventReport>,
}

/// Runs `order` as a multi-step cascade and calls `on_step` after each step. `wait` returns a
/// step's report.
///
/// # Errors
/// Fails if a request or `wait` fails, or the node refuses an event.
pub fn cascade<E: From<EventsError>>(
    wallet: &Wallet,
    form: CascadeForm,
    order: &EventRequest,
    wait: &dyn Fn(Started) -> Result<EventReport, E>,
    on_step: &dyn Fn(&StepRow),
) -> Result<CascadeResult, E> {
    let classes = match order.classes.as_slice() {
        [] if order.to.is_empty() => ClassSet::MACHINES,
        [] => ClassSet::ALL,
        classes => ClassSet::of(classes),
    };

    // A step may be empty, but a cascade that selects nobody is refused.
    let plan = events::plan_with_agents(wallet.client(), order)?;
    let order = &EventRequest {
        capabilities: plan.capabilities.names().map(str::to_owned).collect(),
        ..order.clone()
    };

    let mut machine = Cascade::new(form, classes);
    let mut result = CascadeResult {
        form,
        state: String::new(),
        reached: false,
        steps: Vec::new(),
        report: None,
    };

    // A program's class is based on measurements and may change between steps. Assign each program
    // to a step by the class that it had at the start.
    let has_fixed_batches =
        form == CascadeForm::PriorityFirst && (plan.programs > 0 || order.sample.is_some());
    loop {
        let step = match machine.current() {
            CascadeNext::Next(step) => step,
            CascadeNext::Stopped => break "stopped".clone_into(&mut result.state),
            CascadeNext::Done => break "done".clone_into(&mut result.state),
        };

        let reports = if has_fixed_batches {
            let starts = batches(&plan.selected, step.classes)
                .into_iter()
                .map(|ids| start_listed(wallet, order, &ids));
            run_sequentially(starts, wait)?
        } else {
            run_sequentially([start(wallet, order, &step).map(Some)], wait)?
        };

        let enrolled = reports.iter().map(|report| report.selected).sum();
        let ready = reports
            .iter()
            .map(|report| count_ready(&step, report))
            .sum();
        machine.on_result(enrolled, ready);
        if let Some(finished) = machine.results().last() {
            let row = row(
                finished,
                reports.iter().map(|report| report.event).collect(),
            );
            on_step(&row);
            result.steps.push(row);
        }

        result.report = reports.into_iter().next_back().or(result.report);
        if result.report.as_ref().is_some_and(is_cancelled) {
            "stopped".clone_into(&mut result.state);
            return Ok(result);
        }
    }

    result.reached = !result.steps.is_empty() && result.steps.iter().all(|step| step.reached);
    Ok(result)
}

/// Waits for each event before it takes the next from `starts`. Skips empty events, and stops at a
/// cancelled one.
fn run_sequentially<E: From<EventsError>>(
    starts: impl IntoIterator<Item = Result<Option<Started>, EventsError>>,
    wait: &dyn Fn(Started) -> Result<EventReport, E>,
) -> Result<Vec<EventReport>, E> {
    let mut reports: Vec<EventReport> = Vec::new();
    for started in starts {
        let started = match started {
            Err(error) if is_no_match(&error) => None,
            started => started?,
        };
        reports.extend(started.map(wait).transpose()?);
        if reports.last().is_some_and(is_cancelled) {
            break;
        }
    }
    Ok(reports)
}

fn is_cancelled(report: &EventReport) -> bool {
    report.state == "cancelled"
}

/// Splits the agents of `classes` into lists that each fit into one event.
fn batches(selected: &[SelectedAgent], classes: ClassSet) -> Vec<BTreeSet<AgentId>> {
    let agents: Vec<AgentId> = selected
        .iter()
        .filter(|it| classes.contains(it.class))
        .map(|it| it.agent)
        .collect();
    agents
        .chunks(MAX_NAMED_AGENTS)
        .map(|batch| batch.iter().copied().collect())
        .collect()
}

/// Starts an event for the agents of `batch` that still match `order`, in whichever class they are
/// now.
fn start_listed(
    wallet: &Wallet,
    order: &EventRequest,
    batch: &BTreeSet<AgentId>,
) -> Result<Option<Started>, EventsError> {
    // The node refuses an event that names a detached agent.
    let any_class = EventRequest {
        classes: classes_of(ClassSet::MACHINES),
        sample: None,
        ..order.clone()
    };
    let current = events::plan_with_agents(wallet.client(), &any_class)?.selected;
    listed_request(order, batch, &current)
        .map(|listed| events::start(wallet, &listed))
        .transpose()
}

/// Addresses `order` to the agents that are in both `batch` and `current`, if there are any.
fn listed_request(
    order: &EventRequest,
    batch: &BTreeSet<AgentId>,
    current: &[SelectedAgent],
) -> Option<EventRequest> {
    let remaining = current
        .iter()
        .map(|it| it.agent)
        .filter(|agent| batch.contains(agent));
    let to: Vec<Recipient> = remaining.map(Recipient::Id).collect();
    if to.is_empty() {
        return None;
    }
    // By default, T would wait for the slowest of the listed agents.
    let usual_ppm = order.to.is_empty().then_some(DEFAULT_CONFIDENCE_PPM);
    let confidence_ppm = order.confidence_ppm.or(usual_ppm);
    Some(EventRequest {
        to,
        confidence_ppm,
        classes: Vec::new(),
        sample: None,
        ..order.clone()
    })
}

/// Starts the step's event for the agents that are in its classes now.
fn start(
    wallet: &Wallet,
    order: &EventRequest,
    step: &CascadeStep,
) -> Result<Started, EventsError> {
    let mut order = EventRequest {
        classes: classes_of(step.classes),
        reach: step.reach,
        ..order.clone()
    };
    if step.reach != Reach::Agents {
        // These steps only check the tree. As questions, they cannot call a program.
        order.kind = EventKind::Ask;
        order.payload = QuestionKind::State.name().into();
        order.timeout = Some(CONFIRM_WITHIN);
    }
    events::start(wallet, &order)
}

const fn count_ready(step: &CascadeStep, report: &EventReport) -> u64 {
    match step.reach {
        Reach::Agents => report.acted.saturating_sub(report.failed),
        Reach::Clusters | Reach::Sectors => report.armed_by_target,
    }
}

fn classes_of(set: ClassSet) -> Vec<AgentClass> {
    let mut classes: Vec<AgentClass> = CLASSES
        .into_iter()
        .filter(|class| set.contains(*class))
        .collect();
    classes.sort_by_key(|class| class_index(*class));
    classes
}

fn row(finished: &StepResult, events: Vec<EventId>) -> StepRow {
    let reach = match finished.step.reach {
        Reach::Agents => "agents",
        Reach::Clusters => "clusters",
        Reach::Sectors => "sectors",
    };
    StepRow {
        reach: reach.to_owned(),
        classes: classes_of(finished.step.classes),
        enrolled: finished.enrolled,
        ready: finished.ready,
        ready_ppm: finished.ready_ppm,
        threshold_ppm: finished.step.threshold_ppm,
        reached: finished.reached,
        events,
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_arrival_core::event::Strategy;

    use super::*;

    fn in_class(class: AgentClass, ids: std::ops::Range<u64>) -> Vec<SelectedAgent> {
        ids.map(|id| SelectedAgent {
            agent: AgentId(id),
            class,
        })
        .collect()
    }

    #[test]
    fn agents_that_change_class_are_called_once_in_their_first_class() {
        let order = EventRequest {
            sample: Some(10_000),
            ..EventRequest::cascade(Strategy::Hold)
        };
        let at_start = [
            in_class(AgentClass::D, 0..5_000),
            in_class(AgentClass::A, 5_000..10_000),
        ]
        .concat();
        // The classes have swapped, agent 0 has detached, and agent 10,000 is new.
        let current = [
            in_class(AgentClass::A, 1..5_000),
            in_class(AgentClass::D, 5_000..10_001),
        ]
        .concat();
        let mut called = Vec::new();
        for class in [AgentClass::D, AgentClass::C, AgentClass::A] {
            for batch in batches(&at_start, ClassSet::of(&[class])) {
                let request = listed_request(&order, &batch, &current).unwrap();
                assert!(
                    request.to.len() <= MAX_NAMED_AGENTS
                        && request.classes.is_empty()
                        && request.sample.is_none()
                );
                assert!(
                    listed_request(&order, &batch, &[]).is_none(),
                    "an empty list would call everyone"
                );
                called.extend(request.to);
            }
        }
        assert_eq!(
            called,
            Vec::from_iter((1..10_000).map(AgentId).map(Recipient::Id))
        );
    }
}
