//! Describes tasks as text and as JSON: their state, their bill and what to do next.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use mesh30k_api::routes;
use mesh30k_api::tasks::{Bill, PartRow, PartStatus, TaskState, TaskStatus};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::features::carbon::IntensitySource;
use mesh30k_ledger::types::SpanMs;
use mesh30k_terminal::count;
use mesh30k_types::failure::FailureCode;
use serde_json::{Value, json};

use super::delivery::archive::{Archive, is_gone};
use super::delivery::destination::results_dir;
use super::delivery::ended_parts::EndedParts;
use super::delivery::group;
use crate::member_names::node_name;
use crate::render::{Output, emit};
use crate::session::Session;
use crate::units;

/// Maximum number of members that the summary names.
const HOSTS_SHOWN_MAX: usize = 3;

/// Returns one line with the task's state, and its bill unless it is free. `hosts` is empty or
/// comes from [`hosts`].
pub(super) fn summary(task: &TaskStatus, hosts: &str) -> String {
    let took = task
        .ended
        .map(|ended| format!(" after {}", SpanMs(ended.since_ms(task.created))))
        .unwrap_or_default();

    let outcome = format!(
        "task {} {}{took}: {}{hosts}",
        task.id.short(),
        task.outcome(),
        parts_done(task)
    );
    let bill = &task.bill;
    if is_free(bill) {
        return outcome;
    }

    let carbon = if bill.energy_mj == 0 {
        String::new()
    } else {
        format!("; {}", emissions(bill))
    };
    // Credits are issued with each payment, so show them only once nothing is owed.
    let credits = match credits(bill) {
        Some(mass) if bill.owed_uftns.is_zero() => format!(", earning {mass} of credits"),
        _ => String::new(),
    };
    let paying = if is_paying(task) { ", being paid" } else { "" };

    format!("{outcome}; {}{paying}{carbon}{credits}", cost(bill))
}

/// Returns whether the node is still paying for a task's results.
pub(super) fn is_paying(task: &TaskStatus) -> bool {
    !task.is_settled && !task.bill.owed_uftns.is_zero()
}

/// Names the members that ran the task. The text is empty on a public network, and if no part was
/// remote.
pub(super) fn hosts(session: &Session, client: &ApiClient, task: &TaskStatus) -> String {
    if remote_parts(task) == 0 || session.members().is_empty() {
        return String::new();
    }

    // The names are optional, so a failed request must not hide the bill.
    let Ok(overview) = client.call(routes::TASK_OVERVIEW.at(&task.id)) else {
        return String::new();
    };
    let nodes: Vec<_> = overview
        .hosts
        .iter()
        .filter(|host| host.results > 0)
        .map(|host| host.node)
        .collect();

    let names: Vec<String> = nodes
        .iter()
        .take(HOSTS_SHOWN_MAX)
        .map(|node| node_name(session, *node))
        .collect();
    match nodes.len().saturating_sub(HOSTS_SHOWN_MAX) {
        _ if names.is_empty() => String::new(),
        0 => format!(" on {}", names.join(", ")),
        more => format!(" on {} and {more} more", names.join(", ")),
    }
}

/// Names a task's program, or the model and the host of a model call.
pub(super) fn program(task: &TaskStatus) -> String {
    match task.model_call.map(|call| call.host) {
        None => task.label.clone(),
        Some(None) => format!("model {}", task.label),
        Some(Some(host)) => format!("model {} on node {host}", task.label),
    }
}

/// Names a part by its index and its input.
pub(super) fn part_label(row: &PartRow) -> String {
    match row.name.as_str() {
        "" => format!("part {}", row.part),
        // A bare number would look like a second index.
        name if name.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("part {} (input {name})", row.part)
        }
        name => format!("part {} ({})", row.part, name.replace('\n', "\\n")),
    }
}

/// Fails if the task does not have the part that `--part` selects.
pub(super) fn check_part(task: &TaskStatus, only: Option<u32>) -> Result<()> {
    if let Some(part) = only.filter(|part| *part >= task.parts) {
        bail!(
            "the task has no part {part}; its parts are 0 to {}",
            task.parts.saturating_sub(1)
        );
    }
    Ok(())
}

/// Counts the results from other nodes, paid or free.
const fn remote_parts(task: &TaskStatus) -> u32 {
    task.parts_done
        .saturating_sub(task.bill.local_parts)
        .saturating_sub(task.bill.cached_parts)
}

/// Counts the results that the node has not checked. Native jobs are never checked, so a count
/// would tell nothing about them.
pub(super) const fn unverified_parts(task: &TaskStatus) -> u32 {
    if task.resources.is_some() {
        0
    } else {
        task.bill.unverified_parts
    }
}

pub(super) fn state(task: &TaskStatus) -> String {
    match (&task.failure, task.state) {
        (Some(failure), TaskState::Failed) => format!("failed ({})", failure.code.name()),
        _ => task.outcome().to_string(),
    }
}

fn parts_done(task: &TaskStatus) -> String {
    let Bill {
        paid_parts,
        verified_parts,
        local_parts,
        cached_parts,
        ..
    } = task.bill;
    let is_paid = !is_free(&task.bill) && task.bill.owed_uftns.is_zero();
    let paid_parts = if is_paid { paid_parts } else { 0 };

    let kinds = [
        (task.parts_failed, "failed"),
        (paid_parts, "paid"),
        (remote_parts(task).saturating_sub(paid_parts), "remote"),
        (verified_parts, "verified"),
        (unverified_parts(task), "not verified"),
        (local_parts, "local"),
        (cached_parts, "cached"),
    ];
    let kinds: Vec<String> = kinds
        .iter()
        .filter(|(n, _)| *n > 0)
        .map(|(n, kind)| format!("{} {kind}", mesh30k_terminal::grouped((*n).into())))
        .collect();

    let done = if task.parts_done < task.parts {
        format!("{} of ", task.parts_done)
    } else {
        String::new()
    };
    let kinds = if kinds.is_empty() {
        String::new()
    } else {
        format!(" ({})", kinds.join(", "))
    };
    format!("{done}{}{kinds}", count(task.parts as usize, "part"))
}

pub(super) const fn is_free(bill: &Bill) -> bool {
    bill.cost_uftns.0 == 0 && bill.fees_uftns.0 == 0
}

pub(super) fn cost(bill: &Bill) -> String {
    if is_free(bill) {
        return "free".to_owned();
    }
    let royalty = bill.royalty_uftns;
    let included = if royalty.is_zero() {
        String::new()
    } else {
        format!(" (including a royalty of {royalty})")
    };
    if !bill.owed_uftns.is_zero() {
        return format!("about {}{included} + fees", bill.cost_uftns);
    }
    format!(
        "{}{included} + {} in fees{}",
        bill.cost_uftns,
        bill.fees_uftns,
        waiver(bill)
    )
}

/// States the premium that a payer in a vulnerable country did not pay, if there is one.
pub(super) fn waiver(bill: &Bill) -> String {
    let waived = bill.waived_premium_uftns;
    if waived.is_zero() {
        String::new()
    } else {
        format!(" (a premium of {waived} was waived)")
    }
}

/// States the footprint and its difference from the baseline.
pub(super) fn emissions(bill: &Bill) -> String {
    let footprint = units::carbon(bill.carbon_ug);
    if bill.carbon_ug == bill.baseline_ug {
        return format!("an estimated {footprint} CO2e");
    }
    let side = if bill.carbon_ug > bill.baseline_ug {
        "above"
    } else {
        "below"
    };
    let change = units::carbon(bill.carbon_ug.abs_diff(bill.baseline_ug));
    format!("an estimated {footprint} CO2e, {change} {side} the baseline")
}

pub(super) fn credits(bill: &Bill) -> Option<String> {
    (bill.credits_ug > 0).then(|| units::carbon(bill.credits_ug))
}

/// Names the source of a grid intensity.
pub(super) const fn source(source: IntensitySource) -> &'static str {
    match source {
        IntensitySource::Oracles => "live (oracles)",
        IntensitySource::Host => "live (host)",
        IntensitySource::AnnualAverage => "annual average",
        IntensitySource::Fallback => "world average",
    }
}

/// Names the hosts that returned false results, if there are any.
pub(super) fn liars(task: &TaskStatus) -> Option<String> {
    let nodes: Vec<String> = task
        .liars
        .iter()
        .map(|node| format!("node {node}"))
        .collect();
    if nodes.is_empty() {
        return None;
    }
    Some(format!(
        "{} returned a false result, which was not paid. To have the host slashed, run \
         `mesh30k task prove {}`; this discloses the part's input to the validators.",
        nodes.join(" and "),
        task.id.short()
    ))
}

/// Explains why `part` has no result, and what to do next.
pub(super) fn incomplete(task: &TaskStatus, part: u32) -> String {
    let id = task.id.short();
    let cause = match (task.state, &task.reason) {
        (TaskState::Failed | TaskState::Damaged, Some(reason)) => {
            format!("task {id} failed: {reason}")
        }
        (TaskState::Failed | TaskState::Damaged, None) => format!("task {id} failed"),
        (TaskState::Cancelled, Some(reason)) if task.failure.is_some() => {
            format!("task {id} was cancelled: {reason}")
        }
        (TaskState::Cancelled, _) => format!("task {id} was cancelled"),
        (TaskState::Queued | TaskState::Running | TaskState::Done, _) => {
            return format!(
                "part {part} of task {id} has no result yet; wait for it with \
                 `mesh30k task wait {id}`"
            );
        }
    };

    // The reason for a lack of money already says how to continue.
    if task
        .failure
        .as_ref()
        .is_some_and(|it| matches!(it.code, FailureCode::Budget | FailureCode::LimitReached))
    {
        return cause;
    }

    // Such a task has usually reached --max-fails, so its cause is in the program.
    let code = task.failure.as_ref().map(|it| it.code);
    let has_unfinished = task.progress.count(PartStatus::Unfinished) > 0;
    if code == Some(FailureCode::Failed) && task.parts_failed > 0 && has_unfinished {
        return format!(
            "{cause}\n\
             Run the failed and the remaining parts with `mesh30k task retry --failed {id}`. \
             After a fix, add --current. Without --failed, only the remaining ones run."
        );
    }

    let fetch_advice = match task.parts_done {
        0 => String::new(),
        _ => format!(", or fetch the finished ones with `mesh30k task result {id}`"),
    };
    format!(
        "{cause}\n\
         If the cause is temporary, run the unfinished parts with `mesh30k task retry {id}`{fetch_advice}."
    )
}

/// Describes a task after a request to cancel it.
pub(super) fn cancelled(task: &TaskStatus) -> String {
    let warning = group::late_cancellation(task)
        .map(|warning| format!("\n{warning}"))
        .unwrap_or_default();
    let is_stopping = !task.state.has_ended() && task.resources.is_some();
    let stopping = if is_stopping {
        "\nThe task ends when its jobs have stopped and returned their files."
    } else {
        ""
    };

    let delay = match (task.state, &task.reason) {
        (TaskState::Cancelled | TaskState::Done, Some(reason))
            if is_paying(task) && task.failure.is_none() =>
        {
            format!("; the payment is {reason}")
        }
        _ => String::new(),
    };
    format!("{}{delay}{warning}{stopping}", summary(task, ""))
}

/// Returns whether a part of an ended task was stopped, and has left a result.
pub(super) fn has_stopped_parts(
    client: &ApiClient,
    task: &TaskStatus,
) -> Result<bool, ClientError> {
    if task.resources.is_none() || task.parts_done == task.parts {
        return Ok(false);
    }
    Ok(client.task_parts(&task.id)?.iter().any(PartRow::is_stopped))
}

/// Says how to get the files of stopped parts.
pub(super) fn stopped_hint(task: &TaskStatus) -> String {
    format!(
        "To save the incomplete files of stopped parts, run `mesh30k task result {} --out DIR`.",
        task.id.short()
    )
}

/// Prints the id of a task that continues in the background. Returns the exit code.
pub(super) fn detached(task: &TaskStatus) -> Result<u8> {
    let mut out = Output::new(&json!({ "task": task }));
    out.line(task.id);

    let own_dir = task.work_dir.as_ref().and(results_dir());
    let files = match (&task.output_dir, own_dir) {
        (Some(dir), _) => format!(" Its files will appear in {dir}."),
        (None, Some(dir)) => format!(
            " Any files will appear in {}.",
            dir.join(task.id.short()).display()
        ),
        (None, None) => String::new(),
    };

    out.hint(format_args!(
        "The task runs in the background.{files} Wait for it and get its output with \
         `mesh30k task wait {}`.",
        task.id.short()
    ));
    emit(out)?;
    Ok(0)
}

/// Returns the task, its parts and its timeline. A part's `stdout` is null if the node has no
/// result for it.
pub(super) fn whole(client: &ApiClient, task: &TaskStatus) -> Result<Value> {
    let mut parts = BTreeMap::new();
    EndedParts::snapshot(client, task, |rows| {
        for row in rows {
            let stdout = stdout(client, task, &row)?;
            let PartRow {
                part,
                name,
                values,
                status,
                time,
                result,
                failure,
                host,
                start,
                ..
            } = row;
            let shown = json!({
                "part": part, "name": name, "result": result, "failure": failure, "host": host, "stdout": stdout,
                "start": start, "status": status, "time": time, "values": values,
            });
            parts.insert(part, shown);
        }
        Ok(())
    })?;

    let timeline = client.task_timeline(&task.id)?;
    let mut report = json!({ "task": task, "parts": [], "timeline": timeline });
    // `json!` would copy every part's stdout.
    report["parts"] = parts.into_values().collect();
    Ok(report)
}

fn stdout(client: &ApiClient, task: &TaskStatus, row: &PartRow) -> Result<Option<String>> {
    let mut archive = match row
        .result
        .as_ref()
        .map(|_| Archive::open(client, task.id, row))
    {
        None => return Ok(None),
        Some(Err(error)) if is_gone(&error) => return Ok(None),
        Some(archive) => archive?,
    };
    let index = archive.read_index()?;
    let mut stdout = Vec::new();
    archive.copy_to(index.stdout_bytes, &mut stdout)?;
    archive.close()?;
    Ok(Some(String::from_utf8_lossy(&stdout).into_owned()))
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Uftns;

    use super::*;
    use crate::cmd::task::fixtures;

    #[test]
    fn summary_counts_unverified_results_except_of_native_jobs() {
        let mut task = fixtures::task(1, TaskState::Done, &[(PartStatus::Done, 4)]);
        task.bill.unverified_parts = 4;
        assert_eq!(parts_done(&task), "4 parts (4 remote)");

        task.resources = None;
        task.bill.verified_parts = 1;
        task.bill.unverified_parts = 3;
        assert_eq!(
            parts_done(&task),
            "4 parts (4 remote, 1 verified, 3 not verified)"
        );
    }

    #[test]
    fn summary_of_a_free_task_has_no_bill() {
        let mut task = fixtures::task(1, TaskState::Done, &[(PartStatus::Done, 2)]);
        task.bill = Bill {
            energy_mj: 30,
            carbon_ug: 4,
            ..Bill::default()
        };
        let shown = summary(&task, " on ana");
        assert!(shown.ends_with("2 parts (2 remote) on ana"), "{shown}");
    }

    #[test]
    fn summary_states_no_fees_or_credits_before_the_payment() {
        let mut task = fixtures::task(1, TaskState::Done, &[(PartStatus::Done, 2)]);
        task.bill = Bill {
            cost_uftns: Uftns::ftns(2),
            owed_uftns: Uftns::ftns(1),
            fees_uftns: Uftns(1),
            credits_ug: 1,
            paid_parts: 2,
            ..Bill::default()
        };
        let shown = summary(&task, "");
        assert!(
            shown.ends_with("2 parts (2 remote); about 2.000000 FTNS + fees, being paid"),
            "{shown}"
        );
    }

    #[test]
    fn bill_names_its_items_and_labels_estimates() {
        let cost_uftns = Uftns::ftns(3);
        let royalty_uftns = Uftns::ftns(2);
        let fees_uftns = Uftns::ftns(1);
        let paid = Bill {
            cost_uftns,
            royalty_uftns,
            fees_uftns,
            ..Bill::default()
        };
        assert_eq!(
            cost(&paid),
            format!("{cost_uftns} (including a royalty of {royalty_uftns}) + {fees_uftns} in fees")
        );
        let waived = cost(&Bill {
            waived_premium_uftns: fees_uftns,
            ..paid
        });
        assert!(
            waived.ends_with(&format!("in fees (a premium of {fees_uftns} was waived)")),
            "{waived}"
        );
        let dirty = Bill {
            carbon_ug: 5_000,
            baseline_ug: 2_000,
            ..paid
        };
        assert_eq!(
            emissions(&dirty),
            "an estimated 5.0 mg CO2e, 3.0 mg above the baseline"
        );
        assert_eq!(
            emissions(&Bill {
                baseline_ug: 5_000,
                ..dirty
            }),
            "an estimated 5.0 mg CO2e"
        );
    }
}
