//! `mesh30k event cascade --mode`: runs a cascade in steps, each with its own readiness threshold.

use anyhow::{Result, anyhow};
use clap::ValueEnum;
use mesh30k_api::events::Until;
use mesh30k_arrival_core::event::CascadeForm;
use mesh30k_client::events::{self, EventRequest, Started};
use mesh30k_client::operations::{self, StepRow};

use super::report::write_action;
use super::start::Waiter;
use crate::output::percent;
use crate::render::{Output, emit_line};
use crate::session::Session;

/// The order in which a cascade reaches agents.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Mode {
    /// Send to all cluster leads at once.
    Parallel,
    /// Check that enough agents are reachable through their sectors and clusters, and only then
    /// make them act.
    Wave,
    /// Send to agent classes D, C, B, A and E in turn; continue even if a class misses its
    /// threshold.
    PriorityFirst,
}

impl From<Mode> for CascadeForm {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Parallel => Self::Parallel,
            Mode::Wave => Self::Wave,
            Mode::PriorityFirst => Self::PriorityFirst,
        }
    }
}

pub(super) fn run(
    session: &Session,
    key: &str,
    mode: Mode,
    order: &EventRequest,
) -> Result<Output> {
    let on_step = |step: &StepRow| emit_line(sentence(step));
    let wallet = session.event_wallet(key, order.session.is_some())?;
    let waiter = Waiter::new(wallet.client())?;
    let wait = |started: Started| waiter.wait(started, Until::Complete);
    let result =
        match operations::cascade::<anyhow::Error>(&wallet, mode.into(), order, &wait, &on_step) {
            Ok(result) => result,
            Err(error) => return waiter.cancel_if_interrupted(error),
        };

    let mut out = Output::new(&result);
    let missed = result.steps.iter().filter(|step| !step.reached).count();
    let missed_note = if missed == 0 {
        String::new()
    } else {
        format!(", {missed} below the threshold")
    };
    out.line(format!(
        "{}: {} steps{missed_note}",
        result.state,
        result.steps.len()
    ));

    let client = session.client()?;
    for id in result
        .steps
        .iter()
        .filter(|step| step.reach == "agents")
        .flat_map(|step| step.events.iter().copied())
    {
        out.line("");
        write_action(
            &mut out,
            &events::show(&client, id)?,
            events::agents(&client, id)?.as_deref(),
        );
    }

    if !result.reached {
        out.fail(anyhow!(
            "the cascade did not reach the threshold of every step"
        ));
    }
    Ok(out)
}

/// Formats a step as one line.
fn sentence(step: &StepRow) -> String {
    let classes: Vec<String> = step.classes.iter().map(ToString::to_string).collect();
    let mark = if step.reached { "reached" } else { "MISSED" };
    let reach = &step.reach;
    let counted = if reach == "agents" {
        "acted"
    } else {
        "reachable"
    };
    let classes = classes.join(",");

    if step.events.is_empty() {
        return format!("{reach:<8} {classes:<10} the mesh has no agents of these classes");
    }
    format!(
        "{reach:<8} {classes:<10} {:>6} of {:>6} {counted}, {} ({} required): {mark}",
        step.ready,
        step.enrolled,
        percent(step.ready_ppm),
        percent(step.threshold_ppm)
    )
}
