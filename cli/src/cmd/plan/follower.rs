//! Follows a run until it ends: live progress, its questions, its result and its bill.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::{env, thread};

use anyhow::{Context as _, Result};
use mesh30k_api::routes::{self, Endpoint, Raw};
use mesh30k_api::runs::StepParams;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{Hash, SpanMs};
use mesh30k_plans_core::api::{FileWrite, PlanDetail, RunDetail, RunRow, RunState};
use mesh30k_terminal::{Tone, columns, count, erase_line, prompt};
use signal_hook::consts::SIGINT;
use signal_hook::iterator::Signals;

use super::changes::{held_writes, preview};
use super::page::{Page, copy_bytes};
use super::questions::{self, Prompter};
use super::select::next_change;
use crate::cmd::task::reconnect::retrying;
use crate::exit::{ExitCode, ProgramExit};
use crate::output::note;
use crate::render::Output;
use crate::units::{carbon, price};

/// The state of the terminal while a run is followed.
pub(super) struct Follower {
    client: ApiClient,
    id: Hash,
    prompter: Prompter,
    /// The ids of the open questions that have been printed.
    shown: BTreeSet<String>,
    reason: Option<String>,
    is_drawn: bool,
}

impl Follower {
    pub(super) fn new(client: ApiClient, run: &RunRow) -> Self {
        let prompter = Prompter::new();
        let shown = BTreeSet::new();
        Self {
            client,
            id: run.id,
            prompter,
            shown,
            reason: None,
            is_drawn: false,
        }
    }

    /// Returns once the run is done. Fails if it has failed, is paused or was cancelled.
    pub(super) fn follow(mut self) -> Result<Output> {
        let short = self.id.short();
        let mut detail: RunDetail = retrying(|| self.client.call(routes::RUN.at(&self.id)))?;
        if is_active(&detail.run) {
            explain_interrupt(short.clone())?;
            note(format_args!(
                "run {short}: Ctrl-C only stops watching; `mesh30k plan cancel {short}` stops the \
                 run"
            ));
        }
        while is_active(&detail.run) {
            self.update(&detail)?;
            detail = next_change(&self.client, &detail.run)?;
        }
        self.clear();
        self.finish(&detail)
    }

    /// Shows the run's state: asks or prints its open questions, and redraws the progress line.
    fn update(&mut self, detail: &RunDetail) -> Result<()> {
        self.clear();
        if detail.questions.is_empty() && self.reason != detail.run.reason {
            self.reason.clone_from(&detail.run.reason);
            explanation(&detail.run).note();
        }

        self.shown
            .retain(|id| detail.questions.iter().any(|question| question.id == *id));
        for question in &detail.questions {
            if self.prompter.is_available() {
                return self.prompter.ask(&self.client, &self.id, question);
            }
            if self.shown.insert(question.id.clone()) {
                questions::page(question).note();
                note(questions::advice(&detail.run, question));
            }
        }

        if io::stderr().is_terminal() {
            let line = Tone::Plain.of(progress(detail)).fold(columns().max(20) - 1);
            prompt(&line.first().map(ToString::to_string).unwrap_or_default());
            self.is_drawn = true;
        }
        Ok(())
    }

    fn clear(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            erase_line();
        }
    }

    fn finish(&self, detail: &RunDetail) -> Result<Output> {
        let run = &detail.run;
        let short = self.id.short();
        let plan = self.client.call(routes::PLAN.at(&run.plan)).ok();
        let has_result = run.state == RunState::Done
            && run.reason.is_none()
            && plan.as_ref().is_none_or(|plan| has_result(plan, detail));

        let held = held_writes(&self.client, run)?;
        let mut out = self.report(detail, held.as_deref(), has_result)?;
        if has_result {
            write_result(&mut out, &self.client, output_of(run, None));
        }

        let mut page = Page::new();
        let folder = plan.map(|it| it.plan.folder).unwrap_or_default();
        for path in &detail.written {
            page.entry("wrote ", &located(&folder, path));
        }
        if let Some(writes) = &held {
            preview(&mut page, run, writes, false);
        }
        for text in page.lines() {
            out.hint(text);
        }

        out.hint(bill(run));
        for text in explanation(run).lines() {
            out.hint(text);
        }
        if run.state == RunState::Done && held.is_some_and(|writes| !writes.is_empty()) {
            out.hint(format_args!(
                "Nothing has been written. Next: mesh30k plan apply {short}"
            ));
        }

        let code = match run.state {
            RunState::Failed => {
                out.note("If the plan is wrong, edit it and run it again.");
                out.note(format_args!(
                    "To try the failed steps again: mesh30k plan resume {short}"
                ));
                if !detail.written.is_empty() {
                    out.note(format_args!(
                        "To restore the files: mesh30k plan undo {short}"
                    ));
                }
                run.failure.as_ref().map_or(ExitCode::Failed, |failure| {
                    ExitCode::of_failure(failure.code)
                })
            }
            RunState::Paused => {
                out.note(format_args!("To continue: mesh30k plan resume {short}"));
                ExitCode::Paused
            }
            RunState::Cancelled => ExitCode::Failed,
            RunState::Done | RunState::Running | RunState::Waiting => return Ok(out),
        };
        out.fail(ProgramExit(code as u8));
        Ok(out)
    }

    /// Returns an output whose JSON is the run with its result, and the writes that it holds back.
    fn report(
        &self,
        detail: &RunDetail,
        held: Option<&[FileWrite]>,
        has_result: bool,
    ) -> Result<Output> {
        let mut report = serde_json::to_value(detail)?;
        if let Some(writes) = held {
            report["changes"] = serde_json::to_value(writes)?;
        }
        let client = self.client.clone();
        let output = routes::RUN_OUTPUT.at(&self.id);
        Ok(Output::lazy(move || {
            // A binary or very large result becomes null here. `plan result` can print it.
            let result = if has_result {
                client.call_text(output).ok()
            } else {
                None
            };
            report["result"] = result.into();
            Ok(report)
        }))
    }
}

/// Returns the path of a file in a plan's folder, relative to the current directory if it is below
/// it.
pub(super) fn located(folder: &Path, file: &str) -> String {
    let path = folder.join(file);
    let current = env::current_dir().unwrap_or_default();
    path.strip_prefix(current)
        .unwrap_or(&path)
        .display()
        .to_string()
}

/// Returns false if the last step was skipped or only wrote a file.
fn has_result(plan: &PlanDetail, detail: &RunDetail) -> bool {
    plan.steps
        .iter()
        .rfind(|step| step.parent.is_none())
        .is_some_and(|last| {
            let is_skipped = detail
                .steps
                .get(&last.path)
                .is_some_and(|it| it.done == 0 && it.skipped > 0);
            last.action.as_deref() != Some("file.write") && !is_skipped
        })
}

const fn is_active(run: &RunRow) -> bool {
    matches!(run.state, RunState::Running | RunState::Waiting)
}

/// Returns why a run has failed, is paused or is waiting.
pub(super) fn explanation(run: &RunRow) -> Page {
    let mut page = Page::new();
    if let Some(reason) = &run.reason {
        page.entry("  ", reason);
    }
    page
}

/// Returns one line with the state of a run, and its cost unless it is free.
pub(super) fn bill(run: &RunRow) -> String {
    let time = run
        .ended
        .map(|ended| format!(" after {}", SpanMs(ended.0.saturating_sub(run.started.0))));
    let reused = if run.calls_reused > 0 {
        format!(" ({} reused)", run.calls_reused)
    } else {
        String::new()
    };
    let state = if run.state == RunState::Failed {
        "has failed".to_owned()
    } else {
        format!("is {}", run.state)
    };

    let calls = count(run.calls_done as usize, "call");
    let bill = if run.cost_uftns.is_zero() {
        String::new()
    } else {
        let carbon = carbon(run.carbon_ug);
        format!(", {}, an estimated {carbon} CO2e", price(run.cost_uftns))
    };
    let time = time.unwrap_or_default();
    let noun = if run.is_trial { "trial" } else { "run" };
    format!(
        "{noun} {} {state}{time}: {calls}{reused}{bill}",
        run.id.short()
    )
}

fn progress(detail: &RunDetail) -> String {
    let open = detail
        .steps
        .iter()
        .map(|(path, it)| (path, it.done.saturating_add(it.skipped), it.total));
    let open = open.filter(|(_, finished, total)| finished < total).take(8);
    let open: Vec<_> = open
        .map(|(path, finished, total)| format!("{path} {finished}/{total}"))
        .collect();
    let run = &detail.run;
    format!(
        "{} done, {}; {}: {}",
        count(run.calls_done as usize, "call"),
        price(run.cost_uftns),
        run.state,
        open.join(", ")
    )
}

/// Returns the request for a step's result.
pub(super) fn output_of(run: &RunRow, step: Option<&str>) -> Endpoint<(), (), (), Raw> {
    let step = step.map(str::to_owned);
    routes::RUN_OUTPUT.at(&run.id).query(&StepParams { step })
}

/// Streams a step's result to stdout.
pub(super) fn write_result(
    out: &mut Output,
    client: &ApiClient,
    output: Endpoint<(), (), (), Raw>,
) {
    let client = client.clone();
    out.lazy_text(
        move |out| match retrying(|| client.call_stream(output.clone()))? {
            Some(body) => copy_bytes(out, body),
            None => Ok(()),
        },
    );
}

/// Makes Ctrl-C say that the run continues.
fn explain_interrupt(run: String) -> Result<()> {
    let mut signals = Signals::new([SIGINT]).context("cannot install the signal handler")?;
    thread::spawn(move || {
        signals.forever().next();
        note("");
        note(format_args!(
            "The run continues. Use `mesh30k plan wait {run}` or `mesh30k plan cancel {run}`."
        ));
        std::process::exit(ExitCode::Interrupted as i32);
    });
    Ok(())
}
