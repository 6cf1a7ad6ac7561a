//! `mesh30k agent logs` and `model logs`: print a log, and follow it by polling.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use mesh30k_api::agents::LogRow;
use mesh30k_api::routes::Endpoint;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_terminal::hour;

use crate::output::complete;
use crate::render::{Output, emit};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Prints the log from the endpoint `log`. With `--follow` and `--json`, it prints one object per
/// line instead of one array.
pub(in crate::cmd) fn print_log(
    owner: &ApiClient,
    log: Endpoint<(), (), (), Vec<LogRow>>,
    follows: bool,
) -> Result<Output> {
    let fetch = || owner.call(log.clone());
    let mut shown = Vec::new();
    let mut rows = fetch()?;
    if !follows {
        let mut out = Output::new(&rows);
        out.lines(rows.iter().map(timestamped));
        return Ok(out);
    }
    loop {
        for row in unseen(shown, &rows) {
            emit(Output::new(row).with_line(timestamped(row)))?;
        }
        complete()?;
        thread::sleep(POLL_INTERVAL);
        shown = rows.clone();
        rows = match fetch() {
            // The node is restarting.
            Err(ClientError::Unreachable { .. }) => rows,
            Err(ClientError::Refused(problem)) if problem.status == 503 => rows,
            fetched => fetched?,
        };
    }
}

fn timestamped(LogRow { at, text }: &LogRow) -> String {
    format!(
        "{}:{:02}:{:02}Z  {text}",
        hour(*at),
        at.0 / 60_000 % 60,
        at.0 / 1_000 % 60
    )
}

/// Returns the rows that are not in `shown`. Equal rows are counted, because a program may repeat a
/// line.
fn unseen(mut shown: Vec<LogRow>, rows: &[LogRow]) -> Vec<&LogRow> {
    let mut take = |row: &LogRow| {
        shown
            .iter()
            .position(|it| it == row)
            .map(|at| shown.swap_remove(at))
    };
    rows.iter().filter(|row| take(row).is_none()).collect()
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::TimeMs;

    use super::*;

    #[test]
    fn each_line_is_printed_once_while_the_window_moves() {
        let rows = |texts: &str| {
            Vec::from_iter(texts.chars().map(|text| LogRow {
                at: TimeMs(1),
                text: text.into(),
            }))
        };
        let now = rows("bbbc");
        assert_eq!(
            String::from_iter(
                unseen(rows("abb"), &now)
                    .iter()
                    .map(|row| row.text.as_str())
            ),
            "bc"
        );
    }
}
