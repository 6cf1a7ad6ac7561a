//! `mesh30k agent`: attaches programs, language models and people to the mesh as agents.

mod attach;
mod checks;
mod definition;
mod log;
mod pool;
mod runner;
mod save;
mod sdk;
mod trial;

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Subcommand;
use mesh30k_api::agents::{AttachedRow, SavedRow};
use mesh30k_api::earnings::AgentEarnings;
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{grouped, millis};
use mesh30k_types::agent_name::AgentName;
use serde::Serialize;

pub(super) use self::attach::parse_allow;
pub(super) use self::definition::{
    MODEL_SLOTS, TIMEOUT_S, TIMEOUT_S_MAX, default_price, restrict_to_owner, saved_allow_list,
};
pub(super) use self::log::print_log;
pub(super) use self::runner::REGISTER_TIMEOUT;
pub(super) use self::save::{local_data_dir, unless_interrupted};
pub(super) use self::trial::wait_listed;
use mesh30k_runner::reaper;
use mesh30k_terminal::{from_now, or_dash};

use crate::member_names::with_names;
use crate::output::percent;
use crate::render::Output;
use crate::session::Session;

const ATTACH_HELP: &str = "Examples:
  mesh30k agent attach poet -- python3 poet.py
  mesh30k agent attach --save poet -- python3 poet.py
  mesh30k agent attach tally --resident -- python3 tally.py
  mesh30k agent attach diary --allow owner -- ./diary
  mesh30k agent attach camera --on-event -- ./shoot.sh
  mesh30k agent attach --model qwen3:8b
  mesh30k agent attach --person anna
  mesh30k agent attach browser --mcp -- npx @playwright/mcp

The program runs once per task. It reads the input from stdin and writes the
result to stdout. It is not sandboxed: it runs with your permissions. All
members of a private mesh may call it, and on a public network only you,
unless you pass --allow.

With --on-event, it runs at each event's target time, with the payload on
stdin. Exit code 0 is success. Exit code 75 states a conflict, with the last
line of stderr as the reason.";

/// Attach and manage agents: programs, models or people.
#[derive(Subcommand)]
pub(crate) enum Agent {
    /// Attach an agent, run a trial task, and serve tasks until Ctrl-C or save the agent.
    #[command(after_help = ATTACH_HELP, override_usage = "mesh30k agent attach [OPTIONS] [NAME] [-- PROGRAM...]")]
    Attach(Box<attach::Attach>),
    /// List this node's attached and saved agents.
    #[command(after_help = "Example: mesh30k agent list")]
    List,
    /// List the checkpoints of this node's agents, and their replicas.
    #[command(after_help = "Example: mesh30k agent checkpoints")]
    Checkpoints,
    /// Show an agent's settings, load, reliability and finished work.
    #[command(after_help = "Example: mesh30k agent show poet")]
    Show { name: AgentName },
    /// Show an agent's recent activity and its program's log output.
    #[command(after_help = "Example: mesh30k agent logs poet --follow")]
    Logs {
        name: AgentName,
        /// Keep printing new lines until Ctrl-C.
        #[arg(long, short)]
        follow: bool,
    },
    /// Detach an agent and delete its saved definition; its running tasks move to other agents.
    #[command(after_help = "Examples:\n  \
        mesh30k agent detach poet\n  \
        mesh30k agent detach poet --delete-state")]
    Detach {
        name: AgentName,
        /// Also delete the agent's state, permanently.
        #[arg(long)]
        delete_state: bool,
    },
    /// Let several members' agents or models share a name (for an operator of a private mesh).
    #[command(after_help = "Examples:\n  \
        mesh30k agent pool qwen3:8b@ben,cyd\n  \
        mesh30k agent pool qwen3:8b --remove")]
    Pool(pool::Pool),
    /// Print the Python SDK as a single file, for use without pip.
    #[command(after_help = "Example: mesh30k agent sdk > mesh30k.py")]
    Sdk,
    /// Run a saved agent until stdin is closed (used by the node).
    #[command(
        hide = true,
        after_help = "Example: mesh30k agent run agents/poet.toml"
    )]
    Run {
        /// The agent's definition.
        file: PathBuf,
    },
    /// Run a program and terminate all its descendants (used by `agent attach`).
    #[command(hide = true, after_help = "Example: mesh30k agent reaper -- sleep 1")]
    Reaper {
        /// Read the start time from stdin, and give this file to the program as its stdin.
        #[arg(long, value_name = "FILE")]
        gated_input: Option<PathBuf>,
        /// The program to run.
        path: String,
        /// The program's arguments.
        arguments: Vec<String>,
    },
}

/// One agent in the JSON output of `agent list` and `agent show`. A saved agent that cannot start
/// is not attached.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    attached: Option<&'a AttachedRow>,
    /// Set only if `attached` does not provide it.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<AgentName>,
    saved: Option<&'a SavedRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    earnings: Option<AgentEarnings>,
}

impl Agent {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let owner = || anyhow::Ok(session.client()?.as_owner()?);
        match self {
            Self::Attach(attach) => attach.run(session),
            Self::List => list(session, &owner()?),
            Self::Checkpoints => checkpoints(&owner()?),
            Self::Show { name } => show(session, &owner()?, name),
            Self::Logs { name, follow } => {
                print_log(&owner()?, routes::AGENT_LOG.at(&name), follow)
            }
            Self::Detach {
                name,
                delete_state: false,
            } => {
                let answer = owner()?.call(routes::DETACH_AGENT.at(&name))?;
                Ok(Output::new(&answer).with_line(format!("{name} is detached")))
            }
            Self::Detach {
                name,
                delete_state: true,
            } => {
                let answer = owner()?.call(routes::FORGET_AGENT.at(&name))?;
                Ok(Output::new(&answer)
                    .with_line(format!("{name} is detached and its state is deleted")))
            }
            Self::Pool(pool) => pool.run(session),
            Self::Sdk => Ok(Output::text_document(&sdk::single_file())),
            Self::Run { file } => runner::run_saved(session, &file),
            Self::Reaper {
                gated_input,
                path,
                arguments,
            } => reaper::run(&path, &arguments, gated_input.as_deref()),
        }
    }
}

fn skill_and_price(row: &AttachedRow) -> String {
    if !row.takes_calls() {
        return "none; it only acts on events".to_owned();
    }
    let AttachedRow {
        skill,
        price_uftns: price,
        ..
    } = *row;
    if price.is_zero() {
        format!("{skill}, free")
    } else {
        format!("{skill}, {price} for {}", skill.unit())
    }
}

fn skill_and_subscription(row: &AttachedRow) -> String {
    match (row.takes_calls(), row.on_event) {
        (false, _) => "events".to_owned(),
        (true, true) => format!("{}+events", row.skill),
        (true, false) => row.skill.to_string(),
    }
}

const fn state(row: &AttachedRow) -> &'static str {
    match (row.is_present, row.queue_depth) {
        _ if row.failure.is_some() || row.model_failure.is_some() => "failing",
        (false, _) => "away",
        _ if row.breaker.is_some() => "tripped",
        (true, 0) => "idle",
        (true, _) => "working",
    }
}

fn list(session: &Session, owner: &ApiClient) -> Result<Output> {
    let (saved, attached) = save::list(owner)?;
    let saved_as = |name: AgentName| saved.iter().find(|row| row.name == name);

    let absent: Vec<&SavedRow> = saved
        .iter()
        .filter(|it| attached.iter().all(|row| row.name != it.name))
        .collect();

    let listed_present = attached.iter().map(|row| Listed {
        attached: Some(row),
        name: None,
        saved: saved_as(row.name),
        earnings: None,
    });
    let listed_absent = absent.iter().map(|it| Listed {
        attached: None,
        name: Some(it.name),
        saved: Some(*it),
        earnings: None,
    });
    let mut out = Output::new(&Vec::from_iter(listed_present.chain(listed_absent)));

    if attached.is_empty() && saved.is_empty() {
        out.line(
            "No agents are attached to this node. Try `mesh30k agent attach shout -- tr a-z A-Z`.",
        );
        return Ok(out);
    }

    let present = attached.iter().map(|row| {
        vec![
            session.agent_name(row.name, row.owner),
            row.agent.to_string(),
            skill_and_subscription(row),
            (if saved_as(row.name).is_some_and(|it| it.failure.is_some()) {
                "failing"
            } else {
                state(row)
            })
            .to_owned(),
            row.done.to_string(),
            row.failed.to_string(),
            or_dash(row.work_us.map(|(median_us, _)| millis(median_us))),
            crate::units::price(row.price_uftns),
            (if saved_as(row.name).is_some() {
                "yes"
            } else {
                "no"
            })
            .to_owned(),
            with_names(session, &row.allow.to_string()),
        ]
    });

    let absent = absent.iter().map(|it| {
        let state = match it.failure {
            Some(_) => "failing",
            None => "starting",
        };
        [
            it.name.as_str(),
            "-",
            "-",
            state,
            "-",
            "-",
            "-",
            "-",
            "yes",
            "-",
        ]
        .map(str::to_owned)
        .to_vec()
    });

    out.table(
        &[
            "name", "agent", "skill", "state", "done", "failed", "median", "price", "saved",
            "allow",
        ],
        &[1, 4, 5, 6, 7],
        present.chain(absent).collect(),
    );

    for SavedRow { name, failure, .. } in &saved {
        if let Some(reason) = failure {
            out.line(format!(
                "{name} is failing and is being restarted: {reason}"
            ));
        }
    }
    for AttachedRow {
        name,
        breaker,
        model_failure,
        ..
    } in &attached
    {
        if let Some(reason) = model_failure {
            out.line(format!("{name} is failing: {reason}"));
        }
        if let Some(state) = breaker {
            out.line(format!("{name}: {state}; see `mesh30k agent logs {name}`"));
        }
    }
    out.lines(attached.iter().filter_map(context_line));

    Ok(out)
}

/// Describes an agent's shared context, if it or another agent with its name has one.
fn context_line(AttachedRow { name, context, .. }: &AttachedRow) -> Option<String> {
    let current = match context.current {
        Some(hash) => format!("context {}", hash.short()),
        None => "no context".to_owned(),
    };

    let remark = match (context.missed, &context.failure) {
        (Some(missed), Some(failure)) => {
            format!(", and cannot catch up with {}: {failure}", missed.short())
        }
        (Some(missed), None) => format!(
            ", and gets no work until it has caught up with {}",
            missed.short()
        ),
        (None, _) if context.differs => format!(", which differs from another agent named {name}"),
        (None, _) if context.current.is_some() => String::new(),
        (None, _) => return None,
    };

    Some(format!("{name} has {current}{remark}"))
}

fn checkpoints(owner: &ApiClient) -> Result<Output> {
    let rows = owner.call(routes::CHECKPOINTS)?;
    let mut out = Output::new(&rows);
    if rows.is_empty() {
        return Ok(
            out.with_line("No checkpoints on this node. Only attached agents have checkpoints.")
        );
    }

    let cells = rows.into_iter().map(|row| {
        let copies =
            Vec::from_iter(row.copies.iter().map(|node| format!("node {node}"))).join(", ");
        vec![
            or_dash(row.name),
            row.agent.to_string(),
            grouped(row.state_bytes),
            row.state_hash.short(),
            from_now(TimeMs(wall_ms()), row.at),
            if copies.is_empty() {
                "not replicated yet".to_owned()
            } else {
                copies
            },
        ]
    });

    out.table(
        &["name", "agent", "bytes", "state", "saved", "replicas"],
        &[1, 2],
        cells.collect(),
    );
    Ok(out)
}

fn show(session: &Session, owner: &ApiClient, name: AgentName) -> Result<Output> {
    let (saved, attached) = save::list(owner)?;
    let saved = saved.iter().find(|row| row.name == name);
    if let Some(SavedRow {
        failure: Some(reason),
        file,
        ..
    }) = saved
        && attached.iter().all(|row| row.name != name)
    {
        bail!(
            "{name} is saved in {}, but cannot start: {reason}",
            file.display()
        );
    }

    let row = owner.call(routes::AGENT.at(&name))?;
    let earnings = owner.call(routes::AGENT_EARNINGS.at(&name))?;
    let mut out = Output::new(&Listed {
        attached: Some(&row),
        name: None,
        saved,
        earnings: Some(earnings),
    });

    let duration = row
        .work_us
        .map(|(p50, p95)| format!("median {}, p95 {}", millis(p50), millis(p95)));
    out.line(format!(
        "{} is agent {}, {}",
        session.agent_name(row.name, row.owner),
        row.agent,
        state(&row)
    ));

    if let Some(description) = &row.description {
        out.line(format!("  purpose   {description}"));
    }
    if let Some(schema) = &row.input_schema {
        out.line(format!("  input     {schema}"));
    }
    out.line(format!(
        "  allow     {}",
        with_names(session, &row.allow.to_string())
    ));
    out.line(format!("  skill     {}", skill_and_price(&row)));
    if !row.checks.is_empty() {
        out.line(format!(
            "  checks    {}",
            Vec::from_iter(row.checks.iter().map(ToString::to_string)).join(", ")
        ));
    }
    if let Some(state) = &row.breaker {
        out.line(format!("  breaker   {state}"));
    }

    if let Some(limit) = row.events_per_hour {
        out.line(format!(
            "  events    subscribed, at most {} an hour",
            grouped(u64::from(limit))
        ));
    }
    if let Some((median_us, p95_us)) = row.prepare_us {
        out.line(format!(
            "  prepares  median {}, p95 {}",
            millis(median_us),
            millis(p95_us)
        ));
    }
    if row.tools > 0 {
        out.line(format!(
            "  tools     {}; see `mesh30k plan actions`",
            row.tools
        ));
    }

    if row.takes_calls() {
        out.line(format!(
            "  slots     {} of {} in use",
            row.queue_depth, row.slots
        ));
        out.line(format!("  duration  {}", or_dash(duration)));
    }
    out.line(format!(
        "  work      {} done, {} failed",
        row.done, row.failed
    ));
    out.line(match row.reliability_ppm.map(percent) {
        None => "  reliable  no data in the last hour".to_owned(),
        Some(score) => {
            format!("  reliable  {score} (a score for the last hour's work; it starts at 90 %)")
        }
    });
    out.line(format!("  energy    {:?} (self-declared)", row.energy).to_lowercase());

    let income = Uftns(earnings.total.income_uftns);
    let parts = grouped(earnings.total.parts);
    if !income.is_zero() || session.members().is_empty() {
        let since = from_now(TimeMs(wall_ms()), earnings.since);
        out.line(format!(
            "  earned    {income} for {parts} paid tasks since {since}"
        ));
    }

    if let Some(it) = saved {
        out.line(format!("  saved     {}", it.file.display()));
    }
    let failure = saved
        .and_then(|it| it.failure.as_ref())
        .or(row.failure.as_ref())
        .or(row.model_failure.as_ref());
    if let Some(reason) = failure {
        out.line(format!("  failure   {reason}"));
    }
    Ok(out)
}
