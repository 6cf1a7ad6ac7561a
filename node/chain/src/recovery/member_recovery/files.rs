//! The request and answer files that `mesh30k node recover` exchanges with the node.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mesh30k_ledger::types::{Height, MemberName, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_runtime::private_file::{self, FileError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::plan::RecoveryPlan;

const REQUEST_FILE: &str = "recover-request.json";
const ANSWER_FILE: &str = "recover-answer.json";
/// Time that the command waits for an answer. The node ignores an older request, because nobody
/// waits for it.
const ANSWER_TIMEOUT_MS: u64 = 120_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the node's owner asks for.
#[derive(Debug, Serialize, Deserialize)]
pub enum Action {
    /// Recover the mesh on this node.
    Recover {
        /// Whether to skip the checks that depend on other members, or to recover without being an
        /// operator.
        is_forced: bool,
        /// The plan that the user confirmed. `None` asks for a plan and changes nothing.
        confirmed: Option<RecoveryPlan>,
    },
    /// Follow the branch of this member.
    Accept(MemberName),
    /// Serve these members again, although they were not kept at a restore.
    Readmit(Vec<MemberName>),
    /// Restart a public network on its only validator.
    Restart {
        /// Whether to continue although other nodes have blocks that this one lacks.
        is_forced: bool,
    },
    /// Follow the restart that has stopped this node of a public network.
    AcceptRestart,
}

/// The result of an [`Action`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The plan of a recovery. It was executed if the request confirmed it.
    Plan(RecoveryPlan),
    /// The node serves the members again.
    Readmitted,
    /// The public network continues after this block.
    Restarted(Height),
    /// The node follows the accepted branch.
    Accepted {
        /// Whether the node stops, because it must set its ledger aside.
        must_restart: bool,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    /// The time of the request, which also identifies it.
    pub(super) sent: TimeMs,
    pub(super) action: Action,
}

#[derive(Serialize, Deserialize)]
struct Answer {
    sent: TimeMs,
    outcome: Result<Reply, String>,
}

/// The reason why [`ask`] returned no reply.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The node refused, for the given reason.
    #[error("{0}")]
    Refused(String),
    #[error(
        "the node stopped before it answered; nothing was lost, so run `mesh30k node recover` again"
    )]
    Stopped,
    #[error("the node did not answer within {} s; restart it, and run `mesh30k node recover` again", ANSWER_TIMEOUT_MS / 1_000)]
    Timeout,
    #[error(transparent)]
    File(#[from] FileError),
}

/// Asks the node with the data directory `dir` to carry out `action`. Blocks until the node answers
/// or `is_running` returns `false`.
pub fn ask(dir: &Path, action: Action, is_running: impl Fn() -> bool) -> Result<Reply, AskError> {
    let sent = TimeMs(clock::wall_ms());
    let started = clock::monotonic();
    private_file::save(&dir.join(REQUEST_FILE), &Request { sent, action })?;

    let error = loop {
        // Check whether the node runs before looking for the answer, because it may answer and then
        // stop.
        let was_running = is_running();
        if let Some(answer) =
            take::<Answer>(&dir.join(ANSWER_FILE)).filter(|answer| answer.sent == sent)
        {
            return answer.outcome.map_err(AskError::Refused);
        }
        if !was_running {
            break AskError::Stopped;
        }
        if clock::monotonic().since_ms(started) > ANSWER_TIMEOUT_MS {
            break AskError::Timeout;
        }
        std::thread::sleep(POLL_INTERVAL);
    };

    // Withdraw the request, unless the node has already taken it.
    fs::remove_file(dir.join(REQUEST_FILE)).ok();
    Err(error)
}

/// Removes and returns the pending request, unless it has expired.
pub(super) fn take_request(dir: &Path, now: TimeMs) -> Option<Request> {
    take::<Request>(&dir.join(REQUEST_FILE))
        .filter(|request| now.0.abs_diff(request.sent.0) <= ANSWER_TIMEOUT_MS)
}

pub(super) fn answer(
    dir: &Path,
    sent: TimeMs,
    outcome: Result<Reply, String>,
) -> Result<(), FileError> {
    private_file::save(&dir.join(ANSWER_FILE), &Answer { sent, outcome })
}

/// Reads and deletes a file, so that its message is handled at most once.
fn take<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let bytes = fs::read(path).ok()?;
    fs::remove_file(path).ok()?;
    serde_json::from_slice(&bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_request_is_never_carried_out() {
        let dir = tempfile::tempdir().unwrap();
        let action = || Action::Recover {
            is_forced: false,
            confirmed: None,
        };
        assert!(matches!(
            ask(dir.path(), action(), || false),
            Err(AskError::Stopped)
        ));
        assert!(take_request(dir.path(), TimeMs(clock::wall_ms())).is_none());
        for (now_ms, is_taken) in [(ANSWER_TIMEOUT_MS + 1, false), (1, true)] {
            private_file::save(
                &dir.path().join(REQUEST_FILE),
                &Request {
                    sent: TimeMs(0),
                    action: action(),
                },
            )
            .unwrap();
            assert_eq!(take_request(dir.path(), TimeMs(now_ms)).is_some(), is_taken);
            assert!(
                take_request(dir.path(), TimeMs(1)).is_none(),
                "a request is taken once"
            );
        }
    }
}
