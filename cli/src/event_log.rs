//! Follows a node's event log by long polling, for `node logs --follow` and `gov watch`.
//!
//! A cursor makes each entry arrive once. The follower outlasts a restart of the node, and reports
//! a restart or a gap as an entry of its own.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use mesh30k_api::event_log::{Change, ChangeKind, Cursor, EventLogPage, NextChanges};
use mesh30k_api::routes;
use mesh30k_client::gateway::GatewayError;
use mesh30k_client::{ApiClient, ClientError, REQUEST_TIMEOUT};
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;

use crate::output::note;
use crate::render::{Output, emit};

/// Duration of one long poll. It is shorter than [`REQUEST_TIMEOUT`].
const WAIT_MS: u64 = 20_000;
/// Pause between requests to a node that is down or starting.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Number of such requests before the command fails. They take at least ten minutes.
const RETRIES_MAX: u32 = 600;

/// A position in a node's event log.
pub(crate) struct Follower {
    client: ApiClient,
    cursor: Cursor,
    is_wanted: fn(ChangeKind) -> bool,
}

impl Follower {
    /// Starts at the end of the log. Also returns the wanted entries before that, oldest first.
    pub(crate) fn start(
        client: ApiClient,
        is_wanted: fn(ChangeKind) -> bool,
    ) -> Result<(Self, Vec<Change>)> {
        if client.is_gateway() {
            note("Not proved: these entries. `mesh30k gov show ID` proves a proposal's state.");
        }
        let mut page = client.call(routes::EVENT_LOG_NEXT.query(&NextChanges::default()))?;
        page.changes.retain(|change| is_wanted(change.kind));
        let follower = Self {
            client,
            cursor: page.next,
            is_wanted,
        };
        Ok((follower, page.changes))
    }

    /// Waits for the next entries. Returns none if nothing happens for a while.
    pub(crate) fn wait(&mut self) -> Result<Vec<Change>> {
        let query = NextChanges {
            run: self.cursor.run,
            after: self.cursor.after,
            wait_ms: WAIT_MS,
        };
        let page = retry_while_down(|| {
            self.client
                .call_within(routes::EVENT_LOG_NEXT.query(&query), REQUEST_TIMEOUT)
        })?;
        let previous = std::mem::replace(&mut self.cursor, page.next);
        Ok(with_notices(
            previous,
            page,
            self.is_wanted,
            TimeMs(wall_ms()),
        ))
    }
}

/// Repeats `request` while the node is down, starting or overloaded.
pub(crate) fn retry_while_down<T>(request: impl Fn() -> Result<T, ClientError>) -> Result<T> {
    for attempt in 0..RETRIES_MAX {
        match request() {
            Err(error) if is_temporary(&error) => {
                if attempt == 0 {
                    note(match error {
                        ClientError::Gateway(_) => "No gateway is available. Waiting for one.",
                        _ => "The node is not available. Waiting for it.",
                    });
                }
                thread::sleep(RETRY_PAUSE);
            }
            result => return Ok(result?),
        }
    }
    Ok(request()?)
}

fn is_temporary(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } | ClientError::Gateway(GatewayError::NoAnswer { .. }) => {
            true
        }
        ClientError::Refused(problem) => matches!(problem.status, 429 | 502..=504),
        _ => false,
    }
}

/// Returns the wanted entries of a page, after a notice of a restart and of each gap.
fn with_notices(
    previous: Cursor,
    page: EventLogPage,
    is_wanted: fn(ChangeKind) -> bool,
    now: TimeMs,
) -> Vec<Change> {
    let mut changes = Vec::new();
    if page.next.run != previous.run {
        let reason = "the node has restarted, so changes from that time may be missing, and \
                      freezes in force are listed again";
        changes.push(notice(now, "restarted", reason.to_owned()));
    }
    for kind in page.missed.into_iter().filter(|kind| is_wanted(*kind)) {
        let reason = format!(
            "the node discarded {} entries before this command read them",
            kind.name()
        );
        changes.push(notice(now, "gap", reason));
    }

    changes.extend(page.changes.into_iter().filter(|it| is_wanted(it.kind)));
    changes
}

fn notice(at: TimeMs, state: &str, reason: String) -> Change {
    Change {
        sequence: 0,
        at,
        kind: ChangeKind::Log,
        subject: "log".to_owned(),
        state: state.to_owned(),
        reason,
        is_warning: true,
        proposal: None,
    }
}

/// Prints an entry as one line of text or JSON.
pub(crate) fn print(change: &Change) -> Result<()> {
    let Change {
        at,
        subject,
        state,
        reason,
        ..
    } = change;
    emit(Output::new(change).with_line(format_args!("{at}  {subject}  {state}  {reason}")))?;

    // A command that never ends must notice that its output is lost.
    crate::output::complete()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states(run: u64, missed: ChangeKind) -> Vec<String> {
        let entry = |kind, state| Change {
            kind,
            ..notice(TimeMs(0), state, String::new())
        };
        let page = EventLogPage {
            changes: vec![
                entry(ChangeKind::Breaker, "closed"),
                entry(ChangeKind::Freeze, "frozen"),
            ],
            missed: vec![missed],
            next: Cursor { run, after: 9 },
        };
        let previous = Cursor { run: 1, after: 2 };
        with_notices(previous, page, ChangeKind::is_governance, TimeMs(0))
            .into_iter()
            .map(|change| change.state)
            .collect()
    }

    #[test]
    fn restart_and_gap_are_reported_before_the_entries() {
        assert_eq!(states(2, ChangeKind::Vote), ["restarted", "gap", "frozen"]);
    }

    #[test]
    fn unwanted_kinds_are_neither_printed_nor_missed() {
        assert_eq!(states(1, ChangeKind::Breaker), ["frozen"]);
    }
}
