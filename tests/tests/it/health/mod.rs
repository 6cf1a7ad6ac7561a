//! Hosts die, breakers open, modes change, and what these forbid is refused.

mod breakers;
mod healed;
mod modes;
mod timeline;

use std::time::Duration;

use mesh30k_api::client::events::{self, EventOrder};
use mesh30k_api::client::tasks::{self, Module, TaskOrder};
use mesh30k_api::client::wallet::Wallet;
use mesh30k_api::events::EventReport;
use mesh30k_api::health::HealthReport;
use mesh30k_api::journal::ChangeKind;
use mesh30k_core::event::Strategy;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::AgentId;
use mesh30k_testnet::layout::NodeLayout;
use mesh30k_testnet::process::NodeProcess;
use mesh30k_testnet::size::Size;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::program::program;
use mesh30k_tests::wait::wait_until;

const PATIENCE: Duration = Duration::from_secs(90);

/// Three validators, and hosts that joined one after the other. A sector's voters are older than it is, so the newest hosts can
/// die without taking the quorum of the others along.
struct Grown {
    running: Vec<NodeProcess>,
    hosts: Vec<NodeLayout>,
    mesh: TestMesh,
}

impl Grown {
    /// The validators have `agents` together; `hosts` are the agents of each further node.
    fn start(agents: u32, hosts: &[u32], parameters: &[(Parameter, u64)]) -> Self {
        let mut later = Vec::new();
        let mesh = TestMesh::start_with(3 + hosts.len(), 3, agents + hosts.iter().sum::<u32>(), |layout| {
            let size = Size::new(3, 3, agents).unwrap();
            let shares = (1..=3).map(|number| size.agents_of(number)).chain(hosts.iter().copied());
            layout.nodes.iter_mut().zip(shares).for_each(|(node, agents)| node.agents = agents);
            layout.genesis.parameters.0.extend(parameters.iter().copied());
            layout.write().unwrap();
            (layout.size, later) = (size, layout.nodes.split_off(3));
        });
        let mut grown = Self { running: Vec::new(), hosts: later, mesh };
        for count in 1..=hosts.len() {
            grown.keep(count);
            let all = (agents + hosts[..count].iter().sum::<u32>()) as usize;
            wait_until(&format!("{all} agents are on the ledger"), PATIENCE, || match grown.mesh.tree(1) {
                Ok(tree) if tree.sectors.iter().map(|sector| sector.agents).sum::<usize>() == all => Ok(()),
                tree => Err(format!("{tree:?}")),
            });
        }
        grown
    }

    /// The first `count` hosts run; the others are killed.
    fn keep(&mut self, count: usize) {
        self.running.truncate(count);
        for node in &self.hosts[self.running.len()..count] {
            let arguments = ["node", "run", "--config", node.config.to_str().unwrap()].map(str::to_owned);
            self.running.push(NodeProcess::start(&node.name, &program(), &arguments, &node.log).unwrap());
        }
    }

    /// Waits until it holds at all validators.
    #[track_caller]
    fn sees(&self, what: &str, holds: impl Fn(&HealthReport) -> bool) {
        for number in self.mesh.numbers() {
            wait_until(&format!("node {number}: {what}"), PATIENCE, || match self.mesh.api(number).health() {
                Ok(report) if holds(&report) => Ok(()),
                report => Err(format!("{report:?}")),
            });
        }
    }

    /// The states in a node's journal, oldest first.
    fn states(&self, number: u32, kind: ChangeKind) -> Vec<String> {
        let journal = self.mesh.api(number).journal().unwrap();
        journal.into_iter().rev().filter(|change| change.kind == kind).map(|change| change.state).collect()
    }
}

fn cascade(operator: &Wallet, priority: u8) -> Result<EventReport, String> {
    let order = EventOrder { priority, ..EventOrder::cascade(Strategy::Hold) };
    events::run(operator, &order, PATIENCE).map(|(_, report)| report).map_err(|error| error.to_string())
}

/// Who did a task that was meant for `agent`.
fn task(payer: &Wallet, agent: Option<AgentId>) -> Result<AgentId, String> {
    let order = TaskOrder { agent, ..TaskOrder::new(Module::Named("hello".into()), vec![vec![7]]) };
    tasks::run(payer, &order, &|_| {}).map(|done| done.parts[0].agent).map_err(|error| format!("{error:?}"))
}

/// Whatever else is in its way at first, it is never done, and in the end refused in these words.
#[track_caller]
fn is_refused<T: std::fmt::Debug>(words: &str, attempt: impl Fn() -> Result<T, String>) {
    wait_until(&format!("a refusal with `{words}`"), PATIENCE, || match attempt().expect_err(words) {
        refusal if refusal.contains(words) => Ok(()),
        other => Err(other),
    });
}
