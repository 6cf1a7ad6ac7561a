//! `mesh30k task cancel`: cancels tasks by id, or all that match a filter.

use anyhow::Result;
use clap::{ArgGroup, Args};
use mesh30k_api::tasks::{CancelRequest, NamePattern, TaskFilter, TaskState};
use mesh30k_client::ApiClient;
use mesh30k_terminal::count;
use mesh30k_types::agent_name::AgentName;

use super::request::one_of;
use super::{id_prefix, report, run};
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// Arguments of `task cancel`.
#[derive(Args)]
#[command(group(ArgGroup::new("tasks").args(["id", "state", "name", "person", "all"]).required(true).multiple(true)))]
pub(crate) struct Cancel {
    /// Task ids, or unique prefixes of them.
    #[arg(value_parser = id_prefix, conflicts_with_all = ["state", "name", "person", "all"])]
    id: Vec<String>,
    /// Cancel the tasks in this state.
    #[arg(long, value_parser = one_of::<TaskState>(&["queued", "running"]))]
    state: Option<TaskState>,
    /// Cancel the tasks with this name, or the unnamed tasks of this program; * and ? are wildcards.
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
        let client = session.home_node()?;
        let filter = TaskFilter { state: self.state, name: self.name, token: self.person, own: self.person.is_none() };
        let request = match self.id.as_slice() {
            [] => CancelRequest::Filter(filter),
            [id] => return cancel_one(&client, id),
            _ => CancelRequest::Ids(self.id),
        };
        let answer = client.cancel_tasks(&request)?;
        let mut out = Output::new(&answer);
        out.line(format!("cancelled {}", count(answer.cancelled.len(), "task")));
        if answer.cancelled.is_empty() {
            out.hint("No selected task is queued or running; see `mesh30k task list`.");
        }
        Ok(out)
    }
}

/// Cancels one task, waits for its refund, and reports its bill.
fn cancel_one(client: &ApiClient, prefix: &str) -> Result<Output> {
    let task = client.find_task(prefix)?;
    if task.is_settled {
        note("The task has already ended, so there is nothing to cancel.");
    }
    let task = run::cancel(client, &task.id)?;
    let mut out = Output::new(&task).with_line(report::cancelled(&task));
    // The hint is optional, so a failed request must not hide the bill.
    if report::has_stopped_parts(client, &task).unwrap_or(false) {
        out.hint(report::stopped_hint(&task));
    }
    Ok(out)
}
