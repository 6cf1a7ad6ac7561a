//! `mesh30k agent`: bring a program, a model or a person into the mesh.

mod attach;
mod attempt;
mod model;
mod person;
mod program;
mod resident;
mod serve;
mod state_file;
mod trial;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::agents::{AttachedRow, CheckpointRow, LogRow};
use mesh30k_api::client::{ApiClient, ClientError};
use mesh30k_api::work::Accepted;
use mesh30k_core::attached::AgentName;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{grouped, millis};
use serde::Serialize;

use crate::output::{from_now, json, line, lines, or_dash, percent, table};
use crate::session::Session;
use crate::units;

const PYTHON_SDK: &str = include_str!("../../sdk/mesh30k.py");

const ATTACH_HELP: &str = "\
Examples:
  mesh30k agent attach poet -- python3 poet.py
  mesh30k agent attach tally --resident -- python3 tally.py
  mesh30k agent attach --model qwen3:8b
  mesh30k agent attach --person anna --price 0.5

A program is started for each task, reads it on stdin and prints the result.
It runs with your rights and in no sandbox, on what anybody in the mesh sends.";

/// Bring a program, a model or a person into the mesh.
#[derive(Subcommand)]
pub(crate) enum Agent {
    /// Attach an agent, try it once, and serve its work until Ctrl-C.
    #[command(after_help = ATTACH_HELP)]
    Attach(Box<attach::Attach>),
    /// The agents attached to this node.
    #[command(after_help = "Example: mesh30k agent list")]
    List,
    /// What an agent asks and how it fares.
    #[command(after_help = "Example: mesh30k agent show poet")]
    Show { name: AgentName },
    /// What an agent did last, and what its program said.
    #[command(after_help = "Example: mesh30k agent logs poet")]
    Logs { name: AgentName },
    /// End an agent's part; what it works on goes on elsewhere.
    #[command(after_help = "Example: mesh30k agent detach poet")]
    Detach { name: AgentName },
    /// What is kept of this node's agents, and who has copies.
    #[command(after_help = "Example: mesh30k agent checkpoints")]
    Checkpoints,
    /// Detach an agent and drop its state for good.
    #[command(after_help = "Example: mesh30k agent forget poet")]
    Forget { name: AgentName },
    /// Print the Python SDK: one file without dependencies.
    #[command(after_help = "Example: mesh30k agent sdk > mesh30k.py")]
    Sdk,
}

impl Agent {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let owner = || anyhow::Ok(session.client()?.as_owner()?);
        match self {
            Self::Attach(attach) => attach.run(session),
            Self::List => tell(session, owner()?.get("/v1/agents")?, list),
            Self::Show { name } => tell(session, owner()?.get(&format!("/v1/agents/{name}"))?, show),
            Self::Logs { name } => tell(session, owner()?.get(&format!("/v1/agents/{name}/logs"))?, logs),
            Self::Detach { name } => tell(session, detach(&owner()?, name)?, |_| line(format!("{name} is detached"))),
            Self::Checkpoints => tell(session, owner()?.get("/v1/checkpoints")?, checkpoints),
            Self::Forget { name } => {
                let answer: Accepted = owner()?.post(&format!("/v1/agents/{name}/forget"), &())?;
                tell(session, answer, |_| line(format!("{name} is detached, and its state is dropped")))
            }
            Self::Sdk => tell(session, PYTHON_SDK, lines),
        }
    }
}

fn tell<T: Serialize>(session: &Session, answer: T, in_words: impl FnOnce(T)) -> Result<()> {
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
        return line("No agent is attached here; try `mesh30k agent attach shout -- tr a-z A-Z`.");
    }
    let cells = rows.into_iter().map(|row| {
        vec![
            row.name.to_string(),
            row.agent.to_string(),
            row.skill.to_string(),
            state(&row).to_owned(),
            row.done.to_string(),
            row.failed.to_string(),
            or_dash(row.work_us.map(|(median_us, _)| millis(median_us))),
            row.price_uftns.to_string(),
        ]
    });
    table(&["name", "agent", "skill", "state", "done", "failed", "takes", "price"], &[1, 4, 5, 6, 7], cells.collect());
}

fn checkpoints(rows: Vec<CheckpointRow>) {
    if rows.is_empty() {
        return line("Nothing is kept here: only attached agents have checkpoints.");
    }
    let cells = rows.into_iter().map(|row| {
        let copies = Vec::from_iter(row.copies.iter().map(|node| format!("node {node}"))).join(", ");
        vec![
            or_dash(row.name),
            row.agent.to_string(),
            grouped(row.state_bytes),
            row.state_hash.short(),
            from_now(TimeMs(wall_ms()), row.at),
            if copies.is_empty() { "not of this one yet".to_owned() } else { copies },
        ]
    });
    table(&["name", "agent", "bytes", "state", "saved", "copies"], &[1, 2], cells.collect());
}

fn show(row: AttachedRow) {
    let takes = row.work_us.map(|(p50, p95)| format!("{}, 19 in 20 within {}", millis(p50), millis(p95)));
    line(format!("{} is agent {}, {}", row.name, row.agent, state(&row)));
    line(format!("  skill     {}, {} for {}", row.skill, row.price_uftns, row.skill.unit()));
    line(format!("  slots     {} of {} in use", row.queue_depth, row.slots));
    line(format!("  work      {} done, {} failed", row.done, row.failed));
    line(format!("  takes     {}", or_dash(takes)));
    line(format!("  reliable  {} (a newcomer begins at 90)", percent(row.reliability_ppm)));
    line(format!("  energy    {:?}, as declared", row.energy).to_lowercase());
}

fn logs(rows: Vec<LogRow>) {
    for LogRow { at, text } in rows {
        line(format!("{}:{:02}:{:02}Z  {text}", units::hour(at), at.0 / 60_000 % 60, at.0 / 1_000 % 60));
    }
}
