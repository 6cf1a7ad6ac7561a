//! `plan list` and `plan show`: what the node has stored.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_plans_core::api::{FileState, PlanRow, RunDetail, RunRow, RunState, StepModel};
use mesh30k_terminal::{or_dash, utc};
use serde_json::json;

use super::changes::{held_writes, preview};
use super::follower::{bill, located};
use super::page::Page;
use super::select::{Selection, abbreviated, is_scheduled};
use super::{questions, report};
use crate::render::Output;
use crate::session::Session;
use crate::units::price;

/// Number of finished runs that are listed without `--all`.
const FINISHED_RUNS_MAX: usize = 10;
/// Maximum length of a listed reason or problem, in characters.
const REMARK_CHARS_MAX: usize = 400;

pub(super) fn list(session: &Session, is_all: bool) -> Result<Output> {
    let Selection { plans, runs } = Selection::find(&session.home_node()?, None)?;
    let mut out = Output::new(&json!({"plans": plans, "runs": runs}));
    if plans.is_empty() && runs.is_empty() {
        out.hint("This node has no plans. Start with `mesh30k plan examples`.");
    }

    let mut page = Page::new();
    let mut seen = BTreeSet::new();
    // Without `--all`, list one version of each plan, and only if it has not run yet.
    let current: Vec<&PlanRow> = plans
        .iter()
        .filter(|plan| {
            is_all
                || (seen.insert((plan.folder.clone(), plan.name.clone()))
                    && runs.iter().all(|run| run.plan != plan.hash))
        })
        .collect();

    for (title, may_run) in [("Waiting for approval", false), ("Ready to run", true)] {
        let rows = current
            .iter()
            .filter(|plan| plan.may_run == may_run && !is_scheduled(plan));
        section(
            &mut page,
            title,
            &["plan", "name", "hazard", "budget", "author", "stored"],
            rows.map(|plan| plan_row(plan)).collect(),
        );
    }

    let scheduled = plans.iter().filter(|plan| is_scheduled(plan));
    section(
        &mut page,
        "Schedules",
        &["plan", "name", "schedule", "next run"],
        scheduled.clone().map(schedule_row).collect(),
    );
    for plan in scheduled {
        remark(&mut page, &abbreviated(&plan.hash), plan.problem.as_deref());
    }

    let mut finished = 0;
    let mut listed = Vec::new();
    for run in &runs {
        let is_finished = matches!(run.state, RunState::Done | RunState::Cancelled);
        finished += usize::from(is_finished);
        if is_all || !is_finished || finished <= FINISHED_RUNS_MAX {
            listed.push(run);
        }
    }
    let rows = listed.iter().copied().map(run_row).collect();
    section(
        &mut page,
        "Runs",
        &["run", "name", "state", "started", "calls", "cost"],
        rows,
    );
    for run in &listed {
        remark(&mut page, &run.id.short(), run.reason.as_deref());
    }

    out.lines(page.lines());
    Ok(out)
}

fn section(page: &mut Page, title: &str, headings: &[&str], rows: Vec<Vec<String>>) {
    if !rows.is_empty() {
        page.heading(title);
        page.table(headings, &[], rows);
    }
}

/// Adds the reason or the problem of one row below its table.
fn remark(page: &mut Page, id: &str, text: Option<&str>) {
    let Some(text) = text else { return };
    let cut = if text.chars().count() > REMARK_CHARS_MAX {
        "…"
    } else {
        ""
    };
    page.entry(
        &format!("  {id}: "),
        &format!("{text:.REMARK_CHARS_MAX$}{cut}"),
    );
}

fn plan_row(plan: &PlanRow) -> Vec<String> {
    let author = match &plan.proposed_by {
        Some(token) => format!("token {token}"),
        None => "you".to_owned(),
    };
    let hazard = plan.hazard.to_string();
    let budget = plan.budget_uftns.to_string();
    vec![
        abbreviated(&plan.hash),
        plan.name.clone(),
        hazard,
        budget,
        author,
        utc(plan.created),
    ]
}

fn schedule_row(plan: &PlanRow) -> Vec<String> {
    let schedule = or_dash(plan.schedule.as_ref());
    let next = or_dash(plan.next_run.map(utc));
    vec![abbreviated(&plan.hash), plan.name.clone(), schedule, next]
}

fn run_row(run: &RunRow) -> Vec<String> {
    let calls = run.calls_done.to_string();
    let files = match run.files {
        FileState::Held => ", trial",
        FileState::PartlyApplied => ", partly applied",
        FileState::Written if run.is_trial => ", applied",
        FileState::Written => "",
        FileState::PartlyUndone => ", partly undone",
        FileState::Undone => ", undone",
    };
    vec![
        run.id.short(),
        run.name.clone(),
        format!("{}{files}", run.state),
        utc(run.started),
        calls,
        price(run.cost_uftns),
    ]
}

pub(super) fn show(session: &Session, target: Option<&str>) -> Result<Output> {
    let client = session.home_node()?;
    let Selection { plans, runs } = Selection::find(&client, target)?;
    let hash = plans
        .first()
        .map(|plan| plan.hash)
        .or(runs.first().map(|run| run.plan));
    let hash = hash.context("this node has no plans; start with `mesh30k plan examples`")?;
    let plan = client.call(routes::PLAN.at(&hash))?;

    let run = runs.iter().find(|run| run.plan == hash);
    let run: Option<RunDetail> = run
        .map(|run| client.call(routes::RUN.at(&run.id)))
        .transpose()?;

    let mut shown = serde_json::to_value(&plan)?;
    shown["run"] = serde_json::to_value(&run)?;
    let mut out = Output::new(&shown);
    let mut page = report::render(&plan, None, report::Purpose::Inspection);
    let Some(run) = run else {
        out.lines(page.lines());
        return Ok(out);
    };

    page.heading(&bill(&run.run));
    if let Some(reason) = &run.run.reason {
        page.entry("  ", reason);
    }
    let rows = plan.steps.iter().map(|step| {
        let counts = run.steps.get(&step.path).copied().unwrap_or_default();
        [step.path.clone()]
            .into_iter()
            .chain(
                [counts.total, counts.done, counts.skipped, counts.failed].map(|n| n.to_string()),
            )
            .collect()
    });
    page.table(
        &["step", "started", "done", "skipped", "failed"],
        &[1, 2, 3, 4],
        rows.collect(),
    );

    for path in &run.written {
        page.entry("  wrote ", &located(&plan.plan.folder, path));
    }
    if let Some(writes) = held_writes(&client, &run.run)? {
        preview(&mut page, &run.run, &writes, true);
    }

    if !run.models.is_empty() {
        let rows = run.models.iter().map(
            |StepModel {
                 step,
                 source,
                 calls,
             }| {
                vec![
                    step.clone(),
                    source.model.clone(),
                    session.node_label(source.host),
                    calls.to_string(),
                ]
            },
        );
        page.heading("Models that have answered");
        page.table(&["step", "model", "member", "calls"], &[3], rows.collect());
    }

    out.lines(page.lines());
    for question in &run.questions {
        out.lines(questions::page(question).lines());
        out.hint(questions::advice(&run.run, question));
    }
    Ok(out)
}
