//! `mesh30k plan`: checks, simulates, approves and runs jobs of several steps.
//!
//! The node stores plans and owns their runs, so a run does not depend on the command that started
//! it.
//! - `plan_file` reads, checks and formats a plan, and `select` finds the stored plan or the run
//!   that an argument means.
//! - `report` renders what the owner sees before an approval, and `approval` asks for it and starts
//!   the run with its `arguments`.
//! - `follower` shows a run's progress, `questions` asks its questions, and `runs` has the other
//!   commands on runs.
//! - `changes` previews and applies a trial, and undoes a run.
//! - `draft` asks a model for a plan. `actions` and `examples` print the vocabulary and the shipped
//!   plans.

mod actions;
mod approval;
mod arguments;
mod changes;
mod draft;
mod examples;
mod follower;
mod list;
mod page;
mod plan_file;
mod questions;
mod report;
mod runs;
mod select;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};
use mesh30k_api::routes;
use mesh30k_ledger::types::Uftns;
use mesh30k_plans_core::api::ResumeRequest;

use self::approval::{Approve, Simulate, Start};
use self::draft::Draft;
use self::plan_file::{Format, PlanFile};
use self::questions::Answer;
use crate::render::Output;
use crate::session::Session;

const RUN_HELP: &str = "Examples:
  mesh30k plan run delays.plan
  mesh30k plan run edit.plan --trial
  mesh30k plan run delays.plan --cron \"0 3 * * *\"
  mesh30k plan run solve.plan --arg question=\"Why is the sky blue?\"
  mesh30k plan run solve.plan --arg-file question=question.txt
  mesh30k plan run 5f0c9a1e --detach

A schedule stops after 90 days, unless you set --expires.

Exit codes: 0 the run is done, 1 the plan is invalid or the run failed or was
cancelled, 4 the plan is not approved or a step was refused or is invalid,
6 the run is paused, 130 Ctrl-C.";

/// Check, simulate, approve and run jobs of several steps.
#[derive(Subcommand)]
pub(crate) enum Plan {
    /// Run a plan or start its schedule. Shows the simulation and asks first, unless the plan is
    /// approved.
    ///
    /// The last step's result goes to stdout, unless that step writes a file. Progress, questions
    /// and the summary go to stderr. Ctrl-C only stops watching: the node continues the run until
    /// you cancel it.
    #[command(after_help = RUN_HELP)]
    Run(Start),
    /// Write the files that a trial has previewed. Calls no model.
    ///
    /// If a file that the trial reads or writes was edited in the meantime, it writes none.
    #[command(after_help = "Example: mesh30k plan apply edit")]
    Apply {
        /// A trial's id, or a plan's hash, name or file for its latest trial.
        run: String,
    },
    /// Restore the files that a run has changed, and name the effects that remain.
    ///
    /// It first cancels a run that could continue. A file that was edited after the run stays as it
    /// is, and the exit code is then 1. It is also 1 if only an older run has changes left.
    #[command(after_help = "Example: mesh30k plan undo edit")]
    Undo {
        /// A run's id, or a plan's hash, name or file for its latest run or applied trial.
        run: String,
    },
    /// List the plans that wait for approval, the schedules and the runs.
    #[command(after_help = "Example: mesh30k plan list")]
    List {
        /// Also list older runs, and older versions of plans.
        #[arg(long)]
        all: bool,
    },
    /// Show a stored plan's source and simulation, and the progress of its latest run.
    #[command(after_help = "Example: mesh30k plan show 5f0c9a1e")]
    Show {
        /// A plan's hash, name or file, or a run's id [default: the latest plan]
        plan: Option<String>,
    },
    /// Print a run's audit log, and verify its hash chain.
    #[command(after_help = "Example: mesh30k plan logs delays")]
    Logs(LatestRun),
    /// Print the result of a run, or of one of its finished steps.
    #[command(after_help = "Example: mesh30k plan result delays total")]
    Result {
        #[command(flatten)]
        run: LatestRun,
        /// The name of a step outside any block [default: the last step]
        step: Option<String>,
    },
    /// Wait for a run, answer its questions and print its result. Ctrl-C leaves it running.
    #[command(after_help = "Example: mesh30k plan wait delays")]
    Wait(LatestRun),
    /// Cancel a run. For a plan, cancel its unfinished runs and stop its schedule.
    #[command(after_help = "Example: mesh30k plan cancel delays")]
    Cancel {
        /// A run's id, or a plan's hash, name or file.
        run: String,
    },
    /// Retry the failed steps of a run, or resume a paused run.
    #[command(
        visible_alias = "resume",
        after_help = "Examples:\n  \
            mesh30k plan retry delays\n  \
            mesh30k plan retry delays --max-cost 20"
    )]
    Retry {
        #[command(flatten)]
        run: NamedRun,
        /// New spending limit for the whole run, in FTNS.
        #[arg(long = "max-cost", value_name = "FTNS", help_heading = "Payment")]
        budget: Option<Uftns>,
    },
    /// Ask a model to draft a plan, and print it if it is valid. Never approves or runs it.
    #[command(after_help = "Examples:\n  \
        mesh30k plan draft \"total delay by airport\" --with flights.csv > delays.plan\n  \
        mesh30k plan draft --from delays > corrected.plan")]
    Draft(Draft),
    /// Check a plan for errors, and list its steps. Works without a node.
    #[command(after_help = "Example: mesh30k plan check delays.plan")]
    Check {
        /// The plan, as text or JSON.
        file: PathBuf,
    },
    /// Format a plan, or convert it between text and JSON.
    #[command(
        visible_alias = "convert",
        after_help = "Examples:\n  \
            mesh30k plan fmt delays.plan --write\n  \
            mesh30k plan fmt delays.plan --to json > delays.json"
    )]
    Fmt(Format),
    /// Show what a run would use, change and disclose, without any effect.
    #[command(after_help = "Example: mesh30k plan simulate delays.plan")]
    Simulate(Simulate),
    /// Approve exactly this plan with these inputs, for a limited time. Shows the simulation and
    /// asks first.
    #[command(after_help = "Examples:\n  \
        mesh30k plan approve 5f0c9a1e --expires 7d\n  \
        mesh30k plan approve 5f0c9a1e --max-cost 2")]
    Approve(Approve),
    /// Withdraw a plan's approval, stop its schedule and cancel its runs, or reject a proposal.
    #[command(after_help = "Example: mesh30k plan revoke delays")]
    Revoke {
        /// A plan's hash, name or file. A name or a file means all of its versions.
        plan: String,
    },
    /// Answer a run's question, or show its open questions.
    #[command(
        after_help = "Examples:\n  mesh30k plan answer delays\n  mesh30k plan answer delays yes"
    )]
    Answer(Answer),
    /// Pause a run. Calls that have started can finish.
    #[command(after_help = "Example: mesh30k plan pause delays")]
    Pause(NamedRun),
    /// List the actions that plans can use, or show the parameters of one.
    #[command(after_help = "Examples:\n  mesh30k plan actions\n  mesh30k plan actions wasm.run")]
    Actions {
        /// The action to describe.
        name: Option<String>,
    },
    /// List the example plans, or copy one into a directory.
    #[command(after_help = "Examples:\n  mesh30k plan examples\n  mesh30k plan examples aggregate")]
    Examples {
        /// The example to copy.
        name: Option<String>,
        /// Write the files to this directory. Existing files are never replaced
        /// [default: the example's name]
        #[arg(long, short, value_name = "DIR", requires = "name", value_parser = crate::files::directory)]
        out: Option<PathBuf>,
    },
}

/// Selects a run for a command that only reads.
#[derive(Args)]
pub(crate) struct LatestRun {
    /// A run's id, or a plan's hash, name or file for its latest run [default: the latest run]
    run: Option<String>,
}

/// Selects a run for a command that changes it.
#[derive(Args)]
pub(crate) struct NamedRun {
    /// A run's id, or a plan's hash, name or file for its latest run.
    run: String,
}

impl Plan {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Draft(draft) => draft.run(session),
            Self::Check { file } => PlanFile::read(&file)?.check(session),
            Self::Fmt(format) => format.run(),
            Self::Simulate(simulate) => simulate.run(session),
            Self::Run(start) => start.run(session),
            Self::Apply { run } => changes::apply(session, &run),
            Self::Undo { run } => changes::undo(session, &run),
            Self::Approve(approve) => approve.run(session),
            Self::Revoke { plan } => approval::revoke(session, &plan),
            Self::Show { plan } => list::show(session, plan.as_deref()),
            Self::List { all } => list::list(session, all),
            Self::Wait(LatestRun { run }) => runs::wait(session, run.as_deref()),
            Self::Logs(LatestRun { run }) => runs::logs(session, run.as_deref()),
            Self::Result { run, step } => {
                runs::result(session, run.run.as_deref(), step.as_deref())
            }
            Self::Answer(answer) => answer.run(session),
            Self::Pause(NamedRun { run }) => {
                runs::change(session, &run, |id| routes::PAUSE_RUN.at(id))
            }
            Self::Retry { run, budget } => runs::change(session, &run.run, |id| {
                routes::RESUME_RUN.at(id).with(&ResumeRequest {
                    budget_uftns: budget,
                })
            }),
            Self::Cancel { run } => runs::cancel(session, &run),
            Self::Actions { name } => actions::run(session, name.as_deref()),
            Self::Examples { name, out } => examples::run(name.as_deref(), out),
        }
    }
}
