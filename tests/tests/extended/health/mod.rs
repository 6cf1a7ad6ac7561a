//! Health monitoring. Host failures open circuit breakers and change the operating mode, and the
//! mesh then refuses work accordingly.

mod breakers;
mod emergency;
mod modes;
mod timeline;

use std::time::Duration;

use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::events::EventReport;
use mesh30k_api::health::HealthReport;
use mesh30k_api::mesh::AgentRow;
use mesh30k_api::routes;
use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::AgentId;
use mesh30k_testnet::layout::NodeLayout;
use mesh30k_testnet::process::NodeProcess;
use mesh30k_testnet::size::Size;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::program::program;
use mesh30k_tests::tasks::paid_cat;
use mesh30k_tests::wait::{wait_closely, wait_until};

const TIMEOUT: Duration = Duration::from_secs(90);

/// A mesh of three validators, plus hosts that join one at a time. A sector's voters always joined
/// before the sector was created. Killing the newest hosts therefore leaves the older sectors with
/// their quorum.
struct GrownMesh {
    running: Vec<NodeProcess>,
    hosts: Vec<NodeLayout>,
    mesh: TestMesh,
}

impl GrownMesh {
    /// Starts the mesh. `agents` is the total number of agents on the validators. `hosts` lists the
    /// number of agents on each additional node.
    fn start(agents: u32, hosts: &[u32], parameters: &[(Parameter, u64)]) -> Self {
        let mut later = Vec::new();
        let mesh = TestMesh::start_with(
            3 + hosts.len(),
            3,
            agents + hosts.iter().sum::<u32>(),
            |layout| {
                let size = Size::new(3, 3, agents).unwrap();
                let shares = (1..=3)
                    .map(|number| size.agents_of(number))
                    .chain(hosts.iter().copied());
                for (node, agents) in layout.nodes.iter_mut().zip(shares) {
                    node.agents = agents;
                }
                layout.genesis.parameters.extend(parameters.iter().copied());
                layout.write().unwrap();
                layout.size = size;
                later = layout.nodes.split_off(3);
            },
        );
        let mut grown = Self {
            running: Vec::new(),
            hosts: later,
            mesh,
        };
        for count in 1..=hosts.len() {
            grown.keep(count);
            let all = (agents + hosts[..count].iter().sum::<u32>()) as usize;
            wait_until(
                &format!("{all} agents are on the ledger"),
                TIMEOUT,
                || match grown.mesh.tree(1) {
                    Ok(tree)
                        if tree
                            .sectors
                            .iter()
                            .map(|sector| sector.agents)
                            .sum::<usize>()
                            == all =>
                    {
                        Ok(())
                    }
                    tree => Err(format!("{tree:?}")),
                },
            );
        }
        grown.wait_for_first_heartbeats();
        grown
    }

    /// Waits until every host's first heartbeat is committed. A coordinator monitors a host only
    /// from then on, so a host that is killed earlier is never reported down. The health report
    /// does not show this reliably: it counts a newly registered host as active until the
    /// coordinator's next summary.
    fn wait_for_first_heartbeats(&self) {
        let api = self.mesh.api(1);
        wait_until("all agents have reported", TIMEOUT, || {
            match api.get::<Vec<AgentRow>>("/v1/mesh/agents?state=unreported") {
                Ok(unreported) if unreported.is_empty() => Ok(()),
                unreported => Err(format!("{unreported:?}")),
            }
        });
    }

    /// Keeps the first `count` hosts running and kills the others.
    fn keep(&mut self, count: usize) {
        self.running.truncate(count);
        for node in &self.hosts[self.running.len()..count] {
            let arguments =
                ["node", "run", "--config", node.config.to_str().unwrap()].map(str::to_owned);
            self.running
                .push(NodeProcess::start(&node.name, &program(), &arguments, &node.log).unwrap());
        }
    }

    /// Waits until the condition holds on all validators.
    #[track_caller]
    fn sees(&self, what: &str, holds: impl Fn(&HealthReport) -> bool) {
        for number in self.mesh.numbers() {
            wait_closely(&format!("node {number}: {what}"), TIMEOUT, || {
                match self.mesh.api(number).call(routes::HEALTH) {
                    Ok(report) if holds(&report) => Ok(()),
                    report => Err(format!("{report:?}")),
                }
            });
        }
    }

    /// Returns the state changes of the given kind from a node's event log, oldest first.
    fn states(&self, number: u32, kind: ChangeKind) -> Vec<String> {
        let journal = self.mesh.api(number).call(routes::EVENT_LOG).unwrap();
        journal
            .into_iter()
            .rev()
            .filter(|change| change.kind == kind)
            .map(|change| change.state)
            .collect()
    }
}

fn cascade(operator: &Wallet, priority: u8) -> Result<EventReport, String> {
    let order = EventRequest {
        priority,
        ..EventRequest::cascade(Strategy::Hold)
    };
    events::run(operator, &order, TIMEOUT)
        .map(|(_, report)| report)
        .map_err(|error| error.to_string())
}

/// Has validator `host` run a task for the next validator. Returns the agent that was paid.
fn task(mesh: &TestMesh, host: u32) -> Result<AgentId, String> {
    let run = paid_cat(
        &mesh.wallet("alice", host % 3 + 1),
        &[mesh.id(host)],
        b"hello",
    )?;
    Ok(run.agent.unwrap())
}

/// Retries `attempt` until its error contains `words`. Panics if it ever succeeds.
#[track_caller]
fn is_refused<T: std::fmt::Debug>(words: &str, attempt: impl Fn() -> Result<T, String>) {
    wait_until(
        &format!("a refusal with `{words}`"),
        TIMEOUT,
        || match attempt().expect_err(words) {
            refusal if refusal.contains(words) => Ok(()),
            other => Err(other),
        },
    );
}
