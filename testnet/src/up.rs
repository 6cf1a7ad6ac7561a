//! The `mesh30k testnet up` command: starts a local testnet, runs the demo, and keeps the nodes
//! running.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_home::config::datadir;
use mesh30k_home::config::running::{self, AnnouncementGuard, RunningNode, RunningTestnet};
use mesh30k_runtime::clock::{monotonic_us, wall_ms};
use mesh30k_terminal::{Console, count, grouped};

use crate::demo::vote::VotingTimes;
use crate::demo::{
    DemoContext, cascades, closing, flood, forming, freeze, grid_task, programs, stalls, task, vote,
};
use crate::genesis;
use crate::launcher::Fleet;
use crate::layout::Layout;
use crate::ready::{self, Ready};
use crate::report::Report;
use crate::size::Size;
use crate::stop::{StopFlag, Stopped};
use crate::witness;

/// Number of finished runs whose directories are kept, so that their logs remain available.
const KEPT_RUNS: usize = 2;
/// The default testnet size.
const NODES: usize = 8;
const VALIDATORS: usize = 4;
const AGENTS: u32 = 600;
/// The default voting period and timelock after the demo, long enough to type a vote or a
/// cancellation.
const VOTING_TIMES: VotingTimes = VotingTimes {
    voting_ms: 120_000,
    timelock_ms: 30_000,
};
/// Interval between checks of the node processes.
const WATCH_PACE: Duration = Duration::from_secs(1);

/// Options of `testnet up`.
#[derive(Clone, Debug)]
pub struct UpOptions {
    /// Number of node processes. Defaults to 8, or to the number in the existing testnet in `dir`.
    pub nodes: Option<usize>,
    /// Total number of emulated agents. Defaults to 600, or to the number in the existing testnet.
    pub agents: Option<u32>,
    /// Number of validators. Defaults to 4, or to the number in the existing testnet.
    pub validators: Option<usize>,
    /// Voting period after the demo, in milliseconds. Defaults to 2 minutes. Only a new testnet
    /// accepts it.
    pub voting_ms: Option<u64>,
    /// Timelock after the demo, in milliseconds. Defaults to 30 seconds. Only a new testnet accepts
    /// it.
    pub timelock_ms: Option<u64>,
    /// Whether to exit after the demo. The command then fails if any step failed.
    pub once: bool,
    /// Whether to print the demo's tables and explanations.
    pub has_details: bool,
    /// Prints the progress and the report.
    pub console: Console,
    /// The testnet's directory. It must be empty, absent, or contain a stopped testnet, which is
    /// then resumed. `None` creates a new directory under the user's data directory.
    pub dir: Option<PathBuf>,
    /// Whether to keep the directory after a successful `once` run. It is always kept after a
    /// failure.
    pub keep: bool,
    /// Starts a dashboard that uses the testnet's keys, and returns its URL.
    pub dashboard: fn(&Layout) -> Result<String>,
}

impl UpOptions {
    fn size(&self) -> Result<Size> {
        let nodes = self.nodes.unwrap_or(NODES);
        let validators = self.validators.unwrap_or(VALIDATORS.min(nodes));
        Ok(Size::new(nodes, validators, self.agents.unwrap_or(AGENTS))?)
    }

    /// Returns the voting times that the demo's vote sets, or `None` if the testnet stops after the
    /// demo.
    fn voting_times(&self) -> Option<VotingTimes> {
        if self.once {
            return None;
        }
        Some(VotingTimes {
            voting_ms: self.voting_ms.unwrap_or(VOTING_TIMES.voting_ms),
            timelock_ms: self.timelock_ms.unwrap_or(VOTING_TIMES.timelock_ms),
        })
    }

    /// Returns true if every size option that was given matches `size`.
    fn agrees(&self, size: Size) -> bool {
        let same = |asked: Option<u64>, is: u32| asked.is_none_or(|asked| asked == u64::from(is));
        same(self.nodes.map(|nodes| nodes as u64), size.nodes)
            && same(
                self.validators.map(|validators| validators as u64),
                size.validators,
            )
            && same(self.agents.map(u64::from), size.agents)
    }
}

/// Creates or resumes a testnet, starts it and runs the demo. Unless `once` is set, keeps it
/// running until Ctrl-C.
///
/// # Errors
/// Fails if the options are invalid or the mesh does not start. With `once`, also fails if a demo
/// step fails.
pub fn run(options: &UpOptions) -> Result<()> {
    let size = options.size()?;
    let other = running::find()?;
    if let Some(other) = other.as_ref()
        && options.dir.is_none()
        && !options.once
    {
        let pid = other.pid;
        let dir = other.dir.display();
        bail!(
            "a testnet is already running (pid {pid}, {dir}); stop it with `mesh30k testnet down`, \
             or pass --dir to start a second one"
        );
    }

    let stop = StopFlag::install().context("cannot install the Ctrl-C handler")?;
    let console = options.console.clone();
    let dir = match &options.dir {
        Some(dir) => dir.clone(),
        None => fresh_dir()?,
    };

    // Use an absolute path. The nodes read it from their configuration and may have a different
    // working directory.
    let dir = std::path::absolute(&dir)
        .with_context(|| format!("cannot resolve the path {}", dir.display()))?;

    let resumed = Layout::resume(&dir)?;
    let is_resumed = resumed.is_some();
    let layout = match resumed {
        Some(layout) => layout,
        None => Layout::create_interactive(&dir, size)?,
    };

    if is_resumed && !options.agrees(layout.size) {
        let Size {
            nodes,
            validators,
            agents,
        } = layout.size;
        bail!(
            "the testnet in {} has {nodes} nodes, {validators} validators and {agents} agents; \
             omit --nodes, --validators and --agents to resume it, or choose another --dir",
            dir.display()
        );
    }
    if is_resumed && options.voting_ms.or(options.timelock_ms).is_some() {
        bail!(
            "the testnet in {} already exists; omit --voting and --timelock to resume it, and \
             change them with `mesh30k gov propose`",
            dir.display()
        );
    }

    let program = std::env::current_exe().context("cannot locate the current executable")?;
    print_intro(&console, &console.only_if(options.has_details), &layout);
    let started_us = monotonic_us();
    let mut fleet = Fleet::start(&layout, &program)?;
    console.text(&format!(
        "Follow the demo in a browser: {}",
        status_page_url(&layout)
    ));
    let announced = if other.is_none() {
        announce(&console, &discovery_record(&layout, &fleet))
    } else {
        None
    };

    let startup = Startup {
        options,
        is_resumed,
        started_us,
        announced: announced.as_ref(),
    };
    let result = drive(&startup, &layout, &mut fleet, &console, &stop);

    drop(announced);
    if !fleet.stop() {
        console.note("Some nodes did not shut down cleanly in time and were killed.");
    }
    finish(options, &layout, &console, result)
}

/// Registers the testnet so that other commands can discover it. If that fails, prints a note and
/// continues.
fn announce(console: &Console, running: &RunningTestnet) -> Option<AnnouncementGuard> {
    match running::announce(running) {
        Ok(announced) => Some(announced),
        Err(error) => {
            let cause = std::error::Error::source(&error)
                .map(|cause| format!(": {cause}"))
                .unwrap_or_default();
            console.note(&format!(
                "Other commands cannot discover this testnet automatically ({error}{cause})."
            ));
            None
        }
    }
}

/// Cleans up and determines the command's result.
fn finish(
    options: &UpOptions,
    layout: &Layout,
    console: &Console,
    result: Result<Vec<String>>,
) -> Result<()> {
    let failures = match result {
        Ok(failures) => failures,
        Err(error) if error.is::<Stopped>() && !options.once => {
            console.text("Stopped.");
            return Ok(());
        }
        Err(error) => {
            return Err(error.context(format!(
                "testnet failed (logs are in {})",
                layout.dir.display()
            )));
        }
    };

    if !options.once {
        console.text("Stopped.");
        return Ok(());
    }
    if failures.is_empty() {
        if options.dir.is_none() && !options.keep {
            remove(&layout.dir);
        }
        return Ok(());
    }

    Err(anyhow!(
        "{}; logs are in {}",
        failures.join("; "),
        layout.dir.display()
    ))
}

fn print_intro(console: &Console, details: &Console, layout: &Layout) {
    let size = layout.size;
    console.heading("Starting a local testnet");
    console.text(&format!(
        "This machine runs {}, with the delays that were measured between AWS regions, and {} \
         emulated agents. The option --details shows more of each step.",
        count(size.nodes as usize, "real node"),
        grouped(u64::from(size.agents))
    ));

    details.note(&format!(
        "The rules are those of `mesh30k network launch`, with these exceptions. {} The validators \
         are seated from the start, and are also the oracles and reviewers. Every node has money, \
         three users are guardians, and the treasury is smaller.",
        genesis::describe_differences(&layout.genesis.parameters).join(" ")
    ));
    console.note(&format!("Directory: {}", layout.dir.display()));
}

/// Returns the URL of the first node's status page.
fn status_page_url(layout: &Layout) -> String {
    layout
        .nodes
        .first()
        .map(|node| format!("{}/", node.api_url()))
        .unwrap_or_default()
}

fn discovery_record(layout: &Layout, fleet: &Fleet) -> RunningTestnet {
    let nodes = layout
        .nodes
        .iter()
        .zip(fleet.processes())
        .map(|(node, process)| RunningNode {
            name: node.name.clone(),
            pid: process.pid(),
            api: node.api_url(),
        });
    RunningTestnet {
        pid: std::process::id(),
        dir: layout.dir.clone(),
        api: layout
            .nodes
            .first()
            .map(crate::layout::NodeLayout::api_url)
            .unwrap_or_default(),
        keys: layout.keys_dir(),
        passphrase_file: layout.passphrase_file(),
        genesis: layout.genesis_file(),
        nodes: nodes.collect(),
    }
}

/// The inputs for running the demo on a started testnet.
struct Startup<'a> {
    options: &'a UpOptions,
    /// True if the testnet already existed, so the demo has run before.
    is_resumed: bool,
    started_us: u64,
    announced: Option<&'a AnnouncementGuard>,
}

/// Runs the demo and then waits for Ctrl-C. Returns the failed checks.
fn drive(
    startup: &Startup<'_>,
    layout: &Layout,
    fleet: &mut Fleet,
    console: &Console,
    stop: &StopFlag,
) -> Result<Vec<String>> {
    let Startup {
        options,
        is_resumed,
        started_us,
        announced,
    } = *startup;
    let details = console.only_if(options.has_details);
    let ready = ready::wait(fleet, layout, &details, stop, started_us)
        .context("the mesh failed to start")?;

    if let Some(Err(error)) =
        announced.map(|announced| announced.update(&discovery_record(layout, fleet)))
    {
        console.note(&format!(
            "Cannot update the node list, so other commands see only the first nodes: {error}."
        ));
    }

    let report = if is_resumed && !options.once {
        console.text("Resumed the existing testnet; skipping the demo.");
        initial_report(layout.size, &ready)
    } else {
        let stage = DemoContext {
            details,
            ..DemoContext::open(layout, console, stop)?
        };
        run_demo(&stage, fleet, &ready, options.voting_times())?
    };

    console.report(&serde_json::to_string(&report)?);
    if !report.failures.is_empty() {
        console.heading("Failed checks");
        for failure in &report.failures {
            console.text(failure);
        }
    }

    if !options.once {
        print_next_steps(
            console,
            layout,
            announced.is_some(),
            (options.dashboard)(layout),
        );
        watch(fleet, layout, announced, console, stop)?;
    }
    Ok(report.failures)
}

/// Returns a report that contains only the testnet's size and startup time.
fn initial_report(size: Size, ready: &Ready) -> Report {
    Report {
        ready_ms: ready.ready_ms,
        nodes: size.nodes,
        agents: size.agents,
        sectors: ready.tree.sectors.len(),
        validators: size.validators,
        ..Report::default()
    }
}

/// Runs all demo steps. A failed step is recorded and the demo continues; only a node exit or
/// Ctrl-C aborts it.
fn run_demo(
    stage: &DemoContext<'_>,
    fleet: &mut Fleet,
    ready: &Ready,
    times: Option<VotingTimes>,
) -> Result<Report> {
    let mut report = initial_report(stage.layout.size, ready);
    let console = stage.console;
    console.text(&format!(
        "The mesh was ready after {}.{} s.",
        report.ready_ms / 1_000,
        report.ready_ms % 1_000 / 100
    ));
    let formed = step(
        stage,
        fleet,
        &mut report,
        "forming",
        forming::Forming::failures,
        || forming::run(stage, ready),
    )?;
    report.replay = formed.map(|formed| formed.replay).unwrap_or_default();

    console.heading("1  Run a program on other nodes, and catch a lying host");
    // Open the vote now, so that its voting period overlaps with the task.
    let open = vote::open(stage, times);
    report.task = step(
        stage,
        fleet,
        &mut report,
        "task",
        task::TaskRun::failures,
        || task::run(stage),
    )?;

    console.heading("2  Let disaster response displace a luxury job");
    let flood = step(
        stage,
        fleet,
        &mut report,
        "flood",
        |_| Vec::new(),
        || flood::run(stage),
    )?;
    report.flood = flood.flatten();

    console.heading("3  Make real programs act at the same time");
    report.programs = step(
        stage,
        fleet,
        &mut report,
        "programs",
        programs::ProgramRun::failures,
        || programs::run(stage),
    )?;

    console.heading("4  Make all emulated agents act at the same time");
    let mut cascades = Vec::new();
    step(
        stage,
        fleet,
        &mut report,
        "cascades",
        |all: &Vec<_>| stalls::failures(all, witness::is_ci()),
        || {
            cascades::run(stage, &mut cascades)?;
            Ok(cascades.clone())
        },
    )?;
    report.cascades = cascades;

    console.heading("5  Change a network parameter by vote");
    report.vote = step(
        stage,
        fleet,
        &mut report,
        "vote",
        vote::VoteRun::failures,
        || vote::close(stage, &open?),
    )?;

    console.heading("6  Pause and resume all emulated agents");
    report.freeze = step(
        stage,
        fleet,
        &mut report,
        "freeze",
        freeze::FreezeDrill::failures,
        || freeze::run(stage),
    )?;

    console.heading("7  Check node status");
    let closing = closing::run(stage, fleet);
    let closed = step(
        stage,
        fleet,
        &mut report,
        "closing",
        closing::Closing::failures,
        || closing,
    )?;
    if let Some(closing) = closed {
        report.close(&closing);
    }
    Ok(report)
}

/// Runs one step, then prints and records its failed checks.
fn step<T>(
    stage: &DemoContext<'_>,
    fleet: &mut Fleet,
    report: &mut Report,
    name: &str,
    failures: impl Fn(&T) -> Vec<String>,
    run: impl FnOnce() -> Result<T>,
) -> Result<Option<T>> {
    stage.stop.check()?;
    let (result, reasons) = match run() {
        Ok(result) => {
            let reasons = failures(&result);
            (Some(result), reasons)
        }
        // Check for Ctrl-C first: nodes that are shutting down cause errors that are not real
        // failures.
        Err(error) => {
            stage.stop.check()?;
            fleet.check()?;
            (None, vec![format!("{error:#}")])
        }
    };
    stage.console.verdict(&reasons);
    report.fail(name, &reasons);
    Ok(result)
}

/// Prints the dashboard URL and commands to try next.
fn print_next_steps(console: &Console, layout: &Layout, is_found: bool, dashboard: Result<String>) {
    let program = std::env::args()
        .next()
        .unwrap_or_else(|| "mesh30k".to_owned());
    let api = layout
        .nodes
        .first()
        .map(crate::layout::NodeLayout::api_url)
        .unwrap_or_default();

    let keys = layout.keys_dir();
    let passphrase = layout.passphrase_file();
    let named = format!(
        " --api {api} --keys {} --passphrase-file {}",
        keys.display(),
        passphrase.display()
    );
    let named = if is_found { "" } else { &named };

    console.heading("The testnet is running");
    match dashboard {
        Ok(url) => {
            console.note("Open the dashboard to watch the mesh, start events, vote or freeze:");
            console.line(&format!("  {url}"));
        }
        Err(error) => console.text(&format!(
            "Cannot start the dashboard ({error:#}). The status page is at {}",
            status_page_url(layout)
        )),
    }

    console.note("In another terminal, try:");
    for command in [
        "status --watch",
        "event cascade",
        "wallet send 12.5 bob --key alice --memo lunch",
    ] {
        console.line(&format!("  {program}{named} {command}"));
    }

    if layout.dir.join(grid_task::INPUT_FILE).is_file() {
        let command =
            grid_task::command(&format!("{program}{named}"), &layout.dir, layout.size.nodes);
        console.note("To run the demo's task yourself:");
        for line in &command {
            console.line(&format!("  {line}"));
        }
    }

    // Suggest a data directory inside this testnet. The default data directory may belong to an
    // earlier network.
    let guest = layout.dir.join("guest");
    let join = format!(
        "{program} join {} --dir {}",
        layout.network_file().display(),
        guest.display()
    );
    console.note("To add your own node:");
    // Do not wrap the line, so that it can be copied and pasted.
    console.line(&format!("  {join}"));

    console.note("Press Ctrl-C to stop the testnet.");
}

/// Supervises the nodes until shutdown is requested. Restarts nodes that crash and reports those
/// that exit.
fn watch(
    fleet: &mut Fleet,
    layout: &Layout,
    announced: Option<&AnnouncementGuard>,
    console: &Console,
    stop: &StopFlag,
) -> Result<()> {
    let mut reported = 0;
    while stop.pause(WATCH_PACE).is_ok() {
        for restart in fleet.restart_crashed(layout)? {
            console.text(&restart);
            if let Some(Err(error)) =
                announced.map(|announced| announced.update(&discovery_record(layout, fleet)))
            {
                console.note(&format!(
                    "Cannot update the node list, so other commands see the old process id: \
                     {error}."
                ));
            }
        }

        let ended = fleet.ended();
        if ended.len() > reported {
            console.text(&format!(
                "Exited and not restarted: {}. Any other nodes keep running.",
                ended.join(", ")
            ));
            reported = ended.len();
        }
        if ended.len() == fleet.processes().len() {
            bail!("all nodes have exited");
        }
    }
    Ok(())
}

/// Returns the path for a new testnet directory, and deletes the directories of old runs.
fn fresh_dir() -> Result<PathBuf> {
    let runs = running::data_home()
        .context("cannot determine a directory for the testnet; pass one with --dir")?
        .join("testnet");
    prune(&runs, KEPT_RUNS);
    Ok(runs.join(format!("{}-{}", wall_ms(), std::process::id())))
}

/// Deletes all finished runs except the newest `kept`. Directory names start with a timestamp, so
/// they sort chronologically.
fn prune(runs: &Path, kept: usize) {
    let Ok(entries) = fs::read_dir(runs) else {
        return;
    };
    let mut ended: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|dir| dir.join("lock").is_file() && datadir::holder(dir).is_none())
        .collect();
    ended.sort();
    let surplus = ended.len().saturating_sub(kept);
    for dir in ended.iter().take(surplus) {
        remove(dir);
    }
}

fn remove(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir) {
        tracing::warn!(dir = %dir.display(), %error, "failed to remove the directory of an old testnet");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prunes_only_old_finished_runs() {
        let home = tempfile::tempdir().unwrap();
        let run = |name: &str| {
            let dir = home.path().join(name);
            fs::create_dir(&dir).unwrap();
            datadir::lock(&dir).unwrap()
        };
        let running = run("1");
        // A finished run leaves its lock file behind, with a pid that may since have been reused.
        for ended in ["2", "3", "4"] {
            drop(run(ended));
        }
        fs::create_dir(home.path().join("5-no-run-of-ours")).unwrap();
        prune(home.path(), 2);
        let mut left: Vec<String> = fs::read_dir(home.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        left.sort();
        assert_eq!(left, ["1", "3", "4", "5-no-run-of-ours"]);
        drop(running);
    }

    #[test]
    fn invalid_options_fail_before_writing_files() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("net");
        let options = UpOptions {
            nodes: Some(2),
            agents: Some(4),
            validators: Some(3),
            voting_ms: None,
            timelock_ms: None,
            once: true,
            has_details: false,
            console: Console::for_testnet(true),
            dir: Some(dir.clone()),
            keep: false,
            dashboard: |_| Ok(String::new()),
        };
        let refusal = run(&options).unwrap_err().to_string();
        assert_eq!(
            refusal,
            "--validators must be between 1 and the number of nodes (2), got 3"
        );
        assert!(!dir.exists());
    }
}
