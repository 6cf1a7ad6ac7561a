//! `bench native`: the overhead of native parts on one other node. Every time covers the whole `mesh30k run` command.

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum, value_parser};

use super::report::TaskReport;
use super::testbed::{Testbed, TestbedArgs};
use super::timed::{Timed, succeeds};

const GOAL: &str = "empty parts faster than GNU parallel and within 1.5 times HyperQueue; parts of one second within \
                    1.05 times the ideal; a large task within 300 MiB, and `task show` within 1 s";
const ADVICE: &str = "Install the missing baselines with `apt-get install parallel bubblewrap python3-venv`.";
const HYPERQUEUE: &str = include_str!("hq_baseline.py");
/// The host offers the whole machine, which the baselines use too.
pub(super) const SETTINGS: [(&str, &str); 3] =
    [("resources.cores", "0"), ("resources.memory_mib", "0"), ("resources.back_off_when_busy", "false")];
/// The arguments of bubblewrap for an empty program in new namespaces.
const CONFINED: &str = "--unshare-all --die-with-parent --ro-bind / / --dev /dev --proc /proc --tmpfs /tmp true";

/// Arguments of the native benchmark.
#[derive(Args, Debug)]
pub struct NativeArgs {
    /// Scenarios to run, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "empty,sleep,large")]
    scenarios: Vec<Scenario>,
    /// Number of parts in the scenario `empty`.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=100_000))]
    empty_parts: u32,
    /// Number of parts in the scenario `sleep`.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..=100_000))]
    sleep_parts: u32,
    /// Number of parts in the scenario `large`.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=100_000))]
    large_parts: u32,
    #[command(flatten)]
    testbed: TestbedArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// Empty parts, against other tools.
    Empty,
    /// Parts of one second, against the ideal time.
    Sleep,
    /// The nodes' peak memory and the time of `task show`, for one large task.
    Large,
}

impl NativeArgs {
    pub(super) fn run(&self, json: bool) -> Result<TaskReport> {
        let bed = self.testbed.start_with(2, None, json, &SETTINGS)?;
        let cores = u32::try_from(std::thread::available_parallelism()?.get())?;
        let mut report = TaskReport::new(GOAL);
        report.add("cores", cores.into(), "");
        // The first job makes the host probe its confinement.
        run_parts(&bed, cores, "true")?;
        for scenario in &self.scenarios {
            match scenario {
                Scenario::Empty => empty(&bed, &mut report, self.empty_parts, cores)?,
                Scenario::Sleep => sleep(&bed, &mut report, self.sleep_parts, cores)?,
                Scenario::Large => large(&bed, &mut report, self.large_parts)?,
            }
        }
        Ok(report)
    }
}

fn empty(bed: &Testbed, report: &mut TaskReport, parts: u32, cores: u32) -> Result<()> {
    bed.write("lines", "x\n".repeat(parts as usize))?;
    let each_line = |tool: &str, command: &str| {
        Timed::run(&mut bed.command(tool, &format!("-a lines -n 1 -P {cores} {command}"))).map(|run| run.seconds)
    };
    let plain_s = each_line("xargs", "true")?;
    let can_confine = succeeds("bwrap", &Vec::from_iter(CONFINED.split(' ')));
    let confined_s = if can_confine { Some(each_line("xargs", &format!("bwrap {CONFINED}"))?) } else { None };
    let parallel_s = if succeeds("parallel", &["--version"]) { Some(each_line("parallel", "true")?) } else { None };
    let has_venv = succeeds("python3", &["-c", "import ensurepip"]);
    let hyperqueue_s = if has_venv { Some(hyperqueue(bed, parts, cores)?) } else { None };
    let ours_s = run_parts(bed, parts, "true")?;
    report.add(format!("{parts} empty programs, xargs"), plain_s, "s");
    for (name, baseline_s) in
        [("xargs with bwrap", confined_s), ("GNU parallel", parallel_s), ("HyperQueue", hyperqueue_s)]
    {
        report.add_baseline(&format!("{parts} empty programs, {name}"), baseline_s, ADVICE);
        report.compare(format!("  mesh30k against {name}"), ours_s, "s", baseline_s);
    }
    if let Some(confined_s) = confined_s {
        report.add("cost of confinement with xargs", confined_s - plain_s, "s");
    }
    Ok(())
}

fn sleep(bed: &Testbed, report: &mut TaskReport, parts: u32, cores: u32) -> Result<()> {
    let ideal_s = f64::from(parts.div_ceil(cores));
    report.add(format!("{parts} parts of one second, ideal"), ideal_s, "s");
    report.compare("  mesh30k against the ideal", run_parts(bed, parts, "sleep 1")?, "s", Some(ideal_s));
    Ok(())
}

fn large(bed: &Testbed, report: &mut TaskReport, parts: u32) -> Result<()> {
    report.add(format!("one task of {parts} parts"), run_parts(bed, parts, "true")?, "s");
    let show = Timed::run(&mut bed.mesh30k(&format!("task show {}", bed.last_task()?.id)))?;
    report.add("  task show", show.seconds, "s");
    for (role, peak_kib) in ["requester", "host"].into_iter().zip(bed.fleet.peak_rss_kib()) {
        let peak_kib = peak_kib.with_context(|| format!("the {role} has exited"))?;
        report.add(format!("  peak memory of the {role}"), peak_kib as f64 / 1_024.0, "MiB");
    }
    Ok(())
}

/// Runs `command` in `parts` parts on the other node, and returns the seconds.
fn run_parts(bed: &Testbed, parts: u32, command: &str) -> Result<f64> {
    bed.stop.check()?;
    let host = bed.hosts.first().context("the testnet has no host")?;
    Ok(Timed::run(&mut bed.mesh30k(&format!("run --host {host} --array 1-{parts} -- {command}")))?.seconds)
}

fn hyperqueue(bed: &Testbed, tasks: u32, cores: u32) -> Result<f64> {
    bed.write("hq_baseline.py", HYPERQUEUE)?;
    let run = Timed::run(&mut bed.command("python3", &format!("hq_baseline.py {tasks} {cores}")))?;
    let stdout = String::from_utf8(run.stdout)?;
    let seconds = stdout.lines().last().and_then(|line| line.parse().ok());
    seconds.with_context(|| format!("expected a number of seconds from hq_baseline.py, got `{stdout}`"))
}
