//! The last step of attaching an agent: waits until the agent appears in its sector's agent
//! registry, then runs a trial task.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::agents::{AttachedRow, TrialRequest};
use mesh30k_api::mesh::{AgentParams, FindParams};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_client::operations::FOUND_MAX;
use mesh30k_ledger::types::Capabilities;
use mesh30k_plans_core::action::{Action, Hazard};
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_terminal::{grouped, millis};

use super::definition::Definition;
use super::skill_and_price;
use crate::member_names::with_names;
use crate::output::note;
use crate::render::announce;
use crate::session::Session;

/// Maximum number of times to poll the agent registry. The total wait equals four heartbeat
/// intervals.
const POLLS_MAX: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of characters shown of the trial's input and output.
const SHOWN_CHARS_MAX: usize = 66;
const FAILED: &str =
    "the trial failed (change its input with --trial-input TEXT, or skip it with --no-trial)";

/// Whether a new agent appeared in the registry, where callers look it up, before the wait ended.
#[derive(Clone, Copy)]
pub(in crate::cmd) enum Readiness {
    Ready,
    Unlisted,
}

impl Readiness {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Unlisted => "attached",
        }
    }
}

/// Describes a newly attached agent, waits until it is listed, and runs its trial if there is an
/// `input`.
pub(super) fn introduce(
    session: &Session,
    owner: &ApiClient,
    row: &AttachedRow,
    definition: &Definition,
    input: Option<&str>,
) -> Result<Readiness> {
    announce(format!(
        "{} is agent {}",
        session.agent_name(row.name, row.owner),
        row.agent
    ));
    if definition.takes_tasks() {
        announce(format!("  skill    {}", skill_and_price(row)));
    }
    if let Some(limit) = row.events_per_hour {
        announce(format!(
            "  events   subscribed, at most {} an hour",
            grouped(u64::from(limit))
        ));
    }
    announce(format!(
        "  allow    {}",
        with_names(session, &row.allow.to_string())
    ));
    if definition.allow.is_none() && !definition.mcp && !row.allow.allows_anyone() {
        announce(
            "           to let others call it, add --allow ACCOUNT or --allow anyone".to_owned(),
        );
    }
    if definition.resident && definition.price.is_none() && row.price_uftns.is_zero() {
        announce(
            "  note     --price and --allow apply, not the values in the program's @agent(...)"
                .to_owned(),
        );
    }
    if definition.person {
        announce("  answers  questions also appear in `mesh30k dashboard`".to_owned());
    }

    if definition.mcp {
        // Plans find the tools of their own node without the registry.
        return show_actions(owner, row).map(|()| Readiness::Ready);
    }

    let readiness = wait_listed(owner, row)?;
    let Some(input) = input else {
        return Ok(readiness);
    };
    run(owner, row, input)?;
    Ok(readiness)
}

/// Prints the actions that an MCP server has added. `?` marks an optional parameter.
fn show_actions(owner: &ApiClient, row: &AttachedRow) -> Result<()> {
    let Catalog { mut actions, .. } = owner.call(routes::PLAN_CATALOG)?;
    actions.retain(|action| {
        action
            .tool
            .as_ref()
            .is_some_and(|tool| tool.agent == row.name.as_str())
    });

    for Action {
        name,
        parameters,
        hazard,
        ..
    } in &actions
    {
        let names = parameters
            .iter()
            .map(|it| format!("{}{}", it.name, if it.is_required { "" } else { "?" }));
        let mark = if *hazard == Hazard::High {
            ""
        } else {
            "  read-only"
        };
        announce(format!(
            "  action   {name}({}){mark}",
            Vec::from_iter(names).join(", ")
        ));
    }

    if let missing @ 1.. = row.tools.saturating_sub(actions.len()) {
        note(format_args!(
            "{missing} tools are left out, because their actions would have the names of other \
             tools."
        ));
    }
    Ok(())
}

/// Waits until the agent is listed in the registry, so that tasks can find it.
pub(in crate::cmd) fn wait_listed(client: &ApiClient, row: &AttachedRow) -> Result<Readiness> {
    for _ in 0..POLLS_MAX {
        if is_listed(client, row)? {
            return Ok(Readiness::Ready);
        }
        thread::sleep(POLL_INTERVAL);
    }
    note("The agent is not listed as active yet; see `mesh30k status`.");
    Ok(Readiness::Unlisted)
}

/// Searches only the agent's cluster, because the mesh may have more agents of this name than one
/// search returns.
fn is_listed(client: &ApiClient, row: &AttachedRow) -> Result<bool> {
    let query = AgentParams {
        agent: Some(row.agent),
        ..AgentParams::default()
    };
    let placed = client.call(routes::MESH_AGENTS.query(&query))?;
    let Some(cluster) = placed.first().map(|placed| placed.cluster) else {
        return Ok(false);
    };

    let wanted = if row.on_event {
        Capabilities::ACTUATE
    } else {
        row.skill.capabilities()
    };
    let search = FindParams {
        capability: Vec::from_iter(wanted.names()).join(","),
        cluster: Some(cluster),
        n: Some(FOUND_MAX),
        ..FindParams::default()
    };

    Ok(client
        .call(routes::FIND_AGENTS.query(&search))?
        .iter()
        .any(|found| (found.agent, found.name) == (row.agent, Some(row.name))))
}

/// Runs one trial task, free of charge. The node discards any state that it saves.
fn run(owner: &ApiClient, row: &AttachedRow, input: &str) -> Result<()> {
    announce(format!("  trial    {}", shown(input)));

    let request = TrialRequest {
        input: input.as_bytes().to_vec(),
    };
    let answer = owner
        .call(routes::TRY_AGENT.at(&row.name).with(&request))
        .context(FAILED)?;

    let output = match std::str::from_utf8(&answer.output) {
        Ok("") => "(empty)".to_owned(),
        Ok(text) => shown(text),
        Err(_) => format!("({} bytes of binary data)", answer.output.len()),
    };
    announce(format!("  answer   {output}"));
    let cost = if answer.price_uftns.is_zero() {
        String::new()
    } else {
        format!("; {} not charged", answer.price_uftns)
    };
    announce(format!("  took     {}{cost}", millis(answer.wall_us)));
    Ok(())
}

/// Returns `text` on one line, truncated to [`SHOWN_CHARS_MAX`] characters.
fn shown(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let more = if text.chars().count() > SHOWN_CHARS_MAX {
        "..."
    } else {
        ""
    };
    text.chars()
        .take(SHOWN_CHARS_MAX)
        .chain(more.chars())
        .collect()
}
