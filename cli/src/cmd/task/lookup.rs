//! Resolves the task argument of a command: an id, a prefix of an id, or a name.
//!
//! A name stands for the caller's own newest task of that name. A text of eight or more digits that
//! starts an id is always that id, so the ids that commands print always work. A shorter text is
//! refused if it is both a name and the start of another task's id.

use std::cmp::Reverse;

use anyhow::{Result, bail};
use mesh30k_api::tasks::{TaskFilter, TaskStatus, check_name};
use mesh30k_client::{ApiClient, ClientError};

use super::{id_prefix, via};
use crate::output::note;
use crate::session::Session;

/// The number of digits in an id as commands print it.
const SHORT_ID_DIGITS: usize = 8;

/// A task, and a client for the node that keeps it.
type Found = (ApiClient, TaskStatus);

/// The newest task of a name.
struct Named {
    found: Found,
    /// The number of the caller's tasks with that name.
    count: usize,
}

/// Parses a task argument. Every id is also a valid name.
pub(super) fn parse(text: &str) -> Result<String> {
    if check_name(text).is_err() {
        bail!("use a task's id or its exact name; see `mesh30k task list`");
    }
    Ok(text.to_owned())
}

/// Returns the task that `text` stands for.
pub(super) fn find(session: &Session, text: &str) -> Result<Found> {
    let Ok(prefix) = id_prefix(text) else {
        return match find_named(session, text)? {
            Some(named) => Ok(named.choose(text)),
            None => bail!("you have no task named `{text}`; see `mesh30k task list`"),
        };
    };

    let by_id = via::find(session, &prefix);
    let is_id = !by_id.as_ref().is_err_and(is_unknown);
    if is_id && prefix.len() >= SHORT_ID_DIGITS {
        return by_id;
    }
    let Some(named) = find_named(session, text)? else {
        return by_id;
    };

    let (_, task) = &named.found;
    if is_id && !by_id.is_ok_and(|(_, other)| other.id == task.id) {
        bail!(
            "`{text}` is ambiguous: it is the name of task {}, and the start of another task's \
             id; use an id from `mesh30k task list`",
            task.id.short()
        );
    }
    Ok(named.choose(text))
}

fn find_named(session: &Session, name: &str) -> Result<Option<Named>> {
    let home = session.home_node()?;
    let filter = TaskFilter {
        name: Some(name.parse()?),
        named: true,
        own: true,
        ..TaskFilter::default()
    };
    let mut page = home.list_tasks(&filter, 1)?;
    let at_home = page.tasks.pop();

    // Only this user's own records name the tasks on other members. A member could claim a name in
    // order to receive the inputs of a retry.
    let mut recorded = Vec::new();
    for client in via::members(&home)? {
        let Some(via) = client.via() else { continue };
        for (created, id) in via.named(name)? {
            recorded.push((created, id, client.clone()));
        }
    }
    recorded.sort_by_key(|(created, ..)| Reverse(*created));

    let mut count = page.older + usize::from(at_home.is_some()) + recorded.len();
    for (created, id, client) in recorded {
        if at_home.as_ref().is_some_and(|task| task.created > created) {
            break;
        }
        match client.task(&id).map_err(anyhow::Error::from) {
            Ok(task) => {
                let found = (client, task);
                return Ok(Some(Named { found, count }));
            }
            // The member has refused the task, or has forgotten it.
            Err(error) if is_unknown(&error) => count -= 1,
            Err(error) => {
                return Err(error.context(format!("task {} was submitted with --via", id.short())));
            }
        }
    }

    Ok(at_home.map(|task| Named {
        found: (home, task),
        count,
    }))
}

impl Named {
    /// Returns the task, and tells the user which it is if the name has several.
    fn choose(self, name: &str) -> Found {
        if self.count > 1 {
            note(format_args!(
                "using task {}, the newest of {} named `{name}`",
                self.found.1.id.short(),
                self.count
            ));
        }
        self.found
    }
}

fn is_unknown(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Refused(problem)) if problem.status == 404)
}
