//! `mesh30k event cascade --mode`: runs a cascade in steps, each with its own readiness threshold.

use anyhow::Result;
use clap::ValueEnum;
use mesh30k_arrival_core::event::CascadeForm;
use mesh30k_client::events::EventRequest;
use mesh30k_client::operations::{self, StepRow};

use super::write_report;
use crate::output::percent;
use crate::render::{Output, emit_line};
use crate::session::Session;

/// The order in which a cascade reaches agents.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Mode {
    /// Send to all cluster leads at once.
    Parallel,
    /// Send to sectors, then clusters, then agents; stop at any level that has too few confirmations.
    Wave,
    /// Send to agent classes D, C, B, A and E in turn; continue even if a class misses its threshold.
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

pub(super) fn run(session: &Session, key: &str, mode: Mode, order: &EventRequest) -> Result<Output> {
    let on_step = |step: &StepRow| emit_line(sentence(step));
    let result =
        operations::cascade(&session.event_wallet(key, order.session.is_some())?, mode.into(), order, &on_step)?;
    let mut out = Output::new(&result);
    let missed = result.steps.iter().filter(|step| !step.reached).count();
    let noted = if missed == 0 { String::new() } else { format!(", {missed} below the threshold") };
    out.line(format!("{}: {} steps{noted}", result.state, result.steps.len()));
    if let Some(report) = &result.report {
        write_report(&mut out, report);
    }
    Ok(out)
}

/// Formats a step as one line.
fn sentence(step: &StepRow) -> String {
    let classes: Vec<String> = step.classes.iter().map(ToString::to_string).collect();
    let mark = if step.reached { "reached" } else { "MISSED" };
    let reach = &step.reach;
    let classes = classes.join(",");
    if step.event.is_none() {
        return format!("{reach:<8} {classes:<10} the mesh has no agents of these classes");
    }
    format!(
        "{reach:<8} {classes:<10} {:>6} of {:>6} ready, {} ({} required): {mark}",
        step.ready,
        step.enrolled,
        percent(step.ready_ppm),
        percent(step.threshold_ppm)
    )
}
