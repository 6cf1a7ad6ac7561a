//! Multi-step cascades: level by level (wave), all at once (parallel) or class by class (priority first).

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_api::events::{EventReport, Recipient};
use mesh30k_arrival_core::event::{
    CLASSES, Cascade, CascadeForm, CascadeNext, CascadeStep, ClassSet, EventId, EventKind, QuestionKind, Reach,
    StepResult, class_index,
};
use mesh30k_ledger::types::{AgentClass, AgentId};
use serde::Serialize;

use super::{OperationError, is_no_match};
use crate::events::{self, EventRequest, EventsError, Started};
use crate::wallet::Wallet;

/// Confirmation timeout for cluster leads and coordinators, which normally confirm immediately.
const CONFIRM_WITHIN: Duration = Duration::from_secs(1);

/// Result of one cascade step.
#[derive(Clone, Debug, Serialize)]
pub struct StepRow {
    /// The lowest tree level that received the step's event: `sectors`, `clusters` or `agents`.
    pub reach: String,
    pub classes: Vec<AgentClass>,
    /// Number of agents enrolled at dispatch.
    pub enrolled: u64,
    /// Number of agents that acted without failing. A `sectors` or `clusters` step contacts no agent, and counts those
    /// that their coordinator or cluster lead takes for reachable.
    pub ready: u64,
    /// `ready` as a share of `enrolled`, in parts per million. 100 % if no agent was enrolled.
    pub ready_ppm: u32,
    /// Required share, in parts per million.
    pub threshold_ppm: u32,
    /// True if the threshold was reached.
    pub reached: bool,
    /// The step's event. `None` if the mesh has no agents of the step's classes.
    pub event: Option<EventId>,
}

/// Result of a multi-step cascade.
#[derive(Clone, Debug, Serialize)]
pub struct CascadeResult {
    /// `wave`, `parallel` or `priority_first`.
    pub form: CascadeForm,
    /// `done` or `stopped`. A cascade stops if a step is cancelled, or if a level of a `wave` misses its threshold.
    pub state: String,
    /// True if every step reached its threshold.
    pub reached: bool,
    /// The steps, in order.
    pub steps: Vec<StepRow>,
    /// The report of the last event.
    pub report: Option<EventReport>,
}

/// Runs `order` as a multi-step cascade and calls `on_step` after each step. `wait` returns a step's report.
///
/// # Errors
/// Fails if a request or `wait` fails, or the node refuses an event.
pub fn cascade<E: From<OperationError>>(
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
    let plan = events::plan(wallet.client(), order).map_err(OperationError::Event)?;
    let order = &EventRequest { capabilities: plan.capabilities.names().map(str::to_owned).collect(), ..order.clone() };
    let mut machine = Cascade::new(form, classes);
    let mut result = CascadeResult { form, state: String::new(), reached: false, steps: Vec::new(), report: None };
    let mut called = Called::default();
    loop {
        let step = match machine.current() {
            CascadeNext::Next(step) => step,
            CascadeNext::Stopped => break "stopped".clone_into(&mut result.state),
            CascadeNext::Done => break "done".clone_into(&mut result.state),
        };
        let started = match start(wallet, order, &step, &called) {
            Err(error) if is_no_match(&error) => None,
            started => started.map_err(OperationError::Event)?,
        };
        if form == CascadeForm::PriorityFirst {
            called.record(&step, started.as_ref());
        }
        let report = started.map(wait).transpose()?;
        let (enrolled, ready) = report.as_ref().map_or((0, 0), |report| counts(&step, report));
        machine.on_result(enrolled, ready);
        if let Some(over) = machine.results().last() {
            let row = row(over, report.as_ref().map(|report| report.event));
            on_step(&row);
            result.steps.push(row);
        }
        let is_cancelled = report.as_ref().is_some_and(|report| report.state == "cancelled");
        result.report = report.or(result.report);
        if is_cancelled {
            "stopped".clone_into(&mut result.state);
            return Ok(result);
        }
    }
    result.reached = !result.steps.is_empty() && result.steps.iter().all(|step| step.reached);
    Ok(result)
}

/// The agents of earlier steps. A program's class is measured, so it may change between two steps.
#[derive(Default)]
struct Called {
    agents: BTreeSet<AgentId>,
    /// The classes whose steps called nobody but `agents`. Any other agent in them has missed its turn.
    classes: Vec<AgentClass>,
}

impl Called {
    fn record(&mut self, step: &CascadeStep, started: Option<&Started>) {
        let listed = started.map(|started| &started.plan.agents);
        if listed.is_none_or(|agents| !agents.is_empty()) {
            self.agents.extend(listed.into_iter().flatten().copied());
            self.classes.extend(classes_of(step.classes));
        }
    }
}

/// Starts the step's event, unless earlier steps have `called` all its agents.
fn start(
    wallet: &Wallet,
    order: &EventRequest,
    step: &CascadeStep,
    called: &Called,
) -> Result<Option<Started>, EventsError> {
    let mut order = EventRequest { classes: classes_of(step.classes), reach: step.reach, ..order.clone() };
    if step.reach != Reach::Agents {
        // These steps only check the tree. As questions, they cannot call a program.
        order.kind = EventKind::Ask;
        order.payload = QuestionKind::State.name().into();
        order.timeout = Some(CONFIRM_WITHIN);
        return events::start(wallet, &order).map(Some);
    }
    if called.classes.is_empty() {
        return events::start(wallet, &order).map(Some);
    }
    // The agents that an earlier sample left out have not missed their turn.
    let with_earlier = order.sample.is_none().then(|| [called.classes.as_slice(), order.classes.as_slice()].concat());
    for classes in with_earlier.into_iter().chain([order.classes.clone()]) {
        let mut candidate = EventRequest { classes, ..order.clone() };
        let listed = events::plan(wallet.client(), &candidate)?.agents;
        if listed.is_empty() {
            continue;
        }
        if !called.agents.is_empty() {
            candidate.classes.clear();
            candidate.to =
                listed.into_iter().filter(|agent| !called.agents.contains(agent)).map(Recipient::Id).collect();
            if candidate.to.is_empty() {
                return Ok(None);
            }
        }
        return events::start(wallet, &candidate).map(Some);
    }
    events::start(wallet, &order).map(Some)
}

const fn counts(step: &CascadeStep, report: &EventReport) -> (u64, u64) {
    let ready = match step.reach {
        Reach::Agents => report.acted.saturating_sub(report.failed),
        Reach::Clusters | Reach::Sectors => report.armed_by_target,
    };
    (report.selected, ready)
}

fn classes_of(set: ClassSet) -> Vec<AgentClass> {
    let mut classes: Vec<AgentClass> = CLASSES.into_iter().filter(|class| set.contains(*class)).collect();
    classes.sort_by_key(|class| class_index(*class));
    classes
}

fn row(over: &StepResult, event: Option<EventId>) -> StepRow {
    let reach = match over.step.reach {
        Reach::Agents => "agents",
        Reach::Clusters => "clusters",
        Reach::Sectors => "sectors",
    };
    StepRow {
        reach: reach.to_owned(),
        classes: classes_of(over.step.classes),
        enrolled: over.enrolled,
        ready: over.ready,
        ready_ppm: over.ready_ppm,
        threshold_ppm: over.step.threshold_ppm,
        reached: over.reached,
        event,
    }
}
