//! `bench queue`: what many waiting tasks cost, and whether they survive a `kill -9` of their node.
//!
//! The mesh is private. One job blocks all cores of the host, and the other tasks wait behind it.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, value_parser};
use mesh30k_api::tasks::{NativeProgram, Program, Stage, TaskFilter, TaskPage, TaskState};
use mesh30k_client::tasks;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_testnet::launcher::peak_rss_kib;
use mesh30k_testnet::traffic::TrafficMeter;

use super::private_mesh::PrivateMesh;
use super::report::TaskReport;
use super::testbed::TestbedArgs;

const GOAL: &str = "waiting tasks within 300 MiB and twice the idle traffic; `task list` within 1 \
    s; after kill -9, all complete in the order of submission";
/// Duration of a traffic measurement, and of the pause before it.
const TRAFFIC_WINDOW: Duration = Duration::from_secs(30);
const SETTLING: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(200);
/// The benchmark fails after this many seconds without progress.
const STALL_MAX_S: f64 = 180.0;

/// Arguments of the queue benchmark.
#[derive(Args, Debug)]
pub struct QueueArgs {
    /// Number of waiting tasks.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=50_000))]
    tasks: u32,
    #[command(flatten)]
    testbed: TestbedArgs,
}

impl QueueArgs {
    pub(super) fn run(&self) -> Result<TaskReport> {
        let mut mesh = PrivateMesh::start(&self.testbed)?;
        let mut report = TaskReport::new(GOAL);
        let idle_traffic = traffic_bytes_per_s(&mesh)?;
        report.add("idle traffic", idle_traffic, "B/s");
        let cores = u32::try_from(std::thread::available_parallelism()?.get())?;
        let host = mesh
            .host
            .api
            .status()?
            .node
            .context("the host is not a member")?;
        let blocker = submit(&mesh, host, &["sleep", "86400"], cores)?;
        wait_until(&mesh, "the blocking job runs", || {
            Ok(mesh.requester.api.task(&blocker)?.state == TaskState::Running)
        })?;
        report.compare(
            "  with one running job",
            traffic_bytes_per_s(&mesh)?,
            "B/s",
            Some(idle_traffic),
        );

        let started_us = monotonic_us();
        let ids = (0..self.tasks)
            .map(|_| submit(&mesh, host, &["true"], 1))
            .collect::<Result<Vec<_>>>()?;
        report.add(
            format!("submit {} tasks", self.tasks),
            seconds_since(started_us),
            "s",
        );
        report.compare(
            "  traffic while they wait",
            traffic_bytes_per_s(&mesh)?,
            "B/s",
            Some(idle_traffic),
        );
        measure_waiting(&mesh, &mut report, ids.len())?;

        let killed_us = monotonic_us();
        mesh.requester.kill_and_restart(&mesh.stop)?;
        report.add("restart after kill -9", seconds_since(killed_us), "s");
        measure_waiting(&mesh, &mut report, ids.len())?;

        let released_us = monotonic_us();
        mesh.requester.api.cancel_task(&blocker)?;
        for id in &ids {
            wait_for_success(&mesh, id)?;
        }
        report.add("run all tasks", seconds_since(released_us), "s");
        report.add(
            "  peak memory of the requester",
            peak_memory_mib(&mesh)?,
            "MiB",
        );
        let starts = ids
            .iter()
            .map(|id| first_placement(&mesh, id))
            .collect::<Result<Vec<_>>>()?;
        report.add(
            "  most tasks that overtook one task",
            most_overtakers(&starts) as f64,
            "",
        );
        for id in &ids {
            mesh.requester
                .api
                .part_stdout(id, 0)
                .context("an output was lost")?;
        }
        Ok(report)
    }
}

fn submit(mesh: &PrivateMesh, host: NodeId, command: &[&str], cpus: u32) -> Result<Hash> {
    mesh.stop.check()?;
    let args = command.iter().map(|word| (*word).to_owned()).collect();
    let mut program = NativeProgram {
        args,
        ..NativeProgram::default()
    };
    program.resources.cpus = cpus;
    let stdin = mesh.requester.api.put_blob_bytes(b"")?;
    let mut spec = tasks::task(command.join(" "), Program::Native(program), &[stdin]);
    spec.options.hosts = vec![host];
    Ok(mesh.requester.api.submit_task(&spec)?.id)
}

fn measure_waiting(mesh: &PrivateMesh, report: &mut TaskReport, tasks: usize) -> Result<()> {
    let filter = TaskFilter {
        name: Some("true".parse()?),
        ..TaskFilter::default()
    };
    let TaskPage { queued, .. } = mesh.requester.api.list_tasks(&filter, 0)?;
    ensure!(
        queued == tasks,
        "{queued} tasks are queued, but {tasks} were submitted"
    );
    report.add("  task list", mesh.requester.run("task list")?.seconds, "s");
    report.add(
        "  peak memory of the requester",
        peak_memory_mib(mesh)?,
        "MiB",
    );
    Ok(())
}

/// Measures the bytes that the requester sends to its peers and receives from them.
fn traffic_bytes_per_s(mesh: &PrivateMesh) -> Result<f64> {
    let pid = mesh.requester.process.pid();
    sleep(SETTLING);
    let mut meter = TrafficMeter::start([(pid, mesh.requester.api_port)].into())?;
    for _ in 0..TRAFFIC_WINDOW.as_secs() {
        mesh.stop.check()?;
        sleep(Duration::from_secs(1));
        meter.sample()?;
    }
    let traffic = meter.of(pid);
    ensure!(
        traffic.connections > 0,
        "cannot measure traffic, because `ss` lists no connection of the requester"
    );
    Ok(traffic.bytes_per_s + traffic.header_bytes_per_s)
}

fn peak_memory_mib(mesh: &PrivateMesh) -> Result<f64> {
    let peak_kib =
        peak_rss_kib(mesh.requester.process.pid()).context("the requester has exited")?;
    Ok(peak_kib as f64 / 1_024.0)
}

fn wait_for_success(mesh: &PrivateMesh, id: &Hash) -> Result<()> {
    wait_until(mesh, &format!("task {} ends", id.short()), || {
        let task = mesh.requester.api.task(id)?;
        let reason = task
            .reason
            .as_deref()
            .unwrap_or("the program's exit code is not 0");
        ensure!(
            !task.state.has_ended() || task.exit_code == Some(0),
            "task {} has failed: {reason}",
            id.short()
        );
        Ok(task.state.has_ended())
    })
}

fn first_placement(mesh: &PrivateMesh, id: &Hash) -> Result<TimeMs> {
    let placed = mesh
        .requester
        .api
        .task_timeline(id)?
        .into_iter()
        .find(|entry| entry.stage == Stage::Placed);
    Ok(placed
        .with_context(|| format!("the timeline of task {} has no placement", id.short()))?
        .at)
}

/// Returns the highest number of later tasks that started before one task. `starts` is in the order
/// of submission.
fn most_overtakers(starts: &[TimeMs]) -> usize {
    let mut later_starts = Vec::new();
    let mut most = 0;
    for start in starts.iter().rev() {
        let overtakers = later_starts.partition_point(|later| later < start);
        later_starts.insert(overtakers, *start);
        most = most.max(overtakers);
    }
    most
}

fn wait_until(mesh: &PrivateMesh, what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    let started_us = monotonic_us();
    while !holds()? {
        mesh.stop.check()?;
        ensure!(
            seconds_since(started_us) < STALL_MAX_S,
            "timed out after {STALL_MAX_S} s of waiting until {what}"
        );
        sleep(POLL);
    }
    Ok(())
}

fn seconds_since(started_us: u64) -> f64 {
    monotonic_us().saturating_sub(started_us) as f64 / 1e6
}
