//! An ordinary node's connections and traffic do not grow with the network.
//!
//! The limits are shrunken, so that 60 nodes are far more than one node may connect to. The test
//! measures from outside and reads only `/readyz`, so it also runs against older binaries.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::time::Duration;

use mesh30k_client::ApiClient;
use mesh30k_home::config::Layers;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_testnet::layout::{Layout, NodeLayout};
use mesh30k_testnet::process::NodeProcess;
use mesh30k_testnet::size::Size;
use mesh30k_testnet::traffic::TrafficMeter;
use mesh30k_tests::program::program;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, pause, wait_until};

const VALIDATORS: u32 = 4;
/// Only the validators and these six volunteers are reachable. Each volunteer serves about three of
/// the six sectors.
const VOLUNTEERS: RangeInclusive<u32> = 5..=10;
/// Each node has one agent, and nodes start in groups of this size, so each group forms one sector.
const SECTOR_NODES: u32 = 10;
const MAX_PEERS: &str = "16";
/// A validator also has room for the nodes that join at the same time.
const VALIDATOR_MAX_PEERS: &str = "32";
/// Time in which a new node finishes its bursts of probes and clock exchanges, and closes its idle
/// connections.
const SETTLING: Duration = Duration::from_secs(15);
/// The measurement covers whole periods of blocks, heartbeats, leases and probes.
const SAMPLES: u32 = 5;
const SAMPLE_EVERY: Duration = Duration::from_secs(3);
const GROWTH_MAX: f64 = 1.2;

struct Network {
    processes: BTreeMap<u32, NodeProcess>,
    layout: Layout,
}

impl Network {
    fn node(&self, number: u32) -> &NodeLayout {
        &self.layout.nodes[number as usize - 1]
    }

    /// Starts nodes, and waits until they are ready.
    fn add(&mut self, numbers: RangeInclusive<u32>) {
        for number in numbers.clone() {
            let node = self.node(number);
            let max_peers = if number <= VALIDATORS {
                VALIDATOR_MAX_PEERS
            } else {
                MAX_PEERS
            };
            let mut layers = Layers::new()
                .file(&node.config)
                .unwrap()
                .flag("test", "p2p.max_peers", max_peers)
                .unwrap();
            if number > *VOLUNTEERS.end() {
                layers = layers.flag("test", "p2p.listen", "").unwrap();
            }
            // Emulated agents have random delays, which would make the two measured sectors differ.
            fs::write(
                &node.config,
                layers.without("agents.replay").to_text().unwrap(),
            )
            .unwrap();
            let arguments =
                ["node", "run", "--config", node.config.to_str().unwrap()].map(str::to_owned);
            let process =
                NodeProcess::start(&node.name, &program(), &arguments, &node.log).unwrap();
            self.processes.insert(number, process);
        }
        for node in numbers.map(|number| self.node(number)) {
            let api = ApiClient::with_timeout(&node.api_url(), Duration::from_secs(5));
            let is_ready = || {
                api.text("/readyz")
                    .map_err(|error| format!("{error}; see {}", node.log.display()))
            };
            wait_until(
                &format!("{} is ready", node.name),
                OUTCOME_TIMEOUT,
                is_ready,
            );
        }
    }

    /// Grows the network to `nodes`. Returns the median connections and bytes per second in the
    /// newest sector.
    ///
    /// Traffic falls as a node ages, so only nodes of the same age can be compared.
    fn grow_and_measure(&mut self, nodes: u32) -> [f64; 2] {
        let newest = nodes - SECTOR_NODES + 1..=nodes;
        let running = u32::try_from(self.processes.len()).unwrap();
        // Two sectors join at a time, except for the one that is measured.
        for first in (running + 1..*newest.start()).step_by(2 * SECTOR_NODES as usize) {
            self.add(first..=(first + 2 * SECTOR_NODES).min(*newest.start()) - 1);
        }
        self.add(newest.clone());
        let api_ports: BTreeMap<u32, u16> = newest
            .map(|number| (self.processes[&number].pid(), self.node(number).api.port()))
            .collect();
        pause(SETTLING);
        let mut meter = TrafficMeter::start(api_ports.clone()).unwrap();
        for _ in 0..SAMPLES {
            pause(SAMPLE_EVERY);
            meter.sample().unwrap();
        }
        let traffic: Vec<_> = api_ports.keys().map(|pid| meter.of(*pid)).collect();
        println!("{nodes} nodes: {traffic:#?}");
        assert!(
            traffic
                .iter()
                .all(|it| it.connections > 0 && it.bytes_per_s > 0.0),
            "a node is cut off"
        );
        [
            median(traffic.iter().map(|it| it.connections as f64)),
            median(traffic.iter().map(|it| it.bytes_per_s)),
        ]
    }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[test]
#[ignore = "runs 60 nodes alone for two minutes: make soak"]
fn ordinary_node_costs_the_same_among_20_and_60_nodes() {
    // A failed test keeps the logs.
    let mut dir = tempfile::Builder::new()
        .prefix("mesh30k-test-")
        .disable_cleanup(true)
        .tempdir()
        .unwrap();
    let mut layout =
        Layout::create(dir.path(), Size::new(60, VALIDATORS as usize, 60).unwrap()).unwrap();
    layout
        .genesis
        .parameters
        .set(Parameter::SectorCapacity, SECTOR_NODES.into());
    layout.set_hubs(&VOLUNTEERS.collect::<Vec<_>>()).unwrap();
    let mut network = Network {
        processes: BTreeMap::new(),
        layout,
    };

    let [connections, bytes_per_s] = network.grow_and_measure(20);
    let [later_connections, later_bytes_per_s] = network.grow_and_measure(60);

    assert!(
        later_connections <= connections * GROWTH_MAX,
        "connections grew from {connections} to {later_connections}"
    );
    assert!(
        later_bytes_per_s <= bytes_per_s * GROWTH_MAX,
        "traffic grew from {bytes_per_s:.0} to {later_bytes_per_s:.0} bytes per second"
    );
    dir.disable_cleanup(false);
}
