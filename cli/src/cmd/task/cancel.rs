//! `mesh30k task cancel`: cancels tasks by id or name, or all that match a filter.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use clap::{ArgGroup, Args};
use mesh30k_api::tasks::{CancelAnswer, CancelRequest, NamePattern, TaskFilter, TaskState};
use mesh30k_client::ApiClient;
use mesh30k_terminal::count;
use mesh30k_types::agent_name::AgentName;

use super::request::one_of;
use super::{lookup, report, run, via};
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// Arguments of `task cancel`.
#[derive(Args)]
#[command(group(ArgGroup::new("tasks").args(["id", "state", "name", "person", "all"]).required(true).multiple(true)))]
pub(crate) struct Cancel {
    /// Task ids, unique prefixes of them, or names; a name selects only your newest task with it.
    #[arg(value_name = "TASK", value_parser = lookup::parse)]
    #[arg(conflicts_with_all = ["state", "name", "person", "all"])]
    id: Vec<String>,
    /// Cancel the tasks in this state.
    #[arg(long, value_parser = one_of::<TaskState>(&["queued", "running"]))]
    state: Option<TaskState>,
    /// Cancel the tasks with this name, or the unnamed tasks of this program; * and ? are
    /// wildcards.
    #[arg(long)]
    name: Option<NamePattern>,
    /// Cancel the tasks of the token with this name, instead of your own.
    #[arg(long, value_name = "NAME")]
    person: Option<AgentName>,
    /// Cancel all queued and running tasks.
    #[arg(long, conflicts_with_all = ["state", "name"])]
    all: bool,
}

impl Cancel {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        if let [id] = self.id.as_slice() {
            return cancel_one(session, id);
        }

        let mut answer = CancelAnswer {
            cancelled: Vec::new(),
        };
        let mut failures = Vec::new();
        for (client, request) in self.requests(session)? {
            match client.cancel_tasks(&request) {
                Ok(more) => answer.cancelled.extend(more.cancelled),
                Err(error) if client.via().is_some() => {
                    failures.push(via::explain(&client, &error))
                }
                Err(error) => return Err(error.into()),
            }
        }

        let mut out = Output::new(&answer);
        out.line(format!(
            "cancelled {}",
            count(answer.cancelled.len(), "task")
        ));
        if !failures.is_empty() {
            out.fail(anyhow!(
                "tasks with --via may still run: {}",
                failures.join("; ")
            ));
        } else if answer.cancelled.is_empty() {
            out.hint("No selected task is queued or running; see `mesh30k task list`.");
        }
        Ok(out)
    }

    /// Returns one request for each node that may keep selected tasks, starting with the user's
    /// own.
    fn requests(self, session: &Session) -> Result<Vec<(ApiClient, CancelRequest)>> {
        if self.id.is_empty() {
            let home = session.home_node()?;
            let members = if self.person.is_none() {
                via::members(&home)?
            } else {
                Vec::new()
            };
            let filter = TaskFilter {
                state: self.state,
                name: self.name,
                named: false,
                token: self.person,
                own: self.person.is_none(),
            };
            let clients = [home].into_iter().chain(members);
            return Ok(clients
                .map(|client| (client, CancelRequest::Filter(filter.clone())))
                .collect());
        }

        let mut by_member = BTreeMap::new();
        for text in &self.id {
            let (client, task) = lookup::find(session, text)?;
            let member = client.via().map(|via| via.member);
            by_member
                .entry(member)
                .or_insert((client, Vec::new()))
                .1
                .push(task.id.to_string());
        }
        Ok(by_member
            .into_values()
            .map(|(client, ids)| (client, CancelRequest::Ids(ids)))
            .collect())
    }
}

/// Cancels one task, waits until its results are paid, and reports its bill.
fn cancel_one(session: &Session, text: &str) -> Result<Output> {
    let (client, task) = lookup::find(session, text)?;
    if task.state.has_ended() {
        note("The task has already ended, so there is nothing to cancel.");
    }
    let task = run::cancel(&client, &task.id)?;
    let mut out = Output::new(&task);
    out.lines(report::cancelled(&task).lines());
    // The hint is optional, so a failed request must not hide the bill.
    if report::has_stopped_parts(&client, &task).unwrap_or(false) {
        out.hint(report::stopped_hint(&task));
    }
    Ok(out)
}
