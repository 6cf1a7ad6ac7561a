//! `mesh30k task`: runs programs on the mesh as if they were local.
//!
//! A node owns each task, and `via` finds that node. This module only prepares the input and
//! delivers the output:
//! 1. `request` builds the task. `source` stores the program as a blob, `input`, `each` and `tree`
//!    store the input, and `payer` authorises the node to pay.
//! 2. `run` submits the task, and cancels it on Ctrl-C or a closed stdout.
//! 3. `delivery` streams each part's `archive` to stdout, stderr and the `destination`, and
//!    `report` prints the bill. `live` adds the output of running parts, also for `logs`, and
//!    `failures` lists what went wrong. The `collector` saves the files of detached tasks.
//!
//! The `record` says which code has produced each result, and `retry` runs parts again. `forward`
//! and `shell` connect to a running job.

mod cancel;
mod delivery;
mod environment;
mod escrow;
mod files;
#[cfg(test)]
mod fixtures;
mod forward;
pub(super) mod input;
mod limits;
mod list;
mod logs;
mod lookup;
mod manifest;
pub(crate) mod pending_payments;
pub(super) mod quantity;
mod quote;
pub(crate) mod reconnect;
mod record;
mod report;
pub(crate) mod request;
mod retry;
pub(crate) mod run;
mod shell;
mod show;
mod table;
mod unpack;
mod via;

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, bail};
use clap::{Args, Subcommand};
use mesh30k_api::tasks::{TaskState, TaskStatus};
use mesh30k_client::ApiClient;
use mesh30k_terminal::or_dash;

use self::delivery::output_dir::Consent;
use self::delivery::{Delivery, collector};
use self::logs::Logs;
use self::request::image;
use self::run::like_program;
use crate::output::note;
use crate::render::{Output, require_text};
use crate::session::Session;

/// List, inspect, cancel and retry tasks.
#[derive(Subcommand)]
pub(crate) enum Task {
    /// List this node's tasks and model calls, and your tasks on other members, newest first.
    #[command(after_help = "Examples:\n  \
        mesh30k task list\n  \
        mesh30k task list --state queued --name sweep")]
    List(list::List),
    /// Show a task's progress, its parts, and why it waits or has failed.
    #[command(after_help = "Example: mesh30k task show 5f0c9a1e")]
    Show(show::Show),
    /// Print the stdout and stderr of a task's finished, running and stopped parts.
    #[command(after_help = "Examples:\n  \
        mesh30k task logs 5f0c9a1e --part 3\n  \
        mesh30k task logs --follow 5f0c9a1e")]
    Logs {
        #[command(flatten)]
        task: TaskId,
        /// Keep printing new output until the task ends.
        #[arg(long, short)]
        follow: bool,
        /// Print only this part; the first part is 0.
        #[arg(long, value_name = "N")]
        part: Option<u32>,
    },
    /// List, print or save the files that a running job has written so far.
    #[command(after_help = "Examples:\n  \
        mesh30k task files 5f0c9a1e\n  \
        mesh30k task files 5f0c9a1e results/loss.csv\n  \
        mesh30k task files 5f0c9a1e ckpt --from-checkpoint --out so-far")]
    Files(files::Files),
    /// Open a shell in a running job's sandbox, or run one command there.
    #[command(after_help = "Examples:\n  \
        mesh30k task shell 5f0c9a1e\n  \
        mesh30k task shell 5f0c9a1e -- nvidia-smi")]
    Shell(shell::ShellArgs),
    /// Forward local ports to a running job, until it ends or you press Ctrl-C.
    #[command(after_help = "Examples:\n  \
        mesh30k task forward 5f0c9a1e 6006\n  \
        mesh30k task forward 5f0c9a1e 9000:8888")]
    Forward(forward::Forward),
    /// Print the output of a task's finished parts, without waiting for the others.
    #[command(after_help = "Examples:\n  \
        mesh30k task result 5f0c9a1e > answer.txt\n  \
        mesh30k task result 5f0c9a1e --part 3 --out files\n  \
        mesh30k task result sweep --table > all.csv")]
    Result {
        #[command(flatten)]
        fetch: Fetch,
        /// Fetch only this part; the first part is 0.
        #[arg(long, value_name = "N")]
        part: Option<u32>,
        /// Print one CSV table with each part's values, state and stdout, and save no files.
        ///
        /// Stdout that is JSON objects, or CSV with a header, becomes columns.
        #[arg(long, conflicts_with_all = ["part", "output", "overwrite", "keep_names"])]
        table: bool,
    },
    /// Wait for a task and print its output. Ctrl-C leaves the task running.
    #[command(after_help = "Example: mesh30k task wait 5f0c9a1e")]
    Wait(Fetch),
    /// Cancel queued and running tasks. Finished parts keep their results.
    ///
    /// A running native part gets SIGTERM. `task result` then saves its incomplete files below
    /// DIR/.stopped/.
    ///
    /// --state, --name and --all select only your own tasks, unless you add --person.
    #[command(after_help = "Examples:\n  \
        mesh30k task cancel 5f0c9a1e\n  \
        mesh30k task cancel --state queued")]
    Cancel(cancel::Cancel),
    /// Run the unfinished parts of a failed or cancelled task, and print the whole output.
    ///
    /// A native job may get new limits, and with --current, your files as they are now. The limits
    /// that you omit stay as they are.
    #[command(after_help = "Examples:\n  \
        mesh30k task retry sweep --failed --current\n  \
        mesh30k task retry --failed 5f0c9a1e --memory 16GiB\n  \
        mesh30k task retry 5f0c9a1e --max-cost 25")]
    Retry(Box<retry::Retry>),
    /// Pull a container image into this node, and print its name with its digest.
    ///
    /// `run --image` does this by itself. With that name, it does not ask the registry again.
    #[command(after_help = "Example: mesh30k task pull python:3.13")]
    Pull(image::Pull),
    /// Ask the hosts for quotes, and list their rates, load, bonds and carbon intensity.
    #[command(after_help = "Example: mesh30k task quote")]
    Quote,
    /// Show or cancel the escrow of a payment.
    #[command(subcommand)]
    Escrow(escrow::Escrow),
    /// Prove that hosts returned false results, so that the ledger slashes and jails them.
    ///
    /// This discloses the program and the input of the affected parts to the validators and the
    /// sector's coordinator.
    #[command(after_help = "Example: mesh30k task prove 5f0c9a1e")]
    Prove(TaskId),
    /// Save the files of detached tasks. `run --detach` starts this in the background.
    #[command(hide = true, after_help = "Example: mesh30k task collect inbox")]
    Collect {
        /// Directory that receives the ids of the tasks.
        inbox: PathBuf,
    },
    /// Save the declared files of a workflow's job, from the output archive on stdin. The Snakemake
    /// plugin runs this.
    #[command(
        hide = true,
        after_help = "Example: mesh30k task unpack 5f0c9a1e plots"
    )]
    Unpack(unpack::Unpack),
    /// Store an environment in the node, and print it as JSON. The Python SDK runs this.
    #[command(
        hide = true,
        after_help = "Example: mesh30k task environment --python .venv/bin/python"
    )]
    Environment(environment::Describe),
    /// Print what stays on this machine if a directory is sent, as JSON. The Python SDK runs this.
    #[command(hide = true, after_help = "Example: mesh30k task manifest data")]
    Manifest(manifest::ShowManifest),
}

/// Selects a task.
#[derive(Args)]
pub(crate) struct TaskId {
    /// Task id, a unique prefix of it, or the name of your newest task with that name.
    #[arg(value_name = "TASK", value_parser = lookup::parse)]
    id: String,
}

/// Selects a task and the place for its output files.
#[derive(Args)]
pub(crate) struct Fetch {
    #[command(flatten)]
    task: TaskId,
    /// Save the output files in this directory [default: the one given to `mesh30k run`]
    #[arg(long = "out", short = 'o', value_name = "DIR", value_parser = crate::files::directory)]
    output: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
}

impl Task {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        if !matches!(
            self,
            Self::Collect { .. } | Self::Unpack(_) | Self::Environment(_) | Self::Manifest(_)
        ) {
            collector::revive(session);
        }

        match self {
            Self::Escrow(command) => command.run(session),
            Self::Pull(pull) => pull.run(session),
            Self::Quote => quote::run(session),
            Self::List(list) => list.run(session),
            Self::Show(show) => show.run(session),
            Self::Logs { task, follow, part } => logs(session, &task, part, follow),
            Self::Files(files) => files.run(session),
            Self::Shell(shell) => like_program(|| shell.run(session)),
            Self::Forward(forward) => forward.run(session),
            Self::Result {
                fetch, table: true, ..
            } => like_program(|| fetch.table(session)),
            Self::Result { fetch, part, .. } => like_program(|| fetch.result(session, part)),
            Self::Wait(fetch) => like_program(|| fetch.delivery(session)?.follow()?.finish()),
            Self::Cancel(cancel) => cancel.run(session),
            Self::Retry(retry) => like_program(|| retry.run(session)),
            Self::Prove(task) => prove(session, &task),
            Self::Environment(describe) => describe.run(session),
            Self::Manifest(manifest) => manifest.run(),
            Self::Unpack(unpack) => unpack.run(),
            Self::Collect { inbox } => collector::run(session, inbox).map(|()| Output::empty()),
        }
    }
}

/// Parses a full or abbreviated id.
fn id_prefix(text: &str) -> Result<String, &'static str> {
    let is_valid =
        (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_valid {
        return Err("use up to 64 hexadecimal digits; see `mesh30k task list`");
    }
    Ok(text.to_ascii_lowercase())
}

impl TaskId {
    fn find(&self, session: &Session) -> Result<(ApiClient, TaskStatus)> {
        lookup::find(session, &self.id)
    }

    /// Like [`Self::find`], but refuses a model call and a damaged task, whose output cannot be
    /// read.
    fn find_with_output(&self, session: &Session) -> Result<(ApiClient, TaskStatus)> {
        let (client, task) = self.find(session)?;
        if task.model_call.is_some() {
            let id = task.id.short();
            bail!(
                "{id} is a model call, so its answer is not stored; see `mesh30k task show {id}`"
            );
        }
        if let (TaskState::Damaged, Some(failure)) = (task.state, &task.failure) {
            bail!(failure.clone());
        }
        Ok((client, task))
    }
}

/// Selects a part of a task that has not ended.
#[derive(Args)]
struct RunningPart {
    #[command(flatten)]
    task: TaskId,
    /// Select this part or rank.
    #[arg(long, value_name = "N", default_value_t = 0)]
    part: u32,
}

impl RunningPart {
    fn find(&self, session: &Session) -> Result<(ApiClient, TaskStatus)> {
        let (client, task) = self.task.find_with_output(session)?;
        report::check_part(&task, Some(self.part))?;
        if task.state.has_ended() {
            bail!(
                "the task has ended; see `mesh30k task show {}`",
                task.id.short()
            );
        }
        Ok((client, task))
    }
}

impl Fetch {
    fn delivery(&self, session: &Session) -> Result<Delivery> {
        let (client, task) = self.task.find_with_output(session)?;
        Delivery::new(client, task, self.output.as_deref(), self.consent, session)
    }

    fn table(&self, session: &Session) -> Result<u8> {
        require_text("--table prints CSV; omit --table or --json")?;
        let (client, task) = self.task.find_with_output(session)?;
        table::print(session, &client, &task)
    }

    fn result(&self, session: &Session, part: Option<u32>) -> Result<u8> {
        self.delivery(session)?.fetch_finished(part)?.finish()
    }
}

fn logs(session: &Session, task: &TaskId, only: Option<u32>, follows: bool) -> Result<Output> {
    if follows {
        require_text("--follow has no JSON form; omit --follow or --json")?;
    }
    let (client, task) = task.find_with_output(session)?;
    report::check_part(&task, only)?;
    Ok(Logs {
        session: session.clone(),
        client,
        task,
        only,
        follows,
    }
    .output())
}

fn prove(session: &Session, task: &TaskId) -> Result<Output> {
    let (client, task) = task.find(session)?;
    if !task.state.has_ended() {
        note("The task is still running; this proves only the false results found so far.");
    }

    let proofs = client
        .prove_task(&task.id)
        .context("the proof did not finish")?;
    let mut out = Output::new(&proofs);
    if proofs.is_empty() {
        out.line(format!(
            "task {} has no false results to prove",
            task.id.short()
        ));
    } else {
        let rows = proofs.iter().map(|proof| {
            vec![
                proof.host.to_string(),
                proof.part.to_string(),
                proof.outcome.clone(),
                or_dash(proof.transaction),
            ]
        });
        out.table(
            &["node", "part", "outcome", "transaction"],
            &[0, 1],
            rows.collect(),
        );
    }

    let failed = proofs
        .iter()
        .filter(|proof| proof.transaction.is_none())
        .count();
    if failed > 0 {
        out.fail(anyhow!("{failed} of {} proofs failed", proofs.len()));
    }
    Ok(out)
}
