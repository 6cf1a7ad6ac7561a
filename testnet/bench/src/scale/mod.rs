//! Scale benchmark: the cost of each role in an idle public network of up to 30,000 nodes.
//!
//! That many processes do not fit on one machine. The ledger holds all nodes, but only ten of them
//! are real: four validators, the three hubs of sector 0, and three of its ordinary nodes. Every
//! node that would talk to one of them is *generated*: a libp2p swarm in this process, with a
//! registered key, that speaks the real protocols.
//!
//! | Generated nodes | At 30,000 | Load |
//! |---|---|---|
//! | the hubs of all other sectors | 297 | gossip, summaries, clock and dial-back requests; they answer placement requests |
//! | the other nodes of sector 0 | 294 | heartbeats, long polls, clock requests, relay reservations; they answer probes |
//! | nodes with a real outside hub | about 300 | a connection, a relay reservation and health polls |
//!
//! All ordinary nodes are behind NAT, so the real hubs also lead all clusters of sector 0. The
//! benchmark fails if the real nodes do not serve the load. See `docs/reference/measurements.md`
//! for the results.

mod generated_host;
mod generated_hub;
mod generated_node;
mod generated_sector;
mod load;
mod plot;
mod population;
mod real_nodes;
mod report;
mod surge;
mod surge_node;
mod tally;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_api::mesh::FindParams;
use mesh30k_api::routes;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::Uftns;
use mesh30k_terminal::Console;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_testnet::stop::StopFlag;
use mesh30k_testnet::traffic::TrafficMeter;

use self::load::Load;
use self::population::{Population, REAL_HUBS, REAL_ORDINARY, VALIDATORS};
use self::real_nodes::RealNodes;
pub use self::report::ScaleReport;
use self::report::{Cost, Role, SizeReport};
use self::surge::Surge;
use self::tally::Work;
use crate::folder::Folder;
use crate::program;
use crate::tools::{anonymous_of, cpu_of, median, now, rss_of};

const SAMPLE_EVERY: Duration = Duration::from_secs(5);
/// The traffic of one byte per second, in GB per 30 days.
const GB_PER_MONTH: f64 = 30.0 * 86_400.0 / 1e9;
/// Number of agents that a placement query asks for.
const AGENTS_WANTED: usize = 8;
const REPEATED_QUERIES: usize = 3;
/// Pause before a repeated query. A node caches search results for two seconds.
const QUERY_GAP: Duration = Duration::from_millis(2_100);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of the scale benchmark.
#[derive(Args, Debug)]
pub struct ScaleArgs {
    /// Comma-separated network sizes, in nodes with one agent each.
    #[arg(long, value_delimiter = ',', default_values_t = [100, 1_000, 10_000, 30_000])]
    #[arg(value_parser = clap::value_parser!(u32).range(10..=30_000))]
    nodes: Vec<u32>,
    /// Seconds to wait before measuring. A node's clock exchanges reach their final pace after
    /// about 200 s.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(0..=3_600))]
    warm_up: u64,
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(30..=3_600))]
    seconds: u64,
    /// After each measurement, let this many nodes wake within a minute, and then as many join.
    #[arg(long, value_name = "NODES", value_parser = clap::value_parser!(u32).range(1..=2_000))]
    surge: Option<u32>,
    /// After each measurement, kill a hub and time a payment through one of its nodes.
    #[arg(long)]
    kill_hub: bool,
    /// Write JSON results and SVG plots to this directory.
    #[arg(long, value_name = "DIR", default_value = "target/scale")]
    out: PathBuf,
    /// Keep the networks' files and logs in this directory. Default: a temporary directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Node binary to measure. Default: the `mesh30k` next to this executable.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl ScaleArgs {
    /// Measures each size in turn, and writes the results after each.
    ///
    /// # Errors
    /// Fails if `ss` is missing, a node does not start, or the real nodes do not serve the
    /// generated load.
    pub fn run(&self, json: bool) -> Result<ScaleReport> {
        mesh30k_runtime::open_files::raise_limit();
        let program = program::mesh30k(self.program.as_deref())?;
        let folder = Folder::of(self.dir.as_deref())?;
        let stop = StopFlag::install().context("cannot install the Ctrl-C handler")?;
        let console = Console::new(json);

        let mut report = ScaleReport::default();
        for &nodes in &self.nodes {
            let size = self.measure(
                Population(nodes),
                &folder.path.join(nodes.to_string()),
                &program,
                &stop,
                &console,
            );
            report
                .sizes
                .push(size.with_context(|| format!("at {nodes} nodes"))?);
            report.write(&self.out)?;
        }
        Ok(report)
    }

    fn measure(
        &self,
        population: Population,
        dir: &Path,
        program: &Path,
        stop: &StopFlag,
        console: &Console,
    ) -> Result<SizeReport> {
        let nodes = population.0;
        let began = now();
        let progress = |step: &str| {
            console.text(&format!(
                "{nodes} nodes, {} s: {step}",
                began.elapsed().as_secs()
            ))
        };

        progress("registering the agents");
        let mut real = RealNodes::create(dir, population, program, stop)?;
        let (roster, registered) = real.register_agents()?;
        let sectors = roster.sectors.len();

        progress("starting the backbone and the real ordinary nodes");
        real.start(VALIDATORS)?;
        real.wait_for_block(VALIDATORS, registered.next())?;
        let mut load = Load::start_hubs(real.context, roster)?;
        let hosts = REAL_HUBS.start..REAL_ORDINARY.end;
        for ids in [REAL_HUBS, REAL_ORDINARY] {
            real.start(ids.clone())?;
            real.wait_for_block(ids, registered)?;
        }

        progress("starting the generated ordinary nodes");
        load.publish_summaries();
        load.start_hosts(population, real.height()?)?;
        real.wait_until_ready(hosts)?;
        load.publish_summaries();

        progress("warming up and measuring");
        stop.pause(Duration::from_secs(self.warm_up))?;

        let since = now();
        let height = real.height()?;
        let _ = load.world.tally.take();
        let costs = costs(&real, Duration::from_secs(self.seconds), stop);
        let served = load.world.tally.take();
        let elapsed = since.elapsed();
        real.check_running()?;
        let costs = costs?;
        load.check(&served, elapsed, real.height()?.0.saturating_sub(height.0))?;

        let [first_placement_ms, repeated_placement_ms] = placement_ms(&real, stop)?;
        load.world
            .tally
            .take()
            .check(Work::Search, if sectors > 1 { 1.0 } else { 0.0 })?;

        let surge = self.surge.map(|nodes| {
            Surge {
                nodes,
                real: &real,
                load: &load,
                stop,
            }
            .run(population)
        });
        let surges = surge.transpose()?.unwrap_or_default();
        real.check_running()?;

        let hub_failover_s = if self.kill_hub {
            Some(hub_failover_s(&mut real)?)
        } else {
            None
        };
        Ok(SizeReport {
            nodes,
            sectors,
            costs,
            served,
            first_placement_ms,
            repeated_placement_ms,
            hub_failover_s,
            surges,
        })
    }
}

/// Observes the real nodes from outside for `duration`.
fn costs(real: &RealNodes, duration: Duration, stop: &StopFlag) -> Result<Vec<Cost>> {
    let api_ports = real
        .pids()
        .map(|(id, pid)| Ok((pid, real.node(id)?.api.port())))
        .collect::<Result<_>>()?;
    let cpu_before: Vec<Duration> = real
        .pids()
        .map(|(_, pid)| cpu_of(pid))
        .collect::<Result<_>>()?;

    let began = now();
    let mut meter = TrafficMeter::start(api_ports)?;
    while began.elapsed() < duration {
        stop.pause(SAMPLE_EVERY)?;
        meter.sample()?;
    }

    let cost = |((id, pid), before): ((u64, u32), Duration)| {
        let traffic = meter.of(pid);
        Ok(Cost {
            role: match id {
                _ if VALIDATORS.contains(&id) => Role::Validator,
                _ if REAL_HUBS.contains(&id) => Role::Hub,
                _ => Role::Ordinary,
            },
            connections: traffic.connections,
            payload_gb_per_month: traffic.bytes_per_s * GB_PER_MONTH,
            traffic_gb_per_month: (traffic.bytes_per_s + traffic.header_bytes_per_s) * GB_PER_MONTH,
            cpu_percent: cpu_of(pid)?
                .saturating_sub(before)
                .div_duration_f64(began.elapsed())
                * 100.0,
            rss_mib: rss_of(pid)? as f64 / f64::from(1 << 20),
            heap_mib: anonymous_of(pid)? as f64 / f64::from(1 << 20),
        })
    };
    real.pids().zip(cpu_before).map(cost).collect()
}

/// Times the agent search with which an ordinary node places a task. Returns the medians of each
/// node's first query, which must open connections, and of the later ones.
fn placement_ms(real: &RealNodes, stop: &StopFlag) -> Result<[f64; 2]> {
    let request = FindParams {
        capability: "compute".to_owned(),
        n: Some(AGENTS_WANTED),
        ..FindParams::default()
    };

    let query = |id: u64| -> Result<f64> {
        let api = real.api(id)?;
        let began = now();
        let found = api.call(routes::FIND_AGENTS.query(&request))?.len();
        ensure!(
            found == AGENTS_WANTED,
            "node {id} found {found} of {AGENTS_WANTED} agents"
        );
        Ok(began.elapsed().as_secs_f64() * 1e3)
    };

    let first = REAL_ORDINARY.map(query).collect::<Result<_>>()?;
    let mut repeated = Vec::new();
    for _ in 0..REPEATED_QUERIES {
        stop.pause(QUERY_GAP)?;
        repeated.extend(REAL_ORDINARY.map(query).collect::<Result<Vec<_>>>()?);
    }
    Ok([median(first), median(repeated)])
}

/// Kills an ordinary node's first hub, and returns the time until a payment through that node is
/// final there.
fn hub_failover_s(real: &mut RealNodes) -> Result<f64> {
    let wallet = Wallet::open(
        real.api(REAL_ORDINARY.start)?,
        real.layout.unlock(OPERATOR)?,
    )?;
    let to = real
        .layout
        .genesis
        .nodes
        .first()
        .context("the genesis has no nodes")?
        .account;
    let payment = Transfer {
        to,
        amount: Uftns(1),
        memo: String::new(),
    };

    let hubs = real.api(REAL_ORDINARY.start)?.status()?.hubs;
    real.kill(hubs.first().context("an ordinary node has no hub")?.0);
    let killed = now();
    wallet
        .execute(Operation::Transfer(payment), FAILOVER_TIMEOUT)
        .context("no payment after a hub was killed")?;
    Ok(killed.elapsed().as_secs_f64())
}
