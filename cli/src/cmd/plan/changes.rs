//! `plan apply` and `plan undo`, and the preview of a trial.

use anyhow::{Result, bail};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_plans_core::api::{FileState, FileWrite, FolderUpdate, RunRow};

use super::follower::{explanation, located};
use super::page::Page;
use super::plan_file::SNAPSHOT_TIMEOUT;
use super::report;
use super::select::Selection;
use crate::exit::{ExitCode, ProgramExit};
use crate::render::Output;
use crate::session::Session;
use crate::units::price;

pub(super) fn apply(session: &Session, target: &str) -> Result<Output> {
    let client = session.home_node()?;
    let runs = Selection::find(&client, Some(target))?.runs;
    let id = latest(&runs, target, |run| run.is_trial)?.id;
    let update = client.call_within(routes::APPLY_RUN.at(&id), SNAPSHOT_TIMEOUT)?;

    let mut out = listing(&update, "wrote ");
    for text in explanation(&update.run).lines() {
        out.hint(text);
    }
    out.hint(format_args!(
        "To take it back: mesh30k plan undo {}",
        id.short()
    ));
    Ok(out)
}

pub(super) fn undo(session: &Session, target: &str) -> Result<Output> {
    let client = session.home_node()?;
    let runs = Selection::find(&client, Some(target))?.runs;
    let id = latest(&runs, target, |run| run.files != FileState::Held)?.id;
    let update = client.call_within(routes::UNDO_RUN.at(&id), SNAPSHOT_TIMEOUT)?;

    let mut remaining = [update.refused.as_slice(), &update.effects].concat();
    if !update.run.cost_uftns.is_zero() {
        remaining.push(format!("the run cost {}", price(update.run.cost_uftns)));
    }
    let mut page = Page::new();
    if !remaining.is_empty() {
        page.list("Not undone", remaining.into_iter(), "");
    }

    let mut out = listing(&update, "restored ");
    for text in page.lines() {
        out.note(text);
    }
    if !update.refused.is_empty() {
        out.fail(ProgramExit(ExitCode::Failed as u8));
    } else if update.written.is_empty()
        && update.removed.is_empty()
        && let Some(older) = runs
            .iter()
            .find(|run| run.id != id && has_changes(&client, run))
    {
        out.note(format_args!(
            "An older run is not undone. Next: mesh30k plan undo {}",
            older.id.short()
        ));
        out.fail(ProgramExit(ExitCode::Failed as u8));
    }
    Ok(out)
}

/// Returns whether a run's writes may still be in its folder.
fn has_changes(client: &ApiClient, run: &RunRow) -> bool {
    match run.files {
        FileState::Held | FileState::Undone => false,
        FileState::PartlyApplied | FileState::PartlyUndone => true,
        FileState::Written => {
            let detail = client.call(routes::RUN.at(&run.id));
            !detail.is_ok_and(|detail| detail.written.is_empty())
        }
    }
}

/// Returns the latest run that `is_suitable`. Without one, returns the latest run, so that the node
/// can explain why it refuses that run.
fn latest(runs: &[RunRow], target: &str, is_suitable: fn(&RunRow) -> bool) -> Result<RunRow> {
    let Some(run) = runs.iter().find(|run| is_suitable(run)).or(runs.first()) else {
        bail!("{target} has not run yet; see `mesh30k plan list`");
    };
    Ok(run.clone())
}

/// Lists the files that a command has changed. `lead` is the verb for a written file, such as
/// `wrote `.
fn listing(update: &FolderUpdate, lead: &str) -> Output {
    let mut page = Page::new();
    for path in &update.written {
        page.entry(lead, &located(&update.folder, path));
    }
    for path in &update.removed {
        page.entry("removed ", &located(&update.folder, path));
    }

    let mut out = Output::new(update);
    out.lines(page.lines());
    if page.lines().is_empty() && update.refused.is_empty() {
        out.line(format!(
            "run {} has no file left to change",
            update.run.id.short()
        ));
    }
    out
}

/// Returns the writes that a run holds back, or `None` unless it is a trial that was not applied.
pub(super) fn held_writes(client: &ApiClient, run: &RunRow) -> Result<Option<Vec<FileWrite>>> {
    if run.files != FileState::Held {
        return Ok(None);
    }
    let changes = routes::RUN_CHANGES.at(&run.id);
    Ok(Some(client.call_within(changes, SNAPSHOT_TIMEOUT)?))
}

/// Adds the writes that a trial holds back.
pub(super) fn preview(page: &mut Page, run: &RunRow, writes: &[FileWrite], is_full: bool) {
    page.heading("Writes that the trial holds back");
    for write in writes {
        report::file_write(page, write, &run.id.short(), is_full);
    }
    if writes.is_empty() {
        page.entry("  ", "none");
    }
}
