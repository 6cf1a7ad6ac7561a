//! `mesh30k testnet`: runs a local test network.

use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use mesh30k_api::status::Status;
use mesh30k_client::transaction_file::OpenFiles;
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, ClientError, in_parallel};
use mesh30k_home::config::running::{self, RunningTestnet};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_terminal::{or_dash, sentence};
use mesh30k_testnet::layout::{Layout, OPERATOR, USERS};
use mesh30k_testnet::up::{self, UpOptions};
use serde::Serialize;
use serde_json::json;

use super::dashboard::Server;
use crate::output::note;
use crate::parameter_values::duration;
use crate::render::Output;
use crate::when::Span;

/// Timeout for the driver (the `testnet up` process) to stop its nodes and exit.
const DOWN_TIMEOUT: Duration = Duration::from_secs(20);
/// Polling interval while waiting for the driver to exit.
const DOWN_POLL: Duration = Duration::from_millis(50);
/// Timeout for one node's status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Run a local test network.
#[derive(Subcommand)]
pub(crate) enum Testnet {
    /// Start a local testnet, run the demo, and keep running until Ctrl-C.
    #[command(after_help = "Example: mesh30k testnet up --nodes 20 --agents 3000")]
    Up(UpArgs),
    /// Stop the running testnet.
    #[command(after_help = "Example: mesh30k testnet down")]
    Down,
    /// List the nodes of the running testnet.
    #[command(after_help = "Example: mesh30k testnet status")]
    Status,
    /// Run a helper process that detects machine stalls by measuring sleep overshoot. Timing checks
    /// start it automatically.
    #[command(hide = true, after_help = "Example: mesh30k testnet witness")]
    Witness,
}

/// Arguments of `mesh30k testnet up`.
#[derive(Args)]
pub(crate) struct UpArgs {
    /// Number of node processes [default: 8]
    #[arg(long)]
    nodes: Option<usize>,
    /// Total number of emulated agents, spread across the nodes [default: 600]
    #[arg(long)]
    agents: Option<u32>,
    /// Number of validator nodes [default: 4]
    #[arg(long)]
    validators: Option<usize>,
    /// Voting period of proposals after the demo [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = duration(Parameter::VotingMs), conflicts_with = "once")]
    voting: Option<Span>,
    /// Delay between a proposal passing and taking effect, after the demo [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = duration(Parameter::TimelockMs), conflicts_with = "once")]
    timelock: Option<Span>,
    /// Run the demo once and exit; the exit code is 0 only if every step passed.
    #[arg(long)]
    once: bool,
    /// Also print the demo's tables and explanations
    #[arg(long)]
    details: bool,
    /// Directory for the testnet's files. If it holds a stopped testnet, that testnet resumes
    /// [default: a new directory, which a later run deletes once two newer runs have ended]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Keep the default directory after a successful --once run. Other runs always leave their
    /// directory.
    #[arg(long)]
    keep: bool,
}

#[derive(Serialize)]
struct NodeRow {
    name: String,
    api: String,
    pid: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Status>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl Testnet {
    pub(crate) fn run(self) -> Result<Output> {
        match self {
            Self::Up(args) => up::run(&UpOptions {
                nodes: args.nodes,
                agents: args.agents,
                validators: args.validators,
                voting_ms: args.voting.map(|span| span.ms),
                timelock_ms: args.timelock.map(|span| span.ms),
                once: args.once,
                has_details: args.details,
                console: crate::render::console(),
                dir: args.dir,
                keep: args.keep,
                dashboard,
            })
            .map(|()| Output::empty()),
            Self::Down => down(),
            Self::Status => status(),
            Self::Witness => mesh30k_testnet::witness::serve().map(|()| Output::empty()),
        }
    }
}

/// Starts a dashboard with all keys of a local testnet. It runs until this process exits.
fn dashboard(layout: &Layout) -> Result<String> {
    let client = ApiClient::new(
        &layout
            .nodes
            .first()
            .context("the network has no nodes")?
            .api_url(),
    );

    let names = [OPERATOR].into_iter().chain(USERS.map(|(name, _)| name));
    let wallets = names.map(|name| {
        Ok((
            name.to_owned(),
            Wallet::open(client.clone(), layout.unlock(name)?)?,
        ))
    });

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let open_files = OpenFiles::beside(&layout.keys_dir());
    let server = Server::new(
        listener,
        &client,
        wallets.collect::<Result<_>>()?,
        &open_files,
    )?;

    let url = server.url().to_owned();
    thread::spawn(|| server.run().unwrap_or_else(|error| note(sentence(&error))));
    Ok(url)
}

fn down() -> Result<Output> {
    let Some(running) = running::find()? else {
        return Ok(
            Output::new(&json!({ "stopped": null })).with_line("no local testnet is running")
        );
    };

    running.end()?;
    let mut waited = Duration::ZERO;
    while running.is_alive() {
        if waited >= DOWN_TIMEOUT {
            bail!(
                "the testnet's driver (pid {}) did not exit within {} s",
                running.pid,
                DOWN_TIMEOUT.as_secs()
            );
        }
        thread::sleep(DOWN_POLL);
        waited += DOWN_POLL;
    }

    let mut out = Output::new(&json!({ "stopped": running.dir.to_string_lossy() }));
    out.line(format!("stopped the testnet in {}", running.dir.display()));
    Ok(out)
}

fn status() -> Result<Output> {
    let Some(running) = running::find()? else {
        let mut out = Output::new(&Vec::<NodeRow>::new());
        out.line("no local testnet is running; start one with `mesh30k testnet up`");
        return Ok(out);
    };

    let rows = rows(&running);
    let mut out = Output::new(&rows);
    out.line(format!(
        "testnet in {}, driver pid {}",
        running.dir.display(),
        running.pid
    ));

    let rows = rows
        .into_iter()
        .map(|row| match row.status {
            Some(status) => vec![
                row.name,
                row.api,
                status.role,
                status.final_height.to_string(),
                or_dash(status.leader),
                status.hosted_agents.to_string(),
                status
                    .peak_rss_kib
                    .map_or("unknown".to_owned(), |kib| kib.to_string()),
                if status.not_ready.is_empty() {
                    "ready".to_owned()
                } else {
                    status.not_ready.join("; ")
                },
            ],
            None => {
                let dash = || "-".to_owned();
                vec![
                    row.name,
                    row.api,
                    dash(),
                    dash(),
                    dash(),
                    dash(),
                    dash(),
                    row.problem.unwrap_or_default(),
                ]
            }
        })
        .collect();

    out.table(
        &[
            "node", "api", "role", "block", "leader", "agents", "peak KiB", "state",
        ],
        &[3, 4, 5, 6],
        rows,
    );
    Ok(out)
}

fn rows(running: &RunningTestnet) -> Vec<NodeRow> {
    in_parallel(&running.nodes, |node| {
        let answer: Result<Status, ClientError> =
            ApiClient::with_timeout(&node.api, STATUS_TIMEOUT).status();
        let (status, problem) = match answer {
            Ok(status) => (Some(status), None),
            Err(error) => (None, Some(error.to_string())),
        };
        NodeRow {
            name: node.name.clone(),
            api: node.api.clone(),
            pid: node.pid,
            status,
            problem,
        }
    })
}
