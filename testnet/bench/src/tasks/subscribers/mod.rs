//! `bench subscribers`: how close to T real programs act, according to their own logs.
//!
//! All nodes run on this machine, so the logs share one real clock. Each scenario starts a new
//! network: a public testnet for [`world`], and a private mesh for the others.

mod cities;
mod group;
mod round;
mod world;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::{Args, ValueEnum, value_parser};
use mesh30k_platform::process::Stat;
use mesh30k_terminal::Console;
use mesh30k_testnet::process::NodeProcess;
use mesh30k_testnet::stop::StopFlag;

use self::round::Round;
use self::world::World;
use super::private_mesh::{Member, PrivateMesh};
use super::report::TaskReport;
use super::testbed::TestbedArgs;
use crate::mesh::usage::Memory;
use crate::tools::now;

const GOAL: &str = "30,000 subscribers all act once and never early, 95 % of them within 10 ms of \
    T; at p95, the sender knows within 1 s that 95 % are ready; the reports of SDK programs agree \
    with their logs within 2 ms, and name the agents that miss T";
const CLIENT: &str = include_str!("client.py");
/// A bash script that logs its start without a second process. `$0` is the log, and `$1` is the
/// agent's name.
const PLAIN_PROGRAM: &str = r#"echo "$MESH30K_EVENT_ID $1 ${EPOCHREALTIME/[.,]/}" >> "$0""#;
const MEMBERS_MIN: usize = 3;
/// Leaves room for built-in workers below the ledger's limit for one host.
const AGENTS_PER_MEMBER_MAX: usize = 3_000;
const ATTACH_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// Arguments of the subscriber benchmark.
#[derive(Args, Debug)]
pub struct SubscribersArgs {
    /// Scenarios to run, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "world")]
    scenarios: Vec<Scenario>,
    /// Number of programs in the scenarios `sdk` and `plain`.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(3..=600))]
    programs: u32,
    /// Number of agents in the scenarios `world` and `groups`. To find this machine's limit, give
    /// several, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "30000", value_parser = value_parser!(u32).range(3..=30_000))]
    agents: Vec<u32>,
    /// Number of events in each scenario.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..=1_000))]
    events: u32,
    /// Number of nodes in the scenario `world`.
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u32).range(1..=128))]
    nodes: u32,
    /// Lead time in the scenario `world`, in milliseconds. Default: the sender chooses.
    #[arg(long, value_parser = value_parser!(u32).range(1..=60_000))]
    lead_ms: Option<u32>,
    /// Time between attaching and the first event in the scenario `world`, in seconds.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=3_600))]
    settle: u64,
    /// Run as one program of the scenario `world`, with this JSON configuration (internal).
    #[arg(long, hide = true)]
    serve: Option<String>,
    #[command(flatten)]
    testbed: TestbedArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// One Rust process for each node of a public network, whose links have recorded delays.
    World,
    /// One Python process for each agent.
    Sdk,
    /// Programs that `agent attach --on-event` starts at T. Their logged times include the startup
    /// of bash.
    Plain,
    /// One Python process for each member. There are three members, or one for every 3,000 agents
    /// if that is more.
    Groups,
}

impl SubscribersArgs {
    pub(super) fn run(&self, json: bool) -> Result<TaskReport> {
        let mut report = TaskReport::new(GOAL);
        if let Some(config) = &self.serve {
            group::serve(&serde_json::from_str(config)?)?;
            return Ok(report);
        }

        report.add(
            "cores",
            std::thread::available_parallelism()?.get() as f64,
            "",
        );

        for &scenario in &self.scenarios {
            let (title, counts) = match scenario {
                Scenario::World => ("subscribers in Rust", self.agents.clone()),
                Scenario::Sdk => ("SDK processes", vec![self.programs]),
                Scenario::Plain => ("plain programs", vec![self.programs]),
                Scenario::Groups => ("agents in groups", self.agents.clone()),
            };
            for count in counts {
                report.add(title, count.into(), "");
                // A search for the limit may end with a failure, which must not lose the earlier
                // results.
                if let Err(error) = self.measure(scenario, count as usize, json, &mut report) {
                    bail!(
                        "{count} {title}: {error:#}\nThe results until then:\n{}",
                        report.lines().join("\n")
                    );
                }
            }
        }
        Ok(report)
    }

    fn measure(
        &self,
        scenario: Scenario,
        count: usize,
        json: bool,
        report: &mut TaskReport,
    ) -> Result<()> {
        let dir = self
            .testbed
            .dir
            .as_ref()
            .map(|dir| dir.join(format!("{scenario:?}-{count}").to_lowercase()));
        let testbed = TestbedArgs {
            dir,
            program: self.testbed.program.clone(),
        };
        if scenario == Scenario::World {
            let world = World {
                nodes: self.nodes as usize,
                subscribers: count,
                events: self.events,
                lead_us: self.lead_ms.map(|ms| i64::from(ms) * 1_000),
                settle: Duration::from_secs(self.settle),
            };
            return world.measure(&testbed, &Console::new(json), report);
        }

        let mesh = PrivateMesh::with_members(
            &testbed,
            count.div_ceil(AGENTS_PER_MEMBER_MAX).max(MEMBERS_MIN),
        )?;
        let names: Vec<String> = (0..count).map(|number| format!("agent-{number}")).collect();
        let files = Files::create(&mesh.requester)?;

        let began = now();
        let clients = attach(&mesh, &files, scenario, &names)?;
        report.add("  time to attach", began.elapsed().as_secs_f64(), "s");

        let node_pids: Vec<u32> = mesh.members().map(|member| member.process.pid()).collect();
        let client_pids: Vec<u32> = clients.iter().map(NodeProcess::pid).collect();
        let roles = [
            ("nodes", cpu_time(&node_pids)?, node_pids),
            ("clients", cpu_time(&client_pids)?, client_pids),
        ];

        // The default lead time assumes that each member has its own cores on which to start
        // processes.
        let options = if scenario == Scenario::Plain {
            "--in 10s"
        } else {
            ""
        };
        let began = now();
        let rounds = (0..self.events)
            .map(|_| Round::run(&mesh, options, &files.log, &names))
            .collect::<Result<Vec<_>>>()?;
        let elapsed = began.elapsed();

        round::summarise(&rounds, report);
        for (role, cpu_before, pids) in roles {
            let cores = cpu_time(&pids)?
                .saturating_sub(cpu_before)
                .div_duration_f64(elapsed);
            report.add(
                format!("  CPU of {} {role}", pids.len()),
                cores * 100.0,
                "% of a core",
            );
            report.add(
                format!("  memory of {} {role}", pids.len()),
                Memory::of(&pids).pss_mib as f64,
                "MiB",
            );
        }
        Ok(())
    }
}

/// The files that all programs share.
struct Files {
    client: PathBuf,
    log: PathBuf,
}

impl Files {
    fn create(member: &Member) -> Result<Self> {
        let files = Self {
            client: member.home.join("client.py"),
            log: member.home.join("actions.log"),
        };
        fs::write(
            member.home.join("mesh30k.py"),
            member.run("agent sdk")?.stdout,
        )?;
        fs::write(&files.client, CLIENT)?;
        fs::write(&files.log, "")?;
        Ok(files)
    }
}

/// Spreads the agents over the members, and waits until all are attached.
fn attach(
    mesh: &PrivateMesh,
    files: &Files,
    scenario: Scenario,
    names: &[String],
) -> Result<Vec<NodeProcess>> {
    let members: Vec<&Member> = mesh.members().collect();
    let per_process = if scenario == Scenario::Groups {
        names.len().div_ceil(members.len())
    } else {
        1
    };
    let client = files.client.display().to_string();
    let log = files.log.display().to_string();

    let mut clients = Vec::new();
    for (names, member) in names.chunks(per_process).zip(members.iter().cycle()) {
        let name = names.first().context("a group is empty")?.as_str();
        let (program, mut arguments) = if scenario == Scenario::Plain {
            (
                member.program.as_path(),
                vec![
                    "agent",
                    "attach",
                    name,
                    "--on-event",
                    "--",
                    "bash",
                    "-c",
                    PLAIN_PROGRAM,
                ],
            )
        } else {
            (Path::new("python3"), vec![client.as_str()])
        };
        arguments.push(&log);
        arguments.extend(names.iter().map(String::as_str));
        clients.push(member.spawn(name, program, &arguments)?);
    }

    wait_attached(&mut clients, ATTACH_TIMEOUT, &mesh.stop)?;
    Ok(clients)
}

fn wait_attached(clients: &mut [NodeProcess], timeout: Duration, stop: &StopFlag) -> Result<()> {
    let began = now();
    for client in clients {
        while !fs::read_to_string(client.log())?.contains(group::ATTACHED) {
            if client.ended().is_some() || began.elapsed() > timeout {
                bail!(
                    "{} did not attach: {}",
                    client.name(),
                    fs::read_to_string(client.log())?
                );
            }
            stop.pause(POLL)?;
        }
    }
    Ok(())
}

/// Includes the threads that have ended, because the SDK starts new ones for each event.
fn cpu_time(pids: &[u32]) -> Result<Duration> {
    pids.iter()
        .map(|pid| {
            Stat::of(*pid)
                .map(|stat| Duration::from_millis(stat.cpu_ms))
                .context("a node or client has exited")
        })
        .sum()
}
