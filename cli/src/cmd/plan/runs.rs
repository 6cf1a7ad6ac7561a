//! Commands on a run that has started: `wait`, `logs`, `result`, `pause`, `retry` and `cancel`.

use anyhow::{Result, ensure};
use mesh30k_api::routes::{self, Endpoint};
use mesh30k_api::runs::AuditParams;
use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::api::{AuditEntry, RunRow, RunState};
use serde_json::json;

use super::approval::revoke_all;
use super::follower::{Follower, bill, explanation, output_of, write_result};
use super::select::{Selection, abbreviated, is_scheduled, latest_run};
use crate::output::note;
use crate::render::{Output, emit};
use crate::session::Session;

pub(super) fn wait(session: &Session, target: Option<&str>) -> Result<Output> {
    let client = session.home_node()?;
    let run = latest_run(&client, target)?;
    Follower::new(client, &run).follow()
}

/// Prints the audit log, with `--json` as one object per line. Stops at the first entry that breaks
/// the chain.
pub(super) fn logs(session: &Session, target: Option<&str>) -> Result<Output> {
    let client = session.home_node()?;
    let id = latest_run(&client, target)?.id;

    let mut last = (0, id);
    loop {
        let entries = client.call(
            routes::RUN_LOG
                .at(&id)
                .query(&AuditParams { after: last.0 }),
        )?;
        if entries.is_empty() {
            note(format_args!(
                "The hash chain of run {} is intact up to entry {}: {}",
                id.short(),
                last.0,
                last.1
            ));
            return Ok(Output::empty());
        }

        for entry in &entries {
            last = verified(entry, last)?;
            let at = jiff::Timestamp::from_millisecond(entry.at.0.try_into()?)?;
            emit(
                Output::new(entry)
                    .with_line(format!("{:>4}  {at:.3}  {}", entry.number, entry.text)),
            )?;
        }
    }
}

/// Checks that `entry` follows the entry with this number and hash. Returns the number and hash of
/// `entry`.
fn verified(entry: &AuditEntry, (number, hash): (u64, Hash)) -> Result<(u64, Hash)> {
    let is_next = entry.number == number + 1 && entry.hash == entry.chain(&hash);
    ensure!(
        is_next,
        "the audit log was changed: the hash chain is broken at entry {}",
        number + 1
    );
    Ok((entry.number, entry.hash))
}

pub(super) fn result(
    session: &Session,
    target: Option<&str>,
    step: Option<&str>,
) -> Result<Output> {
    let client = session.home_node()?;
    let run = latest_run(&client, target)?;
    let output = output_of(&run, step);
    let mut out = Output::lazy({
        let client = client.clone();
        let output = output.clone();
        move || Ok(json!({"run": run.id, "result": client.call_text(output)?}))
    });
    write_result(&mut out, &client, output);
    Ok(out)
}

/// Pauses or resumes a run.
pub(super) fn change(
    session: &Session,
    target: &str,
    request: impl FnOnce(&Hash) -> Endpoint<(), (), (), RunRow>,
) -> Result<Output> {
    let client = session.home_node()?;
    let id = latest_run(&client, Some(target))?.id;
    let run = client.call(request(&id))?;
    let mut out = Output::new(&run);
    out.line(bill(&run));
    for text in explanation(&run).lines() {
        out.hint(text);
    }
    let next = if run.state == RunState::Paused {
        "mesh30k plan resume"
    } else {
        "mesh30k plan wait"
    };
    out.hint(format_args!("Next: {next} {}", id.short()));
    Ok(out)
}

pub(super) fn cancel(session: &Session, target: &str) -> Result<Output> {
    let client = session.home_node()?;
    // The schedules stop first, and the runs are listed afterwards, so that none starts in between.
    let before = Selection::find(&client, Some(target))?;
    let stopped = revoke_all(
        &client,
        before.plans.iter().filter(|plan| is_scheduled(plan)),
    )?;

    let mut cancelled: Vec<RunRow> = Vec::new();
    for run in Selection::find(&client, Some(target))?.runs {
        // The output also lists the runs that the revocation has cancelled.
        let was_cancelled = before
            .runs
            .iter()
            .any(|old| old.id == run.id && old.state == RunState::Cancelled);
        if run.state != RunState::Done && !was_cancelled {
            cancelled.push(client.call(routes::CANCEL_RUN.at(&run.id))?);
        }
    }

    let mut out = Output::new(&json!({"schedules": stopped, "runs": cancelled}));
    for plan in &stopped {
        out.line(format!(
            "plan {} is no longer scheduled",
            abbreviated(&plan.hash)
        ));
    }
    out.lines(cancelled.iter().map(bill));
    if stopped.is_empty() && cancelled.is_empty() {
        out.line(format!("{target} has no unfinished run and no schedule"));
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::TimeMs;

    use super::*;

    #[test]
    fn changed_or_missing_entries_break_the_chain() {
        let id = Hash::of(b"run");
        let text = "paid 1 FTNS".to_owned();
        let mut entry = AuditEntry {
            number: 1,
            at: TimeMs(5),
            text,
            event: Hash::of(b"event"),
            hash: id,
        };
        entry.hash = entry.chain(&id);
        assert_eq!(verified(&entry, (0, id)).unwrap(), (1, entry.hash));
        assert!(verified(&entry, (0, Hash::of(b"other run"))).is_err());
        assert!(verified(&entry, (1, id)).is_err());
        assert!(
            verified(
                &AuditEntry {
                    text: "paid 0 FTNS".into(),
                    ..entry
                },
                (0, id)
            )
            .is_err()
        );
    }
}
