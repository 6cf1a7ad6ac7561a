//! `mesh30k task list`: the newest tasks that match a filter.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use clap::Args;
use mesh30k_api::tasks::{NamePattern, PartStatus, TaskFilter, TaskPage, TaskState, TaskStatus};
use mesh30k_client::in_parallel;
use mesh30k_client::via::TASKS_MAX;
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{count, from_now, grouped, or_dash};
use mesh30k_types::agent_name::AgentName;

use super::delivery::progress::failed_once;
use super::report::{program, state};
use super::request::one_of;
use super::via;
use crate::member_names::MemberNames;
use crate::output::note;
use crate::progress::time_left;
use crate::render::Output;
use crate::session::Session;

/// The default number of rows in the table.
const ROWS_DEFAULT: usize = 100;
const STATES: &[&str] = &[
    "queued",
    "running",
    "done",
    "failed",
    "cancelled",
    "damaged",
];

/// Arguments of `task list`.
#[derive(Args)]
pub(crate) struct List {
    /// List only tasks in this state; `failed` includes non-zero exit codes.
    #[arg(long, value_parser = one_of::<TaskState>(STATES))]
    state: Option<TaskState>,
    /// List only tasks with this name, or unnamed tasks of this program; * and ? are wildcards.
    #[arg(long)]
    name: Option<NamePattern>,
    /// List only the tasks of the token with this name.
    #[arg(long, value_name = "NAME")]
    person: Option<AgentName>,
    /// List only your own tasks.
    #[arg(long, conflicts_with = "person")]
    mine: bool,
    /// List at most this many tasks [default: 100, or all with --json]
    #[arg(long, short = 'n', value_name = "N")]
    limit: Option<usize>,
}

impl List {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let filter = TaskFilter {
            state: self.state,
            name: self.name,
            named: false,
            token: self.person,
            own: self.mine,
        };
        let listing = Listing::fetch(session, &filter, self.limit.unwrap_or(ROWS_DEFAULT))?;
        let page = &listing.page;
        warn_of(&listing.gaps);

        // JSON output has all rows by default, because a script would not notice that some are
        // missing.
        let mut out = if page.older > 0 && self.limit.is_none() {
            let filter = filter.clone();
            let session = session.clone();
            let gaps = listing.gaps.clone();
            Output::lazy(move || {
                let all = Listing::fetch(&session, &filter, usize::MAX)?;
                warn_of(&(&all.gaps - &gaps));
                Ok(all.page.tasks)
            })
        } else {
            Output::new(&page.tasks)
        };

        if !page.tasks.is_empty() {
            let user = |token| session.token_label(token);
            write_table(
                &mut out,
                &listing,
                &MemberNames::of(session),
                user,
                TimeMs(wall_ms()),
            );
        }

        match (page.tasks.len(), page.older) {
            (0, 0) if filter == TaskFilter::default() => {
                out.hint("This node has no tasks; start one with `mesh30k run`.");
            }
            (0, 0) => out.hint("No task matches; see all tasks with `mesh30k task list`."),
            (_, 0) => {}
            _ => out.hint(hidden_rows(page, &filter)),
        }
        Ok(out)
    }
}

/// The newest tasks on the user's own node, and on the members that `run --via` has named.
struct Listing {
    page: TaskPage,
    /// The member that keeps each task, unless the user's own node does.
    keepers: BTreeMap<Hash, String>,
    /// Why the tasks of some members are missing.
    gaps: BTreeSet<String>,
}

impl Listing {
    fn fetch(session: &Session, filter: &TaskFilter, limit: usize) -> Result<Self> {
        let home = session.home_node()?;
        let mut page = home.list_tasks(filter, limit)?;
        let mut keepers = BTreeMap::new();
        let mut gaps = BTreeSet::new();

        let members = if filter.token.is_none() {
            via::members(&home)?
        } else {
            Vec::new()
        };
        let answers = in_parallel(&members, |client| {
            client.list_tasks(filter, limit.min(TASKS_MAX))
        });

        for (client, answer) in members.iter().zip(answers) {
            match answer {
                Ok(more) => {
                    let name = via::name(session, client).unwrap_or_default();
                    keepers.extend(more.tasks.iter().map(|task| (task.id, name.clone())));
                    page.older += more.older.min(TASKS_MAX);
                    page.queued += more.queued.min(TASKS_MAX);
                    page.running += more.running.min(TASKS_MAX);
                    page.tasks.extend(more.tasks);
                    page.tasks.sort_by_key(|task| Reverse(task.created));
                }
                Err(error) => {
                    gaps.insert(via::explain(client, &error));
                }
            }
        }

        page.older += page.tasks.len().saturating_sub(limit);
        page.tasks.truncate(limit);
        Ok(Self {
            page,
            keepers,
            gaps,
        })
    }
}

fn warn_of(gaps: &BTreeSet<String>) {
    for gap in gaps {
        note(format_args!(
            "warning: tasks with --via are missing from this list: {gap}"
        ));
    }
}

fn hidden_rows(page: &TaskPage, filter: &TaskFilter) -> String {
    let total = page.tasks.len() + page.older;
    let scope = if *filter == TaskFilter::default() {
        format!(
            "in all ({} queued, {} running)",
            grouped(page.queued as u64),
            grouped(page.running as u64)
        )
    } else {
        "that match".to_owned()
    };
    let hidden = count(page.older, "older task");
    format!(
        "{hidden} not shown, of {} {scope}; add --limit {total} to list all.",
        grouped(total as u64)
    )
}

/// Adds the table. `user` names the token that has submitted a task.
fn write_table(
    out: &mut Output,
    listing: &Listing,
    names: &MemberNames,
    user: impl Fn(AgentName) -> String,
    now: TimeMs,
) {
    let Listing {
        page: TaskPage { tasks, .. },
        keepers,
        ..
    } = listing;

    let rows = tasks.iter().map(|task| {
        vec![
            task.id.short(),
            names.replace_in(&program(task)),
            state(task),
            or_dash(
                (task.parts > 0).then(|| format!("{}/{}", task.progress.finished(), task.parts)),
            ),
            or_dash(task.exit_code),
            or_dash((task.state != TaskState::Damaged).then_some(task.bill.cost_uftns)),
            from_now(now, task.created),
        ]
    });

    let mut headings = vec![
        "task",
        "program",
        "state",
        "parts",
        "exit",
        "cost",
        "submitted",
    ];
    let mut rows: Vec<_> = rows.collect();

    let mut add_unless_empty = |heading, cell: &dyn Fn(&TaskStatus) -> Option<String>| {
        if tasks.iter().any(|task| cell(task).is_some()) {
            headings.push(heading);
            for (row, task) in rows.iter_mut().zip(tasks) {
                row.push(or_dash(cell(task)));
            }
        }
    };
    add_unless_empty("name", &|task| task.name.clone());
    add_unless_empty("person", &|task| task.token.map(&user));
    add_unless_empty("via", &|task| keepers.get(&task.id).cloned());
    add_unless_empty("progress", &|task| {
        progress(task).map(|text| names.replace_in(&text))
    });
    out.table(&headings, &[3, 4, 5], rows);
}

/// Says how an open task is doing, and how many parts of any task have failed.
fn progress(task: &TaskStatus) -> Option<String> {
    let counted = |status| {
        let parts = task.progress.count(status);
        (parts > 0 && task.parts > 1).then(|| format!("{} {status}", grouped(parts.into())))
    };

    let reason = match (&task.reason, task.state) {
        (_, state) if state.has_ended() => None,
        (Some(reason), _) => Some(reason.clone()),
        // The node gives no reason for a task that is new or has just left the backlog, so that
        // `run` stays quiet.
        (None, TaskState::Queued) => Some("waiting to start".to_owned()),
        (None, _) => None,
    };
    let estimate = task.progress.remaining_ms.map(time_left);

    let items = [
        counted(PartStatus::Failed),
        failed_once(task),
        counted(PartStatus::Running),
        estimate,
        reason,
    ];
    items
        .into_iter()
        .flatten()
        .reduce(|all, next| format!("{all}, {next}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::task::fixtures::{self, NOW};

    #[test]
    fn tasks_in_every_state() {
        let ended = |id, state, exit_code, parts| TaskStatus {
            exit_code,
            ..fixtures::task(id, state, parts)
        };
        let tasks = vec![
            fixtures::waiting(),
            fixtures::sweep(),
            ended(1, TaskState::Done, Some(0), &[(PartStatus::Done, 1)]),
            ended(
                2,
                TaskState::Done,
                Some(3),
                &[(PartStatus::Done, 8), (PartStatus::Failed, 2)],
            ),
            ended(
                3,
                TaskState::Cancelled,
                None,
                &[(PartStatus::Stopped, 1), (PartStatus::Unfinished, 4)],
            ),
        ];
        let page = TaskPage {
            tasks,
            ..TaskPage::default()
        };
        let listing = Listing {
            page,
            keepers: BTreeMap::new(),
            gaps: BTreeSet::new(),
        };
        let mut out = Output::empty();
        write_table(
            &mut out,
            &listing,
            &fixtures::names(),
            |token| token.to_string(),
            NOW,
        );
        insta::assert_snapshot!(out.text_transcript());
    }
}
