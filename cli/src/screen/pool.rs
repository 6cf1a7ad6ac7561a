//! Renders the pool: its totals, its machines, and the people who use it.

use mesh30k_api::pool::{HostCondition, JobCounts, MachineRow, MeasuredUse, PersonRow, PoolUsage};
use mesh30k_client::ClientError;
use mesh30k_terminal::{Line, Tone, count, grouped, table};
use mesh30k_types::native::Capacity;

use super::label;

/// Maximum number of machines, and of people, in a summary.
const ROWS_MAX: usize = 12;

/// The node's answer to a request for the pool.
pub(crate) type PoolAnswer = Result<PoolUsage, ClientError>;

/// Renders the totals and both tables.
pub(crate) fn lines(answer: &PoolAnswer, columns: usize) -> Vec<Line> {
    let head = label(Tone::Dim, "pool");
    let pool = match answer {
        Ok(pool) => pool,
        Err(error) => {
            return head.paragraph(Tone::Plain, &format!("currently unknown: {error}"), columns);
        }
    };

    let mut lines = head.paragraph(
        Tone::Plain,
        &format!("{}, {}", machine_count(pool), load(pool)),
        columns,
    );

    let mut machines: Vec<&MachineRow> = pool.machines.iter().collect();
    machines.sort_by_key(|machine| machine.usage.is_none());
    for rows in [
        machine_table(pool, machines.into_iter().take(ROWS_MAX)),
        people_table(pool),
    ] {
        if !rows.is_empty() {
            lines.push(Line::default());
        }
        lines.extend(rows.into_iter().map(|row| Tone::Plain.of(row)));
    }

    if pool.machines.len() > ROWS_MAX {
        lines.push(Tone::Dim.of(" For all machines, run `mesh30k mesh member list`."));
    }
    if pool.people.len() > ROWS_MAX {
        lines.push(Tone::Dim.of(" For more people, run `mesh30k status --json`."));
    }
    lines
}

/// Returns the machines that are known to be in a condition.
pub(super) fn machines_in(
    answer: Option<&PoolAnswer>,
    condition: HostCondition,
) -> Vec<&MachineRow> {
    let Some(Ok(pool)) = answer else {
        return Vec::new();
    };
    let is_in = |row: &&MachineRow| {
        row.usage
            .as_ref()
            .is_some_and(|usage| usage.conditions.contains(&condition))
    };
    pool.machines.iter().filter(is_in).collect()
}

/// Describes the machines that take no jobs until their owners act. Returns `None` if there are
/// none.
pub(super) fn trouble(answer: Option<&PoolAnswer>) -> Option<String> {
    let conditions = [
        (HostCondition::DiskFull, "with a full disk"),
        (HostCondition::Draining, "draining"),
    ];
    let phrases = conditions.into_iter().filter_map(|(condition, words)| {
        let machines = machines_in(answer, condition).len();
        (machines > 0).then(|| format!("{} {words}", count(machines, "machine")))
    });
    phrases.reduce(|all, next| format!("{all}, {next}"))
}

/// Describes the cores and the jobs, for example
/// `3 of 8 cores reserved, 4 free; 2 jobs running, 10 queued`.
pub(crate) fn load(pool: &PoolUsage) -> String {
    let cores = count(pool.total.cpus as usize, "core");
    format!(
        "{} of {cores} reserved, {} free; {}",
        pool.load.reserved.cpus,
        pool.free.cpus,
        jobs(pool.load.jobs)
    )
}

/// Describes each person's jobs, for a summary without the tables.
pub(super) fn people_sentences(pool: &PoolUsage) -> impl Iterator<Item = String> {
    pool.people
        .iter()
        .take(ROWS_MAX)
        .map(|row| format!("for {}: {}", row.name, jobs(row.load.jobs)))
}

fn jobs(
    JobCounts {
        running,
        paused,
        queued,
    }: JobCounts,
) -> String {
    let running = count(running as usize, "job");
    let paused = if paused > 0 {
        format!(", {} paused", grouped(paused.into()))
    } else {
        String::new()
    };
    let queued = grouped(queued.into());
    format!("{running} running{paused}, {queued} queued")
}

/// Renders what jobs have reserved on some of the pool's machines, and what those machines really
/// use.
pub(crate) fn machine_table<'a>(
    pool: &PoolUsage,
    machines: impl Iterator<Item = &'a MachineRow>,
) -> Vec<String> {
    let resources = resources(pool);
    let rows = machines.map(|machine| {
        let mut cells = vec![machine.name.clone()];
        match &machine.usage {
            Some(usage) => {
                cells.extend(resources.iter().map(|(_, amount)| {
                    format!("{} of {}", amount(usage.load.reserved), amount(usage.total))
                }));
                cells.push(measured(usage.used));
                let free = resources
                    .iter()
                    .map(|(name, amount)| format!("{} {name}", amount(usage.free)));
                cells.push(free.collect::<Vec<_>>().join(", "));
            }
            None => cells.resize(resources.len() + 3, "-".to_owned()),
        }
        cells.push(state(machine));
        cells
    });

    let reserved = reserved_headings(&resources);
    let mut headings = vec!["machine"];
    headings.extend(reserved.iter().map(String::as_str));
    headings.extend(["used by all programs", "free for others", "state"]);
    let right: Vec<usize> = (1..headings.len() - 1).collect();
    table(&headings, &right, rows.collect())
}

fn measured(used: MeasuredUse) -> String {
    let memory = format!("{} GiB", gib(used.memory_bytes));
    match used.millicores {
        Some(millicores) => format!("{:.1} cores, {memory}", f64::from(millicores) / 1e3),
        None => memory,
    }
}

fn gib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 30))
}

fn people_table(pool: &PoolUsage) -> Vec<String> {
    if pool.people.is_empty() {
        return Vec::new();
    }

    let resources = resources(pool);
    let rows = pool
        .people
        .iter()
        .take(ROWS_MAX)
        .map(|PersonRow { name, load, .. }| {
            let jobs = [load.jobs.running, load.jobs.paused, load.jobs.queued]
                .map(|jobs| grouped(jobs.into()));
            [name.clone()]
                .into_iter()
                .chain(jobs)
                .chain(resources.iter().map(|(_, amount)| amount(load.reserved)))
                .collect()
        });

    let reserved = reserved_headings(&resources);
    let mut headings = vec!["person", "running", "paused", "queued"];
    headings.extend(reserved.iter().map(String::as_str));
    let right: Vec<usize> = (1..headings.len()).collect();
    table(&headings, &right, rows.collect())
}

/// A column's heading, and how it formats its resource.
type Resource = (&'static str, fn(Capacity) -> String);

fn resources(pool: &PoolUsage) -> Vec<Resource> {
    let mut resources: Vec<Resource> = vec![
        ("cores", |amount| amount.cpus.to_string()),
        ("GiB", |amount| gib(amount.memory_bytes)),
    ];
    if pool.total.gpus > 0 {
        resources.push(("GPUs", |amount| amount.gpus.to_string()));
    }
    resources
}

fn reserved_headings(resources: &[Resource]) -> Vec<String> {
    resources
        .iter()
        .map(|(name, _)| format!("{name} reserved"))
        .collect()
}

fn machine_count(pool: &PoolUsage) -> String {
    let answered = pool
        .machines
        .iter()
        .filter(|machine| machine.usage.is_some())
        .count();
    let all = count(pool.machines.len(), "machine");
    if answered == pool.machines.len() {
        all
    } else {
        format!("{answered} of {all} answered")
    }
}

fn state(machine: &MachineRow) -> String {
    let conditions = machine
        .usage
        .iter()
        .flat_map(|usage| &usage.conditions)
        .map(ToString::to_string);
    let words: Vec<String> = conditions.chain(machine.error.clone()).collect();
    if words.is_empty() {
        "ready".to_owned()
    } else {
        words.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::pool::{JobLoad, MachineUsage};
    use mesh30k_ledger::types::NodeId;

    use super::*;

    #[test]
    fn silent_machine_is_listed_but_not_counted() {
        let cores = |cpus| Capacity {
            cpus,
            memory_bytes: u64::from(cpus) << 30,
            gpus: 0,
        };
        let load = JobLoad::running(cores(3)).saturating_add(JobLoad::queued(10_000));
        let used = MeasuredUse {
            millicores: Some(140),
            memory_bytes: 1_300 << 20,
        };
        let usage = MachineUsage {
            total: cores(8),
            free: cores(4),
            load,
            used,
            conditions: [HostCondition::BackingOff].into(),
        };
        let full = MachineUsage {
            conditions: [HostCondition::DiskFull].into(),
            ..usage
        };
        let full = MachineRow {
            node: NodeId(2),
            name: "cleo".into(),
            usage: Some(full),
            error: None,
        };
        assert_eq!(
            trouble(Some(&Ok(PoolUsage::new(vec![full], Vec::new())))).unwrap(),
            "1 machine with a full disk"
        );
        let machines = vec![
            MachineRow {
                node: NodeId(0),
                name: "ana".into(),
                usage: Some(usage),
                error: None,
            },
            MachineRow {
                node: NodeId(1),
                name: "ben".into(),
                usage: None,
                error: Some("no answer".into()),
            },
        ];
        let people = vec![PersonRow {
            person: NodeId(0).into(),
            name: "ana".into(),
            load,
        }];
        let lines: Vec<_> = lines(&Ok(PoolUsage::new(machines, people)), 80)
            .iter()
            .map(Line::to_string)
            .collect();
        insta::assert_snapshot!(lines.join("\n"));
    }
}
