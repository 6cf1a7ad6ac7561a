//! Multi-step cascades: level by level (wave), all at once (parallel) or class by class (priority first).

use std::time::Duration;

use mesh30k_api::events::EventReport;
use mesh30k_arrival_core::event::{
    CLASSES, Cascade, CascadeForm, CascadeNext, CascadeStep, ClassSet, EventId, Reach, StepResult, class_index,
};
use mesh30k_ledger::types::AgentClass;
use serde::Serialize;

use super::{OperationError, is_no_match};
use crate::events::{self, EventRequest};
use crate::wallet::Wallet;

/// Timeout for a step's summary, measured from T.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(15);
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
    /// Number of enrolled agents that were ready. In a `sectors` or `clusters` step, an agent counts as ready once its
    /// coordinator or cluster lead confirms the event.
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
    /// `done` or `stopped`. A `wave` cascade stops early if a level misses its threshold.
    pub state: String,
    /// True if every step reached its threshold.
    pub reached: bool,
    /// The steps, in order.
    pub steps: Vec<StepRow>,
    /// The report of the last event.
    pub report: Option<EventReport>,
}

/// Runs `order` as a multi-step cascade and calls `on_step` after each step.
///
/// # Errors
/// Fails if a request fails or the node refuses an event.
pub fn cascade(
    wallet: &Wallet,
    form: CascadeForm,
    order: &EventRequest,
    on_step: &dyn Fn(&StepRow),
) -> Result<CascadeResult, OperationError> {
    let classes = match order.classes.as_slice() {
        [] if order.agents.is_empty() => ClassSet::MACHINES,
        [] => ClassSet::ALL,
        classes => ClassSet::of(classes),
    };
    let mut machine = Cascade::new(form, classes);
    let mut result = CascadeResult { form, state: String::new(), reached: false, steps: Vec::new(), report: None };
    loop {
        let step = match machine.current() {
            CascadeNext::Next(step) => step,
            CascadeNext::Stopped => break "stopped".clone_into(&mut result.state),
            CascadeNext::Done => break "done".clone_into(&mut result.state),
        };
        let report = run(wallet, order, &step)?;
        let (enrolled, ready) = report.as_ref().map_or((0, 0), |report| counts(&step, report));
        machine.on_result(enrolled, ready);
        if let Some(over) = machine.results().last() {
            let row = row(over, report.as_ref().map(|report| report.event));
            on_step(&row);
            result.steps.push(row);
        }
        result.report = report.or(result.report);
    }
    result.reached = !result.steps.is_empty() && result.steps.iter().all(|step| step.reached);
    Ok(result)
}

/// Runs the step's event and returns its report, or `None` if no agent matches.
fn run(wallet: &Wallet, order: &EventRequest, step: &CascadeStep) -> Result<Option<EventReport>, OperationError> {
    let mut order = EventRequest { classes: classes_of(step.classes), reach: step.reach, ..order.clone() };
    if step.reach != Reach::Agents {
        order.summary_after = CONFIRM_WITHIN;
    }
    match events::run(wallet, &order, SUMMARY_TIMEOUT) {
        Ok((_, report)) => Ok(Some(report)),
        Err(error) if is_no_match(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

const fn counts(step: &CascadeStep, report: &EventReport) -> (u64, u64) {
    let ready = match step.reach {
        Reach::Agents => report.ready,
        Reach::Clusters | Reach::Sectors => report.armed_by_target,
    };
    (report.enrolled, ready)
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
