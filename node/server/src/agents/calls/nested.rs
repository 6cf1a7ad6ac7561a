//! Nested calls: the calls that an agent makes while it answers a parent call.

use mesh30k_agents::ParentCall;
use mesh30k_agents_core::CALL_DEPTH_MAX;
use mesh30k_api::tasks::TaskOptions;
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_tasks::Task;

use crate::http::problem::ApiError;

/// Gives a call the parent's callers and at most the parent's remaining time.
pub(super) fn inherit(options: &mut TaskOptions, parent: &ParentCall) -> Result<(), ApiError> {
    if parent.callers.len() > CALL_DEPTH_MAX {
        return Err(ApiError::refused(format!(
            "this call would have depth {}, but the limit is {CALL_DEPTH_MAX}; call the agents one \
             after another",
            parent.callers.len()
        )));
    }

    let remaining_ms = parent
        .deadline
        .map(|deadline| deadline.since_ms(TimeMs(clock::wall_ms())));
    if remaining_ms == Some(0) {
        return Err(ApiError::conflict(
            "the parent call's deadline has passed; stop working on it",
        ));
    }

    options.timeout_ms = options.timeout_ms.into_iter().chain(remaining_ms).min();
    options.callers.clone_from(&parent.callers);
    Ok(())
}

/// Returns the task id for the idempotency key `id` within the parent `key`.
///
/// A parent call that is retried gets the results that it has already paid for. It gets a new id
/// for each call that failed or was cancelled with the earlier attempt.
pub(super) fn task_id(id: Hash, key: Hash, find: impl Fn(Hash) -> Option<Task>) -> Hash {
    let is_spent = |task: Task| {
        let has_succeeded = task
            .part(0)
            .is_some_and(|part| part.result.as_ref().is_some_and(|it| it.exit.code() == 0));
        task.status().state.has_ended() && !has_succeeded
    };

    let mut id = id;
    // The node remembers a limited number of tasks, so this loop ends.
    loop {
        id = Hash::derive(
            "mesh30k nested call id v1",
            &[id.as_bytes(), key.as_bytes()],
        );
        if !find(id).is_some_and(is_spent) {
            return id;
        }
    }
}

/// Cancels `task` if its parent ends first.
pub(super) async fn cancel_with(mut parent: ParentCall, task: Task) {
    tokio::select! {
        _ = task.settled() => {}
        () = parent.ended() => drop(task.cancel().await),
    }
}
