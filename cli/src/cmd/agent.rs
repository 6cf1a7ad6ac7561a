//! `mesh30k agent`: attaches programs, language models and people to the mesh as agents.

mod attach;
mod attempt;
mod model;
mod person;
mod program;
mod reaper;
mod resident;
mod serve;
mod state_file;
mod trial;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::agents::{AttachedRow, CheckpointRow, LogRow};
use mesh30k_api::work::Accepted;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{grouped, millis};
use mesh30k_types::agent_name::AgentName;
use serde::Serialize;

use crate::output::{from_now, json, line, lines, or_dash, percent, table};
use crate::session::Session;
use crate::units;

const PYTHON_SDK: &str = include_str!("../../sdk/mesh30k.py");

const ATTACH_HELP: &str = "Examples:
  mesh30k agent attach poet -- python3 poet.py
  mesh30k agent attach tally --resident -- python3 tally.py
  mesh30k agent attach diary --allow owner -- ./diary
  mesh30k agent attach --model qwen3:8b
  mesh30k agent attach --person anna --price 0.5

The program runs once per task. It reads the input from stdin and writes the
result to stdout. It is not sandboxed: it runs with your permissions, on
input from any user of the mesh unless you restrict it with --allow.";

/// Attach and manage agents: programs, models or people.
#[derive(Subcommand)]
pub(crate) enum Agent {
    /// Attach an agent, run a trial task, and serve tasks until Ctrl-C.
    #[command(after_help = ATTACH_HELP)]
    Attach(Box<attach::Attach>),
    /// List the agents attached to this node.
    #[command(after_help = "Example: mesh30k agent list")]
    List,
    /// Show an agent's price, load and reliability.
    #[command(after_help = "Example: mesh30k agent show poet")]
    Show { name: AgentName },
    /// Show an agent's recent activity and its program's log output.
    #[command(after_help = "Example: mesh30k agent logs poet")]
    Logs { name: AgentName },
    /// Detach an agent; its running tasks move to other agents.
    #[command(after_help = "Example: mesh30k agent detach poet")]
    Detach { name: AgentName },
    /// List the checkpoints of this node's agents and their replicas.
    #[command(after_help = "Example: mesh30k agent checkpoints")]
    Checkpoints,
    /// Detach an agent and permanently delete its state.
    #[command(after_help = "Example: mesh30k agent forget poet")]
    Forget { name: AgentName },
    /// Print the Python SDK, a single file without dependencies.
    #[command(after_help = "Example: mesh30k agent sdk > mesh30k.py")]
    Sdk,
    /// Run a program and terminate all its descendants (used by `agent attach`).
    #[command(hide = true, after_help = "Example: mesh30k agent reaper -- sleep 1")]
    Reaper {
        /// The program to run.
        path: String,
        /// The program's arguments.
        arguments: Vec<String>,
    },
}

impl Agent {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let owner = || anyhow::Ok(session.client()?.as_owner()?);
        match self {
            Self::Attach(attach) => attach.run(session),
            Self::List => print_answer(session, owner()?.get("/v1/agents")?, list),
            Self::Show { name } => print_answer(session, owner()?.get(&format!("/v1/agents/{name}"))?, show),
            Self::Logs { name } => print_answer(session, owner()?.get(&format!("/v1/agents/{name}/logs"))?, logs),
            Self::Detach { name } => {
                print_answer(session, detach(&owner()?, name)?, |_| line(format!("{name} is detached")))
            }
            Self::Checkpoints => print_answer(session, owner()?.get("/v1/checkpoints")?, checkpoints),
            Self::Forget { name } => {
                let answer: Accepted = owner()?.post(&format!("/v1/agents/{name}/forget"), &())?;
                print_answer(session, answer, |_| line(format!("{name} is detached and its state is deleted")))
            }
            Self::Sdk => print_answer(session, PYTHON_SDK, lines),
            Self::Reaper { path, arguments } => reaper::run(&path, &arguments),
        }
    }
}

fn print_answer<T: Serialize>(session: &Session, answer: T, in_words: impl FnOnce(T)) -> Result<()> {
    if session.wants_json() {
        return json(&answer);
    }
    in_words(answer);
    Ok(())
}

fn detach(owner: &ApiClient, name: AgentName) -> Result<Accepted, ClientError> {
    owner.post(&format!("/v1/agents/{name}/detach"), &())
}

const fn state(row: &AttachedRow) -> &'static str {
    match (row.is_present, row.queue_depth) {
        (false, _) => "away",
        (true, 0) => "idle",
        (true, _) => "working",
    }
}

fn list(rows: Vec<AttachedRow>) {
    if rows.is_empty() {
        return line("No agents are attached to this node. Try `mesh30k agent attach shout -- tr a-z A-Z`.");
    }
    let cells = rows.into_iter().map(|row| {
        vec![
            row.full_name(),
            row.agent.to_string(),
            row.skill.to_string(),
            state(&row).to_owned(),
            row.done.to_string(),
            row.failed.to_string(),
            or_dash(row.work_us.map(|(median_us, _)| millis(median_us))),
            row.price_uftns.to_string(),
            row.allow.to_string(),
        ]
    });
    table(
        &["name", "agent", "skill", "state", "done", "failed", "median", "price", "allow"],
        &[1, 4, 5, 6, 7],
        cells.collect(),
    );
}

fn checkpoints(rows: Vec<CheckpointRow>) {
    if rows.is_empty() {
        return line("No checkpoints on this node. Only attached agents have checkpoints.");
    }
    let cells = rows.into_iter().map(|row| {
        let copies = Vec::from_iter(row.copies.iter().map(|node| format!("node {node}"))).join(", ");
        vec![
            or_dash(row.name),
            row.agent.to_string(),
            grouped(row.state_bytes),
            row.state_hash.short(),
            from_now(TimeMs(wall_ms()), row.at),
            if copies.is_empty() { "not replicated yet".to_owned() } else { copies },
        ]
    });
    table(&["name", "agent", "bytes", "state", "saved", "replicas"], &[1, 2], cells.collect());
}

fn show(row: AttachedRow) {
    let takes = row.work_us.map(|(p50, p95)| format!("median {}, p95 {}", millis(p50), millis(p95)));
    line(format!("{} is agent {}, {}", row.full_name(), row.agent, state(&row)));
    line(format!("  allow     {}", row.allow));
    line(format!("  skill     {}, {} for {}", row.skill, row.price_uftns, row.skill.unit()));
    line(format!("  slots     {} of {} in use", row.queue_depth, row.slots));
    line(format!("  tasks     {} done, {} failed", row.done, row.failed));
    line(format!("  duration  {}", or_dash(takes)));
    line(format!("  reliable  {} (new agents start at 90 %)", percent(row.reliability_ppm)));
    line(format!("  energy    {:?} (self-declared)", row.energy).to_lowercase());
}

fn logs(rows: Vec<LogRow>) {
    for LogRow { at, text } in rows {
        line(format!("{}:{:02}:{:02}Z  {text}", units::hour(at), at.0 / 60_000 % 60, at.0 / 1_000 % 60));
    }
}
