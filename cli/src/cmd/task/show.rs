//! `mesh30k task show`: whether a task runs, when it will end, and why it waits or has failed.
//!
//! The command first fetches a [`TaskView`], and then renders it without further requests.

mod choice;
mod code;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::tasks::{
    Bill, PartRow, PartStatus, PartUsage, PartsOverview, Stage, TaskState, TaskStatus,
    TimelineEntry,
};
use mesh30k_client::{ApiClient, in_parallel};
use mesh30k_ledger::features::carbon::ESTIMATE_METHOD;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{count, from_now, grouped, millis, or_dash, percent, utc};
use mesh30k_text::CommandLine;
use mesh30k_types::native::ResourceRequest;
use serde_json::{Value, json};

use super::delivery::destination::results_dir;
use super::delivery::failures::Tail;
use super::delivery::{group, progress, recording};
use super::limits::HigherLimits;
use super::record::Record;
use super::record::revision::{self, Revision};
use super::report::{self, is_free, part_label};
use super::{TaskId, via};
use crate::member_names::MemberNames;
use crate::progress::time_left;
use crate::render::Output;
use crate::session::Session;
use crate::units;

/// Maximum number of timeline entries, half from the start and half from the end.
const ENTRIES_MAX: usize = 100;
/// Maximum number of failed parts whose stderr is quoted, and of lines for each.
const QUOTED_PARTS_MAX: usize = 3;
const QUOTED_LINES_MAX: usize = 5;
/// Maximum number of queued parts in the table. They all look alike.
const QUEUED_ROWS_MAX: usize = 3;

/// Arguments of `task show`.
#[derive(Args)]
pub(crate) struct Show {
    #[command(flatten)]
    task: TaskId,
    /// Also show every step of every part, all changed files and packages, and the sources of the
    /// carbon estimate.
    #[arg(long, short)]
    verbose: bool,
}

/// Everything that the command shows.
struct TaskView {
    now: TimeMs,
    task: TaskStatus,
    overview: PartsOverview,
    /// What the running parts have used so far.
    usage: Vec<PartUsage>,
    /// The last lines of stderr of some failed parts.
    errors: BTreeMap<u32, Vec<String>>,
    timeline: Vec<TimelineEntry>,
    revisions: Vec<Revision>,
    names: MemberNames,
    user: Option<String>,
    via: Option<String>,
    /// `None` if the task is free.
    payer: Option<String>,
}

/// A name, and its value unless the line is omitted.
type Field = (&'static str, Option<String>);

impl Show {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let (client, task) = self.task.find(session)?;
        let mut out = Output::lazy({
            let client = client.clone();
            let task = task.clone();
            let session = session.clone();
            move || with_record(&session, &client, &task)
        });
        let session = session.clone();
        out.lazy_text(move |out| {
            TaskView::fetch(&session, &client, task)?.render(out, self.verbose);
            Ok(())
        });
        Ok(out)
    }
}

/// Returns the task as JSON, with its record and the text of the record's patches.
fn with_record(session: &Session, client: &ApiClient, task: &TaskStatus) -> Result<Value> {
    let own_dir = || Some(results_dir()?.join(task.id.short()));
    let dir = task.output_dir.as_ref().map(PathBuf::from).or_else(own_dir);
    let record = Record::fetch(client, task, &MemberNames::of(session), |row| {
        recording::directory(task, row, dir.as_deref()?)
    })?;
    let revisions = record.iter().flat_map(|record| &record.revisions);
    let patches = revisions.filter_map(|it| Some((it.patch.as_ref()?, &it.patch_text)));

    let mut report = report::whole(client, task)?;
    report["patches"] = json!(BTreeMap::from_iter(patches));
    report["record"] = json!(record);
    Ok(report)
}

impl TaskView {
    fn fetch(session: &Session, client: &ApiClient, task: TaskStatus) -> Result<Self> {
        let has_parts = task.parts > 0;
        let overview = if has_parts {
            client.call(routes::TASK_OVERVIEW.at(&task.id))?
        } else {
            PartsOverview::default()
        };
        let is_running = task.progress.count(PartStatus::Running) > 0;

        let failed = overview
            .notable
            .iter()
            .filter(|row| has_error(row))
            .take(QUOTED_PARTS_MAX);
        let failed: Vec<u32> = failed.map(|row| row.part).collect();
        let last_lines = in_parallel(&failed, |part| {
            let mut tail = Tail::default();
            // The output may have been evicted, or its host may be offline. The cause of the
            // failure is still shown.
            if let Ok(tails) = client.call(routes::PART_TAILS.at(&task.id, *part))
                && let Ok(bytes) = tails.stderr.data.into_bytes()
            {
                tail.push(&bytes);
            }
            tail.lines(QUOTED_LINES_MAX)
        });

        Ok(Self {
            now: TimeMs(wall_ms()),
            usage: if is_running {
                client.call(routes::TASK_USAGE.at(&task.id))?
            } else {
                Vec::new()
            },
            errors: failed.iter().copied().zip(last_lines).collect(),
            timeline: if has_parts {
                client.task_timeline(&task.id)?
            } else {
                Vec::new()
            },
            revisions: revision::fetch(client, &task)?,
            names: MemberNames::of(session),
            user: task.token.map(|token| session.token_label(token)),
            via: via::name(session, client),
            payer: (!is_free(&task.bill)).then(|| session.names().of(&task.payer)),
            overview,
            task,
        })
    }

    fn render(&self, out: &mut Output, is_verbose: bool) {
        self.write_fields(out, self.summary());
        let is_revised = self.revisions.len() > 1;
        for revision in &self.revisions {
            let fields = code::fields(revision, is_revised, is_verbose);
            if fields.iter().any(|(_, value)| value.is_some()) {
                out.line("");
                self.write_fields(out, fields);
            }
        }
        if self.task.parts > 0 {
            self.write_parts(out);
            self.write_failures(out);
            self.write_timeline(out, is_verbose);
        }
        let sources = carbon_sources(&self.task.bill, self.task.resources.is_some());
        if is_verbose && sources.iter().any(|(_, value)| value.is_some()) {
            out.line("");
            self.write_fields(out, sources);
        }
    }

    fn write_fields(&self, out: &mut Output, fields: Vec<Field>) {
        for (name, value) in fields {
            out.lines(value.map(|value| format!("{name:<9} {value}")));
        }
    }

    /// Returns the fields at the top of the output: identity, state and progress, and then
    /// resources and costs.
    fn summary(&self) -> Vec<Field> {
        let task = &self.task;
        let named = |text: &String| self.names.replace_in(text);
        let exit = task
            .exit_code
            .map(|code| format!(", exit code {code}"))
            .unwrap_or_default();
        let after: Vec<_> = task.after.iter().map(|id| id.short()).collect();
        let owed = task.bill.owed_uftns;
        let parts = count(task.parts as usize, "part");
        let unverified = report::unverified_parts(task);

        let mut fields = vec![
            ("task", Some(task.id.to_string())),
            ("name", task.name.clone()),
            self.command(),
            ("state", Some(format!("{}{exit}", report::state(task)))),
            ("reason", task.reason.as_ref().map(named)),
            (
                "progress",
                (task.parts > 1).then(|| {
                    format!(
                        "{} {parts}: {}",
                        progress::bar_of(task),
                        progress::counts(task)
                    )
                }),
            ),
            (
                "results",
                (unverified > 0).then(|| format!("{} not verified", grouped(unverified.into()))),
            ),
            ("estimate", self.estimate()),
            ("minimum", group::minimum(task)),
            ("start", group::start(task)),
            ("after", (!after.is_empty()).then(|| after.join(", "))),
            (
                "submitted",
                Some(format!(
                    "{} ({})",
                    utc(task.created),
                    from_now(self.now, task.created)
                )),
            ),
            (
                "took",
                task.ended
                    .map(|ended| SpanMs(ended.since_ms(task.created)).to_string()),
            ),
            ("user", self.user.clone()),
            ("via", self.via.clone()),
            ("reserved", task.resources.map(reserved)),
            ("used", self.used()),
            ("output", task.output_dir.clone()),
            ("cost", Some(cost(task))),
            ("owed", (!owed.is_zero()).then(|| owed.to_string())),
            ("payer", self.payer.clone()),
            ("carbon", carbon(&task.bill)),
            ("credits", report::credits(&task.bill)),
            ("warning", report::liars(task).as_ref().map(named)),
        ];

        fields.extend(
            task.warnings
                .iter()
                .map(|text| ("warning", Some(named(text)))),
        );
        fields
    }

    fn command(&self) -> Field {
        if self.overview.command.is_empty() {
            return (
                "program",
                Some(self.names.replace_in(&report::program(&self.task))),
            );
        }
        let command = match self.revisions.last() {
            Some(revision) => revision.redacted(&self.overview.command).to_string(),
            None => CommandLine::of(&self.overview.command).to_string(),
        };
        let scope = if self.task.parts > 1 {
            "  # part 0"
        } else {
            ""
        };
        ("command", Some(command.replace('\n', "\\n") + scope))
    }

    /// Says when a running task will end, or why that is unknown.
    fn estimate(&self) -> Option<String> {
        let task = &self.task;
        if task.state != TaskState::Running || task.parts == 0 || task.reason.is_some() {
            return task.progress.remaining_ms.map(time_left);
        }
        Some(match task.progress.remaining_ms {
            Some(remaining_ms) => time_left(remaining_ms),
            None if task.parts == 1 => "none, because the task has only one part".to_owned(),
            None if task.progress.count(PartStatus::Done) == 0 => {
                "none until a part has succeeded".to_owned()
            }
            None => "none, because the last parts take longer than the others".to_owned(),
        })
    }

    /// Sums what the finished and the running parts have used.
    fn used(&self) -> Option<String> {
        let cpu_us = self
            .usage
            .iter()
            .map(|usage| usage.cpu_us)
            .fold(self.overview.cpu_us, u64::saturating_add);
        let peaks = self.usage.iter().map(|usage| usage.peak_memory_bytes);
        let peak_bytes = peaks.fold(self.overview.peak_memory_bytes, u64::max);

        let scope = if self.task.parts > 1 {
            " in the largest part"
        } else {
            ""
        };
        let cpu = (cpu_us > 0).then(|| format!("{} of CPU time", cpu_time(cpu_us)));
        let memory =
            (peak_bytes > 0).then(|| format!("up to {} of memory{scope}", units::size(peak_bytes)));
        let total = cpu
            .into_iter()
            .chain(memory)
            .reduce(|cpu, memory| format!("{cpu}, {memory}"))?;

        let started = [
            PartStatus::Running,
            PartStatus::Paused,
            PartStatus::Unreachable,
            PartStatus::Finishing,
        ];
        let in_progress: usize = started
            .into_iter()
            .map(|status| self.task.progress.count(status) as usize)
            .sum();
        Some(match in_progress.saturating_sub(self.usage.len()) {
            0 => total,
            omitted => format!(
                "{total}; not counting {} in progress",
                count(omitted, "part")
            ),
        })
    }

    /// Lists the parts that need attention, with the CPU time and memory of native runs or else
    /// with fuel.
    fn write_parts(&self, out: &mut Output) {
        let (mut queued, mut rows): (Vec<_>, Vec<_>) = self
            .overview
            .notable
            .iter()
            .partition(|row| row.status.is_waiting());
        queued.truncate(QUEUED_ROWS_MAX);
        rows.append(&mut queued);
        rows.sort_by_key(|row| row.part);

        let cells: Vec<_> = rows.iter().map(|row| self.cells(row)).collect();
        let Some(first) = cells.first() else { return };

        // Keep only the columns that have a value in some row.
        let columns: Vec<usize> = (0..first.len())
            .filter(|at| cells.iter().any(|row| row[*at].1.is_some()))
            .collect();
        let headings: Vec<&str> = columns.iter().map(|at| first[*at].0).collect();

        let is_text = |heading: &str| matches!(heading, "input" | "state" | "node");
        let right: Vec<usize> = (0..headings.len())
            .filter(|at| !is_text(headings[*at]))
            .collect();
        let table = cells.iter().map(|row| {
            columns
                .iter()
                .map(|at| or_dash(row[*at].1.as_ref()))
                .collect()
        });

        out.line("");
        out.table(&headings, &right, table.collect());
        let hidden = (self.task.parts as usize).saturating_sub(rows.len());
        if hidden > 0 {
            out.line(format!(
                " ... and {} more; --json lists all parts",
                grouped(hidden as u64)
            ));
        }
    }

    /// Returns a part's cells. The table omits a column without any value.
    fn cells(&self, row: &PartRow) -> Vec<Field> {
        let run = row.run();
        let usage = match run {
            Some(run) => Some((run.wall_us, run.cpu_us, run.peak_memory_bytes)),
            None => self
                .usage
                .iter()
                .find(|it| it.part == row.part)
                .map(|it| (it.wall_us, it.cpu_us, it.peak_memory_bytes)),
        };

        let origin = match run {
            Some(run) if run.is_verified => ", verified",
            Some(run) if !run.cost_uftns.is_zero() => ", not verified",
            None if row.result.is_some() => ", cached",
            _ => "",
        };
        let node = row.host.map(|host| self.names.of_node(host));

        // The host's own figure omits suspensions.
        let time = match usage {
            Some((wall_us, ..)) => Some(run_time(wall_us)),
            None => row.time.map(|time| SpanMs(time.ran_ms).to_string()),
        };

        vec![
            ("part", Some(row.part.to_string())),
            (
                "input",
                Some(row.name.clone())
                    .filter(|name| !name.is_empty() && Some(name) != node.as_ref()),
            ),
            ("state", Some(format!("{}{origin}", row.status))),
            (
                "exit",
                row.finished_result()
                    .map(|result| result.exit.code().to_string()),
            ),
            (
                "revision",
                (self.revisions.len() > 1).then(|| row.revision.to_string()),
            ),
            ("node", node),
            ("time", time),
            (
                "fuel",
                run.filter(|run| run.fuel > 0).map(|run| grouped(run.fuel)),
            ),
            (
                "cpu",
                usage.and_then(|(wall_us, cpu_us, _)| self.cpu_use(wall_us, cpu_us)),
            ),
            (
                "memory",
                usage.and_then(|(_, _, peak_bytes)| self.memory_use(peak_bytes)),
            ),
            ("cost", run.map(|run| run.cost_uftns.to_string())),
            ("start", row.start.map(group::offset)),
        ]
    }

    /// States how much of its reserved cores a native run has used.
    fn cpu_use(&self, wall_us: u64, cpu_us: u64) -> Option<String> {
        let cpus = self.task.resources?.cpus;
        let share = percent(cpu_us, wall_us.saturating_mul(cpus.into()));
        Some(format!("{share} of {}", count(cpus as usize, "core")))
    }

    /// States a run's peak memory beside the reserved memory.
    fn memory_use(&self, peak_bytes: u64) -> Option<String> {
        let peak = (peak_bytes > 0).then(|| units::size(peak_bytes))?;
        match self.task.resources.and_then(|request| request.memory_bytes) {
            Some(limit_bytes) => Some(format!("{peak} of {}", units::size(limit_bytes))),
            None => Some(peak),
        }
    }

    /// Explains the failed parts, and how to run them again.
    fn write_failures(&self, out: &mut Output) {
        let task = &self.task;
        let mut higher_limits = HigherLimits::default();
        if self.overview.notable.iter().any(has_error) {
            out.line("");
        }

        for row in self.overview.notable.iter().filter(|row| has_error(row)) {
            if let Some(result) = &row.result {
                higher_limits.add(&result.exit, task.resources);
            }

            // Name the host only after a final failure. For a part that awaits a retry, `host` is
            // the next host, not the one that failed.
            let place = match row.host {
                Some(host) if row.has_failed() => format!(" on node {host}"),
                _ => String::new(),
            };
            let sentence = row
                .cause
                .as_ref()
                .map(|cause| self.names.replace_in(&format!("{place} {cause}")));
            out.line(part_label(row) + &sentence.unwrap_or_default());
            out.lines(
                self.errors
                    .get(&row.part)
                    .into_iter()
                    .flatten()
                    .map(|line| format!("  | {line}")),
            );
        }

        if task.group.is_none() && task.parts_failed > 0 && task.state.has_ended() {
            out.hint(higher_limits.advice(&task.id.short(), task.resources.is_some()));
        }
    }

    /// Lists what has happened. The routine steps of many parts would hide the rest, so they need
    /// `is_verbose`.
    fn write_timeline(&self, out: &mut Output, is_verbose: bool) {
        let shown = self
            .timeline
            .iter()
            .filter(|entry| is_verbose || self.task.parts == 1 || !is_routine(entry.stage));
        let mut rows = Vec::new();
        for entry in shown {
            let ms = entry.at.since_ms(self.task.created);
            let time = format!("+{}.{:03} s", ms / 1_000, ms % 1_000);
            rows.push(vec![
                time,
                or_dash(entry.part),
                entry.stage.to_string(),
                self.names.replace_in(&entry.detail),
            ]);
            if let Some(choice) = &entry.choice {
                for (verdict, detail) in choice::rows(choice, &self.names) {
                    rows.push(vec![
                        String::new(),
                        String::new(),
                        verdict.to_owned(),
                        detail,
                    ]);
                }
            }
        }

        if rows.len() > ENTRIES_MAX {
            let hidden = ENTRIES_MAX / 2..rows.len() - ENTRIES_MAX / 2;
            let gap = format!(
                "{} more entries; --json lists all",
                grouped(hidden.len() as u64)
            );
            rows.splice(
                hidden,
                [vec!["...".to_owned(), String::new(), String::new(), gap]],
            );
        }

        out.line("");
        out.table(&["time", "part", "stage", "detail"], &[0, 1], rows);
    }
}

fn has_error(row: &PartRow) -> bool {
    row.has_failed() || row.awaits_retry()
}

/// Returns whether every part that succeeds may go through this stage.
const fn is_routine(stage: Stage) -> bool {
    matches!(
        stage,
        Stage::Placed | Stage::Fetched | Stage::Ran | Stage::Verified | Stage::Paid | Stage::Cached
    )
}

fn cpu_time(cpu_us: u64) -> SpanMs {
    SpanMs(cpu_us.div_ceil(1_000))
}

fn run_time(wall_us: u64) -> String {
    if wall_us < 10_000_000 {
        millis(wall_us)
    } else {
        SpanMs(wall_us / 1_000).to_string()
    }
}

/// States what each part of a native task holds.
fn reserved(request: ResourceRequest) -> String {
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
    items.extend(
        request
            .time_ms
            .map(|time_ms| format!("at most {}", SpanMs(time_ms))),
    );

    format!("{} for each part", items.join(", "))
}

/// States the cost, and the fuel or tokens that it paid for.
fn cost(task: &TaskStatus) -> String {
    let bill = &task.bill;
    if task.state == TaskState::Damaged {
        return "unknown".to_owned();
    }
    if !task.state.has_ended() && is_free(bill) {
        return "nothing so far".to_owned();
    }

    let Some(call) = task.model_call else {
        let fuel = if bill.fuel == 0 {
            String::new()
        } else {
            format!(", {} fuel", grouped(bill.fuel))
        };
        return format!("{}{fuel}", report::cost(bill));
    };

    let price = if is_free(bill) {
        "free".to_owned()
    } else {
        format!("{} before charges and fees", bill.cost_uftns)
    };
    let price = price + &report::waiver(bill);
    format!(
        "{price}, {} prompt and {} generated tokens",
        call.usage.prompt_tokens, call.usage.completion_tokens
    )
}

fn carbon(bill: &Bill) -> Option<String> {
    bill.intensity_source?;
    if bill.energy_mj == 0 {
        return Some("not estimated, because the work has no fuel, tokens or CPU time".to_owned());
    }
    let scope = if bill.fuel > 0 {
        ", without compiling and starting"
    } else {
        ""
    };
    Some(report::emissions(bill) + scope)
}

/// Explains the carbon estimate: what it includes, and the source and the uncertainty of the
/// energy.
fn carbon_sources(bill: &Bill, is_native: bool) -> Vec<Field> {
    let mut fields = Vec::new();
    if bill.energy_mj > 0
        && let Some(source) = bill.intensity_source
    {
        let runs = count(bill.extra_runs as usize, "run");
        let extra = format!(
            "{} CO2e is from {runs} to verify, retry or hedge parts",
            units::carbon(bill.extra_carbon_ug)
        );
        let baseline = units::carbon(bill.baseline_ug);
        let method = match bill.energy_method {
            Some(method) if is_native => method.describe(),
            _ => ESTIMATE_METHOD.to_owned(),
        };

        fields.extend([
            ("extra", (bill.extra_runs > 0).then_some(extra)),
            (
                "baseline",
                Some(format!(
                    "an estimated {baseline} CO2e, in the account's country, or else at the world \
                     average"
                )),
            ),
            (
                "energy",
                Some(format!("{}, {method}", units::energy(bill.energy_mj))),
            ),
            ("grid", Some(report::source(source).to_owned())),
        ]);
    }

    // For a native job, the estimate above already is the host's report.
    if !is_native && let Some(method) = bill.energy_method {
        let energy = units::energy(bill.reported_energy_mj);
        let carbon = units::carbon(bill.reported_carbon_ug);
        let scope = if bill.fuel > 0 {
            ", with compiling and starting"
        } else {
            ""
        };
        let text = format!(
            "{energy} ({carbon} CO2e) for the results{scope}, according to the hosts: {}",
            method.describe()
        );
        fields.push(("reported", Some(text)));
    }
    fields
}

#[cfg(test)]
mod tests;
