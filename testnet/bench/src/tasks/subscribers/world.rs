//! The scenario `world`: programs in Rust on a public testnet whose nodes are in different cities.
//!
//! Each node has one program and a sector of its own, which is what the ledger gives a host with
//! this many agents. Sectors and clusters therefore cost what they would in a real network.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_api::events::EventReport;
use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::ApiClient;
use mesh30k_client::events::{self, EventRequest, IfTooSoon, Started, When};
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::operation::MAX_AGENTS_PER_HOST;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_runtime::clock::{monotonic_us, wall_us};
use mesh30k_terminal::{Console, millis};
use mesh30k_testnet::launcher::Fleet;
use mesh30k_testnet::layout::{Layout, OPERATOR};
use mesh30k_testnet::links::Links;
use mesh30k_testnet::process::NodeProcess;
use mesh30k_testnet::ready;
use mesh30k_testnet::size::Size;
use mesh30k_testnet::stop::StopFlag;

use super::super::private_mesh::ISOLATED;
use super::super::report::TaskReport;
use super::super::testbed::{TestbedArgs, override_settings};
use super::cities::Cities;
use super::group::GroupConfig;
use super::round::{self, Round};
use super::wait_attached;
use crate::folder::Folder;
use crate::mesh::usage::{Memory, Usage};
use crate::program;
use crate::tools::now;

const VALIDATORS: usize = 4;
/// Each node starts with this many emulated agents, which fill its sector. No event selects them.
const EMULATED_PER_NODE: u32 = 10;
const SETUP_TIMEOUT: Duration = Duration::from_secs(600);
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(60);
const NEVER_US: i64 = SUMMARY_TIMEOUT.as_micros() as i64;
/// The pause before each event.
const REST: Duration = Duration::from_secs(1);
/// Events that are not counted. They open the connections, and measure the programs.
const WARM_UP_EVENTS: u32 = 2;
const WARM_UP_LEAD_US: i64 = 5_000_000;

/// The size and the timing of one run.
pub(super) struct World {
    pub(super) nodes: usize,
    pub(super) subscribers: usize,
    pub(super) events: u32,
    /// `None` lets the sender choose T.
    pub(super) lead_us: Option<i64>,
    /// The time for the nodes' clocks to converge.
    pub(super) settle: Duration,
}

/// One event, as its sender saw it.
struct Sent {
    /// The machine's clock before the sender asked for a plan.
    asked_us: i64,
    started: Started,
    report: EventReport,
}

impl World {
    pub(super) fn measure(
        &self,
        testbed: &TestbedArgs,
        console: &Console,
        report: &mut TaskReport,
    ) -> Result<()> {
        let most = self.nodes * (MAX_AGENTS_PER_HOST as usize - EMULATED_PER_NODE as usize);
        ensure!(
            (self.nodes..=most).contains(&self.subscribers),
            "{} nodes take {} to {most} subscribers; change --nodes or --agents",
            self.nodes,
            self.nodes
        );

        let stop = StopFlag::install().context("cannot install the Ctrl-C handler")?;
        let folder = Folder::of(testbed.dir.as_deref())?;
        let layout = self.layout(&folder.path)?;
        let started_us = monotonic_us();
        let mut fleet = Fleet::start(&layout, &program::mesh30k(testbed.program.as_deref())?)?;
        let formed = ready::wait(&mut fleet, &layout, console, &stop, started_us)
            .context("the mesh failed to start")?;
        report.add("  nodes", self.nodes as f64, "");
        report.add("  sectors", formed.tree.sectors.len() as f64, "");

        let first = layout.nodes.first().context("the testnet has no nodes")?;
        let sender = Wallet::open(ApiClient::new(&first.api_url()), layout.unlock(OPERATOR)?)?;
        let log = layout.dir.join("actions.log");
        let began = now();
        let mut programs = self.start_programs(&layout, &log)?;
        wait_attached(&mut programs, SETUP_TIMEOUT, &stop)?;
        self.wait_listed(&sender, &stop)?;
        report.add("  time to attach", began.elapsed().as_secs_f64(), "s");

        console.text("The subscribers are attached. Waiting for the clocks to converge.");
        let pids: Vec<u32> = fleet.processes().iter().map(NodeProcess::pid).collect();
        let idle = Usage::during(&pids, || stop.pause(self.settle))?;
        for _ in 0..WARM_UP_EVENTS {
            send(&sender, Some(WARM_UP_LEAD_US), console, &stop)?;
        }

        let mut sent = Vec::new();
        let busy = Usage::during(&pids, || -> Result<()> {
            for _ in 0..self.events {
                sent.push(send(&sender, self.lead_us, console, &stop)?);
                fleet.check()?;
            }
            Ok(())
        })?;

        self.summarise(&sent, &fs::read_to_string(&log)?, report)?;
        report.add("  CPU of nodes, idle", idle.cpu_percent, "% of a core");
        report.add("  CPU of nodes, events", busy.cpu_percent, "% of a core");
        report.add("  memory of nodes", Memory::of(&pids).pss_mib as f64, "MiB");
        Ok(())
    }

    /// Writes the testnet. Like every local one, it has no limit on a new host's agents.
    fn layout(&self, dir: &Path) -> Result<Layout> {
        let emulated = EMULATED_PER_NODE * u32::try_from(self.nodes)?;
        let size = Size::new(self.nodes, self.nodes.min(VALIDATORS), emulated)?;
        let mut layout = Layout::create(dir, size)?;

        let parameters = &mut layout.genesis.parameters;
        parameters.set(Parameter::SectorCapacity, EMULATED_PER_NODE.into());
        parameters.set(Parameter::HoldMarginMs, 0);
        layout.emulate_launched(Links::Loopback)?;

        let cities = Cities::draw(self.nodes)?;
        let ports: Vec<u16> = layout.nodes.iter().map(|node| node.p2p_port).collect();
        for (index, node) in layout.nodes.iter().enumerate() {
            let delays = cities.link_delays(index, &ports);
            override_settings(node, &[("harness.link_delays", &delays)])?;
            override_settings(node, &ISOLATED)?;
        }
        Ok(layout)
    }

    fn start_programs(&self, layout: &Layout, log: &Path) -> Result<Vec<NodeProcess>> {
        let mut programs = Vec::new();
        for (index, node) in layout.nodes.iter().enumerate() {
            let config = GroupConfig {
                api: node.api_url(),
                subscribers: (self.subscribers + index) / self.nodes,
                log: log.to_owned(),
            };
            let name = format!("program-{}", node.number);
            let serve = format!("--serve={}", serde_json::to_string(&config)?);
            programs.push(NodeProcess::start(
                &name,
                &program::this()?,
                &["subscribers".to_owned(), serve],
                &layout.dir.join(format!("{name}.log")),
            )?);
        }
        Ok(programs)
    }

    /// Waits until an event would select every subscriber.
    fn wait_listed(&self, sender: &Wallet, stop: &StopFlag) -> Result<()> {
        let began = now();
        loop {
            let listed = events::plan(sender.client(), &cascade(None)).map(|plan| plan.programs);
            match listed {
                Ok(programs) if programs == self.subscribers as u64 => return Ok(()),
                _ if began.elapsed() < SETUP_TIMEOUT => stop.pause(REST)?,
                _ => bail!("the sender does not list every subscriber: {listed:?}"),
            }
        }
    }

    fn summarise(&self, sent: &[Sent], log: &str, report: &mut TaskReport) -> Result<()> {
        let mut rounds = Vec::new();
        for Sent { started, .. } in sent {
            let times_us = (started.plan.now_us, started.at_us);
            let round = Round::of_log(started.id, times_us, log, self.subscribers);
            rounds.push(round.with_context(|| format!("event {}", started.id))?);
        }
        round::summarise(&rounds, report);

        let planning_us = sent.iter().map(|it| it.started.plan.now_us - it.asked_us);
        round::add_ranks(report, "time to plan", planning_us.collect());
        // An event in which the sender never learned of a milestone counts with the longest time.
        let after_us = |time_us: Option<u64>| time_us.map_or(NEVER_US, u64::cast_signed);
        let ready_us = sent.iter().map(|it| after_us(it.report.ready_after_us));
        round::add_ranks(report, "sender knows 95 % are ready", ready_us.collect());
        let acted_us = sent.iter().map(|it| after_us(it.report.acted_after_us));
        round::add_ranks(report, "sender knows 95 % have acted", acted_us.collect());

        let unreported = sent.iter().map(|it| it.report.selected - it.report.acted);
        report.add(
            "  not reported to have acted, all events",
            unreported.sum::<u64>() as f64,
            "",
        );
        Ok(())
    }
}

/// Describes a cascade to all programs.
fn cascade(lead_us: Option<i64>) -> EventRequest {
    let when = match lead_us {
        Some(us) => When::In {
            us,
            if_near: IfTooSoon::Go,
        },
        None => When::Best,
    };
    EventRequest {
        when,
        capabilities: vec!["attached".to_owned()],
        ..EventRequest::cascade(Strategy::Hold)
    }
}

/// Sends one event, and waits for its summary.
fn send(sender: &Wallet, lead_us: Option<i64>, console: &Console, stop: &StopFlag) -> Result<Sent> {
    stop.pause(REST)?;
    let asked_us = wall_us();
    let (started, report) = events::run(sender, &cascade(lead_us), SUMMARY_TIMEOUT)?;
    console.text(&format!(
        "event {}: lead time {}; 95 % ready after {}; {} of {} reported an action, {} on time",
        started.id,
        millis(started.at_us.abs_diff(started.plan.now_us)),
        report.ready_after_us.map_or("-".to_owned(), millis),
        report.acted,
        report.selected,
        report.on_time
    ));
    Ok(Sent {
        asked_us,
        started,
        report,
    })
}
