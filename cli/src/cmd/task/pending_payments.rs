//! A task ends before it is paid. A command that needs the payment on the ledger waits for it here.

use anyhow::Result;
use mesh30k_api::tasks::TaskFilter;
use mesh30k_client::ApiClient;
use mesh30k_runtime::clock::monotonic;
use mesh30k_terminal::sentence;

use super::report::is_paying;
use crate::output::note;
use crate::session::Session;

/// Maximum time to wait, so that a halted ledger does not block the command.
const WAIT_MS: u64 = 15_000;
/// Number of newest tasks whose payments are awaited.
const TASKS_MAX: usize = 20;

/// Waits until the user's node has paid for the tasks that have just ended.
pub(crate) fn wait(session: &Session) {
    // A user without a token for the node has no tasks there.
    let Ok(client) = session.home_node() else {
        return;
    };
    if let Err(error) = wait_on(&client) {
        note(format_args!(
            "warning: cannot check for pending payments: {}",
            sentence(&error)
        ));
    }
}

fn wait_on(client: &ApiClient) -> Result<()> {
    let deadline = monotonic().plus_ms(WAIT_MS);
    for mut task in client.list_tasks(&TaskFilter::default(), TASKS_MAX)?.tasks {
        while task.state.has_ended() && is_paying(&task) {
            if monotonic() >= deadline {
                let id = task.id.short();
                note(format_args!(
                    "warning: task {id} is not paid yet, so the ledger does not count it; see \
                     `mesh30k task show {id}`"
                ));
                return Ok(());
            }
            task = client.poll_task(&task.id, task.version)?;
        }
    }
    Ok(())
}
