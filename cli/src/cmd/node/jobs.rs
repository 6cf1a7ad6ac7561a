//! `mesh30k node jobs`, `node drain` and `node resume`: the owner's control over the jobs on this
//! machine.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::{Args, Subcommand};
use mesh30k_api::jobs::{JobList, JobRow, JobState, StopJobs};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::SpanMs;
use mesh30k_tasks_core::schedule::preemption::BAN_MS;
use mesh30k_terminal::{count, or_dash};

use crate::member_names::node_name;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;
use crate::units::size;

const POLL_EVERY: Duration = Duration::from_millis(250);
const HEADINGS: [&str; 10] = [
    "id", "person", "state", "age", "cpus", "memory", "gpus", "task", "kind", "program",
];

const DRAIN_HELP: &str = "Example: mesh30k node drain --wait

Jobs that have not started go back to their requesters, and jobs with --checkpoint or --port save and move.
Your own tasks run on other machines.
The node keeps draining after a restart, until `node resume`.";

/// Arguments of `mesh30k node jobs`.
#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k node jobs\n  mesh30k node jobs stop 17 18")]
pub(crate) struct Jobs {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Subcommand)]
enum Action {
    /// Stop jobs; they start again on another machine, from their checkpoints if they have any.
    #[command(after_help = "Example: mesh30k node jobs stop 17 18")]
    Stop {
        /// The ids that `node jobs` shows.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<u64>,
    },
}

/// Arguments of `mesh30k node drain`.
#[derive(Args)]
#[command(after_help = DRAIN_HELP)]
pub(crate) struct Drain {
    /// Wait until all jobs have ended and their results are collected.
    #[arg(long)]
    wait: bool,
}

impl Jobs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let node = session.client()?.as_owner()?;
        match self.action {
            Some(Action::Stop { ids }) => stop(session, &node, ids),
            None => list(session, &node),
        }
    }
}

impl Drain {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let node = session.client()?.as_owner()?;
        let mut list = node.call(routes::DRAIN_JOBS)?;

        let mut shown = None;
        while self.wait && !list.is_drained {
            std::thread::sleep(POLL_EVERY);
            list = node
                .call(routes::JOBS)
                .context("waiting for the drain, which continues after a restart")?;
            ensure!(
                list.is_draining,
                "the node was resumed before it had drained"
            );

            let progress = drain_progress(session, &list);
            if !list.is_drained && shown.as_ref() != Some(&progress) {
                note(&progress);
                shown = Some(progress);
            }
        }

        let mut out = Output::new(&list).with_line(drain_progress(session, &list));
        out.hint(
            "The node takes no jobs, even after a restart, until you run `mesh30k node resume`.",
        );
        Ok(out)
    }
}

pub(super) fn resume(session: &Session) -> Result<Output> {
    let list = session.client()?.as_owner()?.call(routes::RESUME_JOBS)?;
    Ok(Output::new(&list).with_line("resumed: the node is not draining"))
}

/// Tells the owner of a node that is stopping what work is lost, if any.
pub(super) fn warn_of_interruption(list: &JobList) {
    let running = list
        .jobs
        .iter()
        .filter(|job| job.state != JobState::Queued)
        .count();
    let results: usize = list.uncollected.iter().map(|results| results.count).sum();

    let mut losses = Vec::new();
    if running > 0 {
        losses.push(format!("interrupts {}", count(running, "running job")));
    }
    if results > 0 {
        losses.push(format!(
            "holds back {} until it starts again",
            count(results, "uncollected result")
        ));
    }

    if !losses.is_empty() {
        let losses = losses.join(" and ");
        note(format_args!(
            "Stopping the node {losses}. To lose no work, run `mesh30k node drain --wait` first."
        ));
    }
}

fn list(session: &Session, node: &ApiClient) -> Result<Output> {
    let list = node.call(routes::JOBS)?;
    let mut out = Output::new(&list);
    out.table(
        &HEADINGS,
        &[0, 3, 4, 5, 6],
        list.jobs.iter().map(|job| cells(session, job)).collect(),
    );
    if list.is_draining {
        out.note(drain_progress(session, &list));
    } else if list.jobs.is_empty() {
        out.hint("No jobs run or wait on this machine.");
    }
    Ok(out)
}

fn stop(session: &Session, node: &ApiClient, ids: Vec<u64>) -> Result<Output> {
    let answer = node.call(routes::STOP_JOBS.with(&StopJobs { ids }))?;
    let mut out = Output::new(&answer);
    for job in &answer.stopped {
        out.line(format!(
            "stopped job {} of {}: {}",
            job.id,
            person(session, job),
            job.program
        ));
    }

    if !answer.stopped.is_empty() {
        out.hint(format_args!(
            "This node refuses a stopped job for {}. To refuse all jobs, run `mesh30k node drain`.",
            SpanMs(BAN_MS)
        ));
    }
    if !answer.unknown.is_empty() {
        let ids: Vec<_> = answer.unknown.iter().map(u64::to_string).collect();
        out.fail(anyhow!(
            "this machine has no job {}; see `mesh30k node jobs`",
            ids.join(", ")
        ));
    }
    Ok(out)
}

fn cells(session: &Session, job: &JobRow) -> Vec<String> {
    let needs = Some(job.needs).filter(|needs| needs.cpus > 0);
    vec![
        job.id.to_string(),
        person(session, job),
        job.state.to_string(),
        SpanMs(job.age_ms).to_string(),
        or_dash(needs.map(|needs| needs.cpus)),
        or_dash(needs.map(|needs| size(needs.memory_bytes))),
        or_dash(needs.map(|needs| needs.gpus)),
        or_dash(job.task.map(|task| task.short())),
        job.kind.to_string(),
        job.program.clone(),
    ]
}

fn person(session: &Session, job: &JobRow) -> String {
    let node = node_name(session, job.person.node);
    match job.person.submitter() {
        Some(submitter) => format!("{} via {node}", node_name(session, submitter)),
        None => job.person.label(node),
    }
}

/// Says what a draining node waits for.
fn drain_progress(session: &Session, list: &JobList) -> String {
    if list.is_drained {
        return "drained: you can stop the node without losing work".to_owned();
    }

    let mut awaited = Vec::new();
    let until_unpaused = " (paused until a thaw, or until cores or funds are available)";
    for (state, remark) in [(JobState::Running, ""), (JobState::Paused, until_unpaused)] {
        let jobs = list.jobs.iter().filter(|job| job.state == state).count();
        if jobs > 0 {
            awaited.push(count(jobs, &format!("{state} job")) + remark);
        }
    }
    for results in &list.uncollected {
        awaited.push(format!(
            "{} to collect {}",
            node_name(session, results.requester),
            count(results.count, "result")
        ));
    }

    if awaited.is_empty() {
        "draining".to_owned()
    } else {
        format!("draining: waiting for {}", awaited.join(", and for "))
    }
}
