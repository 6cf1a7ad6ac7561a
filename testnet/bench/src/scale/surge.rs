//! Load surges: many nodes wake after a long absence, and then many new nodes join.
//!
//! Only the nodes of sector 0 have real hubs, so at most 294 nodes wake. They arrive at the rate of
//! the whole surge. All joining nodes are run, because the validators serve them. A real ordinary
//! node makes payments meanwhile.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::routes;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::{NodeId, Uftns};
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_testnet::stop::StopFlag;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::sleep;

use super::load::Load;
use super::population::{Population, REAL_HUBS, REAL_ORDINARY, VALIDATORS};
use super::real_nodes::RealNodes;
use super::surge_node;
use super::tally::Work;
use crate::tools::{median, now};

/// All nodes of a surge arrive within this time.
const ARRIVAL: Duration = Duration::from_secs(60);
/// Time for which the waking nodes are offline, so that their hubs notice it.
const ABSENCE: Duration = Duration::from_secs(10);
const PHASE_TIMEOUT: Duration = Duration::from_secs(900);
const PAYMENT_GAP: Duration = Duration::from_secs(2);
const PAYMENT_TIMEOUT: Duration = Duration::from_secs(30);
const SENT_BYTES: &str = "mesh30k_p2p_wire_bytes_out_total ";
const DENIED_CONNECTIONS: &str = "mesh30k_p2p_inbound_failures_total ";

/// The results of one phase. Times start at the arrival of the first node.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SurgeReport {
    phase: &'static str,
    /// Number of nodes that were run.
    nodes: usize,
    half_served_s: f64,
    all_served_s: f64,
    /// Number of these nodes' requests that were refused, answered with "busy", or lost.
    refused_requests: u64,
    /// Number of inbound connections that failed at the validators and hubs.
    refused_connections: u64,
    /// All that the four validators sent, including their idle traffic.
    validators_sent_mb: f64,
    hubs_sent_mb: f64,
    slowest_payment_s: f64,
}

impl SurgeReport {
    /// The head of the Markdown table.
    pub(super) const HEAD: [&str; 2] = [
        "| Nodes | Phase | Nodes in the surge | Half served (s) | All served (s) | Refused \
         requests | Refused connections | Validators sent (MB) | Hubs sent (MB) | Slowest payment \
         (s) |",
        "|---:|---|---:|---:|---:|---:|---:|---:|---:|---:|",
    ];

    /// Returns the table row for a network of `size` nodes.
    pub(super) fn row(&self, size: u32) -> String {
        let Self {
            phase,
            nodes,
            half_served_s,
            all_served_s,
            refused_requests,
            refused_connections,
            ..
        } = self;
        format!(
            "| {size} | {phase} | {nodes} | {half_served_s:.1} | {all_served_s:.1} | \
             {refused_requests} | {refused_connections} | {:.1} | {:.1} | {:.1} |",
            self.validators_sent_mb, self.hubs_sent_mb, self.slowest_payment_s
        )
    }
}

/// A surge of `nodes` nodes in a running network.
pub(super) struct Surge<'a> {
    pub(super) nodes: u32,
    pub(super) real: &'a RealNodes,
    pub(super) load: &'a Load,
    pub(super) stop: &'a StopFlag,
}

impl Surge<'_> {
    /// Runs both phases. Fails if a payment is lost, a node is not served, or the ledger rejects a
    /// registration.
    pub(super) fn run(&self, population: Population) -> Result<Vec<SurgeReport>> {
        let Load {
            world,
            runtime,
            hosts,
            ..
        } = self.load;
        let sleepers = || hosts.iter().take(self.nodes as usize);
        for host in sleepers() {
            runtime.block_on(host.control.shutdown());
        }
        self.stop.pause(ABSENCE)?;
        let wake = |id: NodeId| surge_node::wake(Arc::clone(world), id, self.load.hubs_of(id));
        let (wake, woken) = self.phase("wake", sleepers().map(|host| wake(host.id)))?;

        let (sender, included) = watch::channel(surge_node::Registrations::new());
        let observer = Arc::clone(
            woken
                .first()
                .context("the real sector has no generated nodes")?,
        );
        runtime.spawn(surge_node::watch_registrations(
            observer,
            self.real.height()?,
            sender,
        ));
        let ids = (population.generated().end..)
            .take(self.nodes as usize)
            .map(NodeId);
        let (join, ids) = self.phase(
            "join",
            ids.map(|id| surge_node::join(Arc::clone(world), id, included.clone())),
        )?;
        let api = self.real.api(VALIDATORS.start)?;
        for id in ids {
            api.wait_final(id, PAYMENT_TIMEOUT)
                .context("a sponsored registration failed")?;
        }
        Ok(vec![wake, join])
    }

    /// Starts the nodes at even intervals, and makes payments until each has returned its result.
    fn phase<T: Send + 'static>(
        &self,
        phase: &'static str,
        nodes: impl Iterator<Item = impl Future<Output = Result<T>> + Send + 'static>,
    ) -> Result<(SurgeReport, Vec<T>)> {
        let Self { real, load, .. } = self;
        let gap = ARRIVAL / self.nodes;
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

        let before = self.counters()?;
        let _ = load.world.tally.take();
        let began = now();
        let mut tasks = Vec::new();
        for (turn, node) in (0_u32..).zip(nodes) {
            tasks.push(load.runtime.spawn(async move {
                sleep(gap * turn).await;
                node.await
                    .map(|result| (began.elapsed().as_secs_f64(), result))
            }));
        }

        let nodes = tasks.len();
        let mut slowest_payment_s = 0.0_f64;
        while let waiting @ 1.. = tasks.iter().filter(|task| !task.is_finished()).count() {
            ensure!(
                began.elapsed() < PHASE_TIMEOUT,
                "{phase}: {waiting} of {nodes} nodes were never served"
            );
            let payment = Operation::Transfer(Transfer {
                to,
                amount: Uftns(1),
                memo: String::new(),
            });
            let sent = now();
            wallet
                .execute(payment, PAYMENT_TIMEOUT)
                .with_context(|| format!("{phase}: a payment was lost"))?;
            slowest_payment_s = slowest_payment_s.max(sent.elapsed().as_secs_f64());
            self.stop.pause(PAYMENT_GAP)?;
        }

        let served: Result<Vec<(f64, T)>> = tasks
            .into_iter()
            .map(|task| load.runtime.block_on(task)?)
            .collect();
        let (times_s, results): (Vec<f64>, Vec<T>) = served.context(phase)?.into_iter().unzip();
        let after = self.counters()?;
        let [validators, hubs, refused_connections] =
            [0, 1, 2].map(|at| after[at].saturating_sub(before[at]));

        let report = SurgeReport {
            phase,
            nodes,
            all_served_s: times_s.iter().copied().fold(0.0, f64::max),
            half_served_s: median(times_s),
            refused_requests: load.world.tally.take().failed(Work::SurgeRequest),
            refused_connections,
            validators_sent_mb: validators as f64 / 1e6,
            hubs_sent_mb: hubs as f64 / 1e6,
            slowest_payment_s,
        };
        Ok((report, results))
    }

    /// Returns the bytes sent by the validators and by the hubs, and the connections that both have
    /// denied. They come from the nodes' metrics, because samples of the open sockets would miss
    /// short connections.
    fn counters(&self) -> Result<[u64; 3]> {
        let read = |id: u64, name: &str| -> Result<u64> {
            let text = self.real.api(id)?.call_text(routes::METRICS)?;
            Ok(text
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .with_context(|| format!("no {name}"))?
                .parse()?)
        };

        let sum = |ids: Range<u64>, name: &str| ids.map(|id| read(id, name)).sum::<Result<u64>>();
        let denied = sum(VALIDATORS.start..REAL_HUBS.end, DENIED_CONNECTIONS)?;
        Ok([
            sum(VALIDATORS, SENT_BYTES)?,
            sum(REAL_HUBS, SENT_BYTES)?,
            denied,
        ])
    }
}
