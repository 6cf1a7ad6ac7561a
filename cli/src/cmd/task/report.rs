//! Describes tasks as text and as JSON: the bill, and the output of `task show`.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use mesh30k_api::tasks::{Bill, PartRow, PartRun, PartsOverview, TaskState, TaskStatus, TimelineEntry};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::features::carbon::{ESTIMATE_METHOD, IntensitySource};
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{count, grouped, millis, percent};
use mesh30k_types::failure::FailureCode;
use mesh30k_types::native::ResourceRequest;
use serde_json::{Value, json};

use super::archive::{Archive, is_gone};
use super::destination::RESULTS_DIR;
use super::ended_parts::EndedParts;
use super::group;
use super::limits::HigherLimits;
use crate::member_names::{node_name, with_names};
use crate::output::{from_now, or_dash};
use crate::render::{Output, emit};
use crate::session::Session;
use crate::units;

/// Maximum number of timeline entries that `task show` lists, half from the start and half from the end.
const ENTRIES_SHOWN_MAX: usize = 100;
/// Maximum number of members that the summary names.
const HOSTS_SHOWN_MAX: usize = 3;

/// Additional fields of a JSON report.
pub(crate) type Extra = serde_json::Map<String, Value>;

/// Returns one line with the task's state and bill. `hosts` is empty or comes from [`hosts`].
pub(super) fn summary(task: &TaskStatus, hosts: &str) -> String {
    let took = task.ended.map(|ended| format!(" after {}", SpanMs(ended.since_ms(task.created)))).unwrap_or_default();
    let bill = &task.bill;
    let carbon = if bill.energy_mj == 0 { String::new() } else { format!("; {}", emissions(bill)) };
    let credits = credits(bill).map(|mass| format!(", earning {mass} of credits")).unwrap_or_default();
    format!(
        "task {} {}{took}: {}{hosts}; {}{carbon}{credits}",
        task.id.short(),
        task.outcome(),
        parts_done(task),
        cost(bill)
    )
}

/// Names the members that ran the task. The text is empty on a public network, and if no part was remote.
pub(super) fn hosts(session: &Session, client: &ApiClient, task: &TaskStatus) -> String {
    if remote_parts(task) == 0 || session.members().is_empty() {
        return String::new();
    }
    // The names are optional, so a failed request must not hide the bill.
    let Ok(PartsOverview { hosts: nodes, .. }) = client.parts_overview(&task.id) else { return String::new() };
    let names: Vec<String> = nodes.iter().take(HOSTS_SHOWN_MAX).map(|node| node_name(session, *node)).collect();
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
        name => format!("part {} ({})", row.part, name.replace('\n', "\\n")),
    }
}

/// Fails if the task does not have the part that `--part` selects.
pub(super) fn check_part(task: &TaskStatus, only: Option<u32>) -> Result<()> {
    if let Some(part) = only.filter(|part| *part >= task.parts) {
        bail!("the task has no part {part}; its parts are 0 to {}", task.parts.saturating_sub(1));
    }
    Ok(())
}

/// Counts the results from other nodes, paid or free.
const fn remote_parts(task: &TaskStatus) -> u32 {
    task.parts_done.saturating_sub(task.bill.local_parts).saturating_sub(task.bill.cached_parts)
}

pub(super) fn state(task: &TaskStatus) -> String {
    match (&task.failure, task.state) {
        (Some(failure), TaskState::Failed) => format!("failed ({})", failure.code.name()),
        _ => task.outcome().to_string(),
    }
}

/// States the cost, and the fuel or tokens that it paid for.
fn bill(task: &TaskStatus) -> String {
    if task.state == TaskState::Damaged {
        return "unknown".to_owned();
    }
    let Some(call) = task.model_call else {
        let fuel = if task.bill.fuel == 0 { String::new() } else { format!(", {} fuel", grouped(task.bill.fuel)) };
        return format!("{}{fuel}", cost(&task.bill));
    };
    let price = if is_free(&task.bill) {
        "free".to_owned()
    } else {
        format!("{} before charges and fees", task.bill.cost_uftns)
    };
    let price = price + &waiver(&task.bill);
    format!("{price}, {} prompt and {} generated tokens", call.usage.prompt_tokens, call.usage.completion_tokens)
}

fn parts_done(task: &TaskStatus) -> String {
    let Bill { paid_parts, verified_parts, local_parts, cached_parts, .. } = task.bill;
    let paid_parts = if is_free(&task.bill) { 0 } else { paid_parts };
    let kinds = [
        (task.parts_failed, "failed"),
        (paid_parts, "paid"),
        (remote_parts(task).saturating_sub(paid_parts), "remote"),
        (verified_parts, "verified"),
        (local_parts, "local"),
        (cached_parts, "cached"),
    ];
    let kinds: Vec<String> = kinds
        .iter()
        .filter(|(n, _)| *n > 0)
        .map(|(n, kind)| format!("{} {kind}", mesh30k_terminal::grouped((*n).into())))
        .collect();
    let done = if task.parts_done < task.parts { format!("{} of ", task.parts_done) } else { String::new() };
    let kinds = if kinds.is_empty() { String::new() } else { format!(" ({})", kinds.join(", ")) };
    format!("{done}{}{kinds}", count(task.parts as usize, "part"))
}

const fn is_free(bill: &Bill) -> bool {
    bill.cost_uftns.0 == 0 && bill.fees_uftns.0 == 0
}

fn cost(bill: &Bill) -> String {
    if is_free(bill) {
        return "free".to_owned();
    }
    let royalty = bill.royalty_uftns;
    let included = if royalty.is_zero() { String::new() } else { format!(" (including a royalty of {royalty})") };
    format!("{}{included} + {} in fees{}", bill.cost_uftns, bill.fees_uftns, waiver(bill))
}

/// States the premium that a payer in a vulnerable country did not pay, if there is one.
fn waiver(bill: &Bill) -> String {
    let waived = bill.waived_premium_uftns;
    if waived.is_zero() { String::new() } else { format!(" (a premium of {waived} was waived)") }
}

/// States the footprint and its difference from the baseline.
fn emissions(bill: &Bill) -> String {
    let footprint = units::carbon(bill.carbon_ug);
    if bill.carbon_ug == bill.baseline_ug {
        return format!("an estimated {footprint} CO2e");
    }
    let side = if bill.carbon_ug > bill.baseline_ug { "above" } else { "below" };
    let change = units::carbon(bill.carbon_ug.abs_diff(bill.baseline_ug));
    format!("an estimated {footprint} CO2e, {change} {side} the baseline")
}

fn credits(bill: &Bill) -> Option<String> {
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

/// Returns the carbon fields of `task show`, with the source and the uncertainty of the energy.
fn carbon_fields(bill: &Bill, is_native: bool) -> [(&'static str, Option<String>); 6] {
    let metered = if bill.energy_mj > 0 { bill.intensity_source } else { None };
    let unmetered =
        || bill.intensity_source.map(|_| "not estimated, because the work has no fuel, tokens or CPU time".to_owned());
    let energy = |from| {
        let energy = units::energy(bill.energy_mj);
        let how = match bill.energy_method {
            Some(method) if is_native => method.describe(),
            _ => ESTIMATE_METHOD.to_owned(),
        };
        format!("{energy}, {how}; source of the grid intensity: {}", source(from))
    };
    let extra = if bill.extra_runs > 0 {
        let runs = count(bill.extra_runs as usize, "run");
        let carbon = units::carbon(bill.extra_carbon_ug);
        Some(format!("{carbon} CO2e of that is from {runs} to verify, retry or hedge parts"))
    } else {
        None
    };
    let reported = |method: EnergyMethod| {
        let energy = units::energy(bill.reported_energy_mj);
        let carbon = units::carbon(bill.reported_carbon_ug);
        let scope = if bill.fuel > 0 { ", with compiling and starting" } else { "" };
        format!("{energy} ({carbon} CO2e) for the results{scope}, according to the hosts: {}", method.describe())
    };
    let scope = if bill.fuel > 0 { ", without compiling and starting" } else { "" };
    let baseline = units::carbon(bill.baseline_ug);
    let baseline = format!("an estimated {baseline} CO2e, in the account's country, or else at the world average");
    [
        ("carbon", metered.map(|_| emissions(bill) + scope).or_else(unmetered)),
        ("extra", metered.and(extra)),
        ("baseline", metered.map(|_| baseline)),
        ("credits", credits(bill)),
        ("energy", metered.map(energy)),
        ("reported", bill.energy_method.map(reported)),
    ]
}

/// Names the hosts that returned false results, if there are any.
pub(super) fn liars(task: &TaskStatus) -> Option<String> {
    let nodes: Vec<String> = task.liars.iter().map(|node| format!("node {node}")).collect();
    if nodes.is_empty() {
        return None;
    }
    Some(format!(
        "{} returned a false result, which was not paid. To have the host slashed, run `mesh30k task \
         prove {}`; this discloses the part's input to the validators.",
        nodes.join(" and "),
        task.id.short()
    ))
}

/// Explains why `part` has no result, and what to do next.
pub(super) fn incomplete(task: &TaskStatus, part: u32) -> String {
    let id = task.id.short();
    let cause = match (task.state, &task.reason) {
        (TaskState::Failed | TaskState::Damaged, Some(reason)) => format!("task {id} failed: {reason}"),
        (TaskState::Failed | TaskState::Damaged, None) => format!("task {id} failed"),
        (TaskState::Cancelled, Some(reason)) if task.failure.is_some() => format!("task {id} was cancelled: {reason}"),
        (TaskState::Cancelled, _) => format!("task {id} was cancelled"),
        (TaskState::Queued | TaskState::Running | TaskState::Done, _) => {
            return format!("part {part} of task {id} has no result yet; wait for it with `mesh30k task wait {id}`");
        }
    };
    // The reason for a lack of money already says how to continue.
    if task.failure.as_ref().is_some_and(|it| matches!(it.code, FailureCode::Budget | FailureCode::LimitReached)) {
        return cause;
    }
    let kept = match task.parts_done {
        0 => String::new(),
        _ => format!(", or fetch the finished ones with `mesh30k task result {id}`"),
    };
    format!("{cause}\nIf the cause is temporary, run the unfinished parts with `mesh30k task retry {id}`{kept}.")
}

/// Describes a task after a request to cancel it.
pub(super) fn cancelled(task: &TaskStatus) -> String {
    let warning = group::late_cancellation(task).map(|warning| format!("\n{warning}")).unwrap_or_default();
    let is_stopping = !task.state.has_ended() && task.resources.is_some();
    let stopping =
        if is_stopping { "\nThe task ends when its jobs have stopped and returned their files." } else { "" };
    format!("{}{warning}{stopping}", summary_with_refund(task))
}

/// Returns whether a part of an ended task was stopped, and has left a result.
pub(super) fn has_stopped_parts(client: &ApiClient, task: &TaskStatus) -> Result<bool, ClientError> {
    if task.resources.is_none() || task.parts_done == task.parts {
        return Ok(false);
    }
    Ok(client.task_parts(&task.id)?.iter().any(PartRow::is_stopped))
}

/// Says how to get the files of stopped parts.
pub(super) fn stopped_hint(task: &TaskStatus) -> String {
    format!("To save the incomplete files of stopped parts, run `mesh30k task result {} --out DIR`.", task.id.short())
}

fn summary_with_refund(task: &TaskStatus) -> String {
    // The bill omits an escrow that is still opening.
    if let (TaskState::Cancelled | TaskState::Done, false, Some(reason)) = (task.state, task.is_settled, &task.reason) {
        return format!("{}; the refund continues in the background and is {reason}", summary(task, ""));
    }
    if is_free(&task.bill) && task.bill.locked_uftns.is_zero() {
        return summary(task, "");
    }
    let refund = if task.is_settled {
        "all unspent money is refunded".to_owned()
    } else {
        format!("the node is still refunding {}", task.bill.locked_uftns)
    };
    format!("{}; {refund}", summary(task, ""))
}

/// Prints the id of a task that continues in the background. Returns the exit code.
pub(super) fn detached(task: &TaskStatus, mut extra: Extra) -> Result<u8> {
    extra.insert("task".to_owned(), serde_json::to_value(task)?);
    let mut out = Output::new(&extra);
    out.line(task.id);
    let files = match (&task.output_dir, &task.work_dir) {
        (Some(dir), _) => format!(" Its files will appear in {dir}."),
        (None, Some(_)) => format!(" Any files will appear in {RESULTS_DIR}/{}.", task.id.short()),
        (None, None) => String::new(),
    };
    out.hint(format_args!(
        "The task runs in the background.{files} Wait for it and get its output with `mesh30k task wait {}`.",
        task.id.short()
    ));
    emit(out)?;
    Ok(0)
}

/// Returns the task, its parts and its timeline. A part's `stdout` is null if the node has no result for it.
pub(super) fn whole(client: &ApiClient, task: &TaskStatus, mut report: Extra) -> Result<Extra> {
    let mut parts = BTreeMap::new();
    EndedParts::snapshot(client, task, |rows| {
        for row in rows {
            let stdout = stdout(client, task, &row)?;
            let PartRow { part, name, result, failure, host, start, .. } = row;
            let shown = json!({
                "part": part, "name": name, "result": result, "failure": failure, "host": host, "stdout": stdout,
                "start": start,
            });
            parts.insert(part, shown);
        }
        Ok(())
    })?;
    report.insert("task".to_owned(), serde_json::to_value(task)?);
    report.insert("parts".to_owned(), parts.into_values().collect());
    report.insert("timeline".to_owned(), serde_json::to_value(client.task_timeline(&task.id)?)?);
    Ok(report)
}

fn stdout(client: &ApiClient, task: &TaskStatus, row: &PartRow) -> Result<Option<String>> {
    let mut archive = match row.result.as_ref().map(|_| Archive::open(client, task.id, row)) {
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

pub(super) fn show(session: &Session, client: ApiClient, task: TaskStatus) -> Output {
    let mut out = Output::lazy({
        let client = client.clone();
        let task = task.clone();
        move || whole(&client, &task, Extra::new())
    });
    let session = session.clone();
    out.lazy_text(move |out| show_task(out, &session, &client, &task));
    out
}

fn show_task(out: &mut Output, session: &Session, client: &ApiClient, task: &TaskStatus) -> Result<()> {
    let exit = task.exit_code.map(|code| format!(", exit code {code}")).unwrap_or_default();
    let locked = task.bill.locked_uftns;
    let overview = if task.parts > 0 { client.parts_overview(&task.id)? } else { PartsOverview::default() };
    let after: Vec<_> = task.after.iter().map(|id| id.short()).collect();
    let fields = [
        ("task", Some(task.id.to_string())),
        ("name", task.name.clone()),
        ("user", task.token.map(|token| session.token_label(token))),
        ("via", super::via::name(session, client)),
        ("program", Some(program(task))),
        ("after", (!after.is_empty()).then(|| after.join(", "))),
        ("state", Some(format!("{}{exit}", state(task)))),
        ("reason", task.reason.clone()),
        ("created", Some(format!("{} ({})", units::utc(task.created), from_now(TimeMs(wall_ms()), task.created)))),
        ("took", task.ended.map(|ended| SpanMs(ended.since_ms(task.created)).to_string())),
        ("parts", (task.parts > 0).then(|| parts_done(task))),
        ("minimum", group::minimum(task)),
        ("start", group::start(task)),
        ("request", task.resources.map(requested)),
        ("cpu", cpu_time(overview.cpu_us)),
        ("memory", memory(overview.peak_memory_bytes).map(|peak| format!("{peak} at the peak of the largest part"))),
        ("bill", Some(bill(task))),
        ("locked", (!locked.is_zero()).then(|| locked.to_string())),
        ("payer", (!is_free(&task.bill)).then(|| session.names().of(&task.payer))),
        ("output", task.output_dir.clone()),
        ("warning", liars(task)),
    ];
    let warnings = task.warnings.iter().map(|text| ("warning", Some(text.clone())));
    for (name, value) in fields.into_iter().chain(warnings).chain(carbon_fields(&task.bill, task.resources.is_some())) {
        if let Some(value) = &value {
            out.line(format!("{name:<8} {}", with_names(session, value)));
        }
    }
    if task.parts == 0 {
        return Ok(());
    }
    show_parts(out, session, task, overview.notable);
    show_timeline(out, session, task.created, &client.task_timeline(&task.id)?);
    Ok(())
}

fn cpu_time(cpu_us: u64) -> Option<String> {
    (cpu_us > 0).then(|| SpanMs(cpu_us.div_ceil(1_000)).to_string())
}

fn memory(bytes: u64) -> Option<String> {
    (bytes > 0).then(|| units::size(bytes))
}

/// States what each part of a native task asks for.
fn requested(request: ResourceRequest) -> String {
    let memory = match request.memory_bytes {
        Some(bytes) => units::size(bytes),
        None => "the host's default memory".to_owned(),
    };
    let mut items = vec![count(request.cpus as usize, "core"), memory];
    if let Some(bytes) = request.gpu_memory_bytes {
        items.push(format!("{} of a GPU", units::size(bytes)));
    } else if request.gpus > 0 {
        items.push(count(request.gpus as usize, "GPU"));
    }
    items.extend(request.time_ms.map(|time_ms| format!("at most {}", SpanMs(time_ms))));
    format!("{} for each part", items.join(", "))
}

/// States a run's CPU time, and how much of the requested cores that is.
fn cpu_use(run: &PartRun, task: &TaskStatus) -> Option<String> {
    let used = cpu_time(run.cpu_us)?;
    let cpus = task.resources.map_or(0, |request| request.cpus);
    let reserved_us = run.wall_us.saturating_mul(cpus.into());
    if reserved_us == 0 {
        return Some(used);
    }
    Some(format!("{used} ({} of {})", percent(run.cpu_us, reserved_us), count(cpus as usize, "core")))
}

/// States a run's peak memory beside the requested memory.
fn memory_use(run: &PartRun, task: &TaskStatus) -> Option<String> {
    let peak = memory(run.peak_memory_bytes)?;
    let Some(limit_bytes) = task.resources.and_then(|request| request.memory_bytes) else { return Some(peak) };
    Some(format!("{peak} of {}", units::size(limit_bytes)))
}

/// Lists the parts, with the CPU time and memory of native runs or else with fuel, and explains the failures.
fn show_parts(out: &mut Output, session: &Session, task: &TaskStatus, mut parts: Vec<PartRow>) {
    let hidden = (task.parts as usize).saturating_sub(parts.len());
    let has_fuel = parts.iter().filter_map(PartRow::run).any(|run| run.fuel > 0);
    let has_start = task.group.is_some_and(|group| group.start_at_us.is_some());
    parts.sort_by_key(|row| row.part);
    let rows = parts.iter().map(|row| {
        let run = row.run();
        let source = match run {
            _ if row.is_stopped() => "stopped",
            Some(run) if run.is_verified => "verified",
            Some(run) if run.payment.is_some() => "not verified",
            _ if row.has_failed() => "failed",
            Some(_) => "done",
            None if row.result.is_some() => "cached",
            None => "none",
        };
        let mut cells = vec![
            format!("{} {}", row.part, row.name).trim_end().to_owned(),
            source.to_owned(),
            or_dash(row.result.as_ref().map(|result| result.exit.code())),
            or_dash(run.map(|run| run.host).or(row.host).map(|host| node_name(session, host))),
            or_dash(run.map(|run| millis(run.wall_us))),
            or_dash(run.and_then(|run| if has_fuel { Some(grouped(run.fuel)) } else { cpu_use(&run, task) })),
            or_dash(run.and_then(|run| memory_use(&run, task))),
            or_dash(run.map(|run| run.cost_uftns)),
        ];
        if has_start {
            cells.push(or_dash(row.start.map(group::offset)));
        }
        cells
    });
    out.line("");
    let mut headings =
        vec!["part", "result", "exit", "node", "took", if has_fuel { "fuel" } else { "cpu" }, "memory", "cost"];
    if has_start {
        headings.push("start");
    }
    out.table(&headings, &[2, 3, 4, 5, 6, 7], rows.collect());
    if hidden > 0 {
        out.line(format!(" ... and {} more; --json lists all parts", grouped(hidden as u64)));
    }
    let mut higher_limits = HigherLimits::default();
    for row in parts.iter().filter(|row| row.has_failed()) {
        if let Some(result) = &row.result {
            higher_limits.add(&result.exit, task.resources);
        }
        let exit = row.result.as_ref().map(|result| result.exit.to_string());
        let cause = exit.or_else(|| row.failure.as_ref().map(|failure| format!("has no result: {failure}")));
        out.lines(cause.map(|cause| format!("{} {}", part_label(row), with_names(session, &cause))));
    }
    if task.group.is_none() && task.parts_failed > 0 && task.state.has_ended() {
        out.hint(higher_limits.advice(&task.id.short()));
    }
}

fn show_timeline(out: &mut Output, session: &Session, start: TimeMs, entries: &[TimelineEntry]) {
    let row = |entry: &TimelineEntry| {
        let ms = entry.at.since_ms(start);
        let time = format!("+{}.{:03} s", ms / 1_000, ms % 1_000);
        vec![time, or_dash(entry.part), entry.stage.to_string(), with_names(session, &entry.detail)]
    };
    let mut rows: Vec<Vec<String>> = entries.iter().map(row).collect();
    if rows.len() > ENTRIES_SHOWN_MAX {
        let hidden = ENTRIES_SHOWN_MAX / 2..rows.len() - ENTRIES_SHOWN_MAX / 2;
        let gap = format!("{} more entries; --json lists all", grouped(hidden.len() as u64));
        rows.splice(hidden, [vec!["...".to_owned(), String::new(), String::new(), gap]]);
    }
    out.line("");
    out.table(&["time", "part", "stage", "detail"], &[0, 1], rows);
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Uftns;

    use super::*;

    #[test]
    fn bill_names_its_items_and_labels_estimates() {
        let cost_uftns = Uftns::ftns(3);
        let royalty_uftns = Uftns::ftns(2);
        let fees_uftns = Uftns::ftns(1);
        let paid = Bill { cost_uftns, royalty_uftns, fees_uftns, ..Bill::default() };
        assert_eq!(
            cost(&paid),
            format!("{cost_uftns} (including a royalty of {royalty_uftns}) + {fees_uftns} in fees")
        );
        let waived = cost(&Bill { waived_premium_uftns: fees_uftns, ..paid });
        assert!(waived.ends_with(&format!("in fees (a premium of {fees_uftns} was waived)")), "{waived}");
        let dirty = Bill { carbon_ug: 5_000, baseline_ug: 2_000, ..paid };
        assert_eq!(emissions(&dirty), "an estimated 5.0 mg CO2e, 3.0 mg above the baseline");
        assert_eq!(emissions(&Bill { baseline_ug: 5_000, ..dirty }), "an estimated 5.0 mg CO2e");
        let call = Bill { intensity_source: Some(IntensitySource::Oracles), ..paid };
        assert!(carbon_fields(&call, false)[0].1.as_ref().is_some_and(|text| text.starts_with("not estimated")));
        let measured = Bill { energy_mj: 1, energy_method: Some(EnergyMethod::Counters), ..call };
        for (is_native, words) in [(true, "energy counters, uncertain by"), (false, "fuel and tokens, uncertain by")] {
            assert!(carbon_fields(&measured, is_native)[4].1.as_ref().is_some_and(|text| text.contains(words)));
        }
        let [(_, headline), .., (_, estimated), (_, reported)] = carbon_fields(&Bill { fuel: 1, ..measured }, false);
        assert!(headline.unwrap().ends_with(", without compiling and starting"));
        assert!(estimated.unwrap().contains("omits compiling") && reported.unwrap().contains("with compiling"));
    }
}
