//! The real node processes of the benchmark, and the ledger that they start from.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::routes;
use mesh30k_api::transactions::BatchBody;
use mesh30k_api::wait::Wait;
use mesh30k_chain::LedgerStore;
use mesh30k_client::ApiClient;
use mesh30k_consensus::storage::RocksStore;
use mesh30k_home::config::Layers;
use mesh30k_home::config::datadir::{DataDir, keys_of};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::features::topology::{AgentRegistration, NodeRegistration};
use mesh30k_ledger::genesis::GenesisNode;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{ChangeAddresses, Operation, RegisterHost};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{
    AgentClass, Capabilities, Hash, Height, NodeId, PERIOD_MS, TimeMs, Uftns,
};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::supervise::end_process;
use mesh30k_testnet::genesis::node_account;
use mesh30k_testnet::layout::{Layout, NodeLayout};
use mesh30k_testnet::ports::Ports;
use mesh30k_testnet::process::{NodeProcess, ResourceProfile};
use mesh30k_testnet::size::Size;
use mesh30k_testnet::stop::StopFlag;

use super::population::{self, NO_ADDRESS, Population, REAL_HUBS, REAL_ORDINARY, VALIDATORS};
use crate::tools::now;

/// Number of transactions per request.
const BATCH: usize = 500;
/// Fee limit per transaction. It leaves room for the base fee to rise while blocks are full.
const FEE_LIMIT: Uftns = Uftns::ftns(100);
const VALIDITY_MS: u64 = 120_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// Time allowed for nodes to start, sync and become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(300);
const READY_POLL: Duration = Duration::from_millis(500);

/// Four validators, the three hubs of sector 0, and three of its ordinary nodes. Dropping it kills
/// them.
pub(super) struct RealNodes {
    processes: BTreeMap<u64, NodeProcess>,
    pub(super) layout: Layout,
    pub(super) context: ChainContext,
    population: Population,
    program: PathBuf,
    stop: StopFlag,
}

impl RealNodes {
    /// Writes the nodes' files, and a genesis with all real and generated nodes. Starts nothing.
    pub(super) fn create(
        dir: &Path,
        population: Population,
        program: &Path,
        stop: &StopFlag,
    ) -> Result<Self> {
        let count = REAL_ORDINARY.end as usize - 1;
        let mut layout = Layout::create(
            dir,
            Size::new(count, VALIDATORS.count(), u32::try_from(count)?)?,
        )?;

        // The hubs are not running while the agents register, and must not be replaced for that.
        layout
            .genesis
            .parameters
            .set(Parameter::SectorLostAfterMs, PERIOD_MS);
        // A surge of joining nodes must meet the limit of a public network.
        layout.genesis.parameters.set(
            Parameter::SponsoredPerMinute,
            Parameter::SponsoredPerMinute.default_value(),
        );

        layout.genesis.nodes = layout
            .nodes
            .iter()
            .map(genesis_node)
            .collect::<Result<_>>()?;
        for node in &layout.nodes {
            configure(node)?;
        }

        let mut ports = Ports::default();
        for id in population.generated() {
            let is_hub = population.generated_hubs().contains(&id);
            let address = match is_hub {
                true => Some(format!("/ip4/127.0.0.1/tcp/{}", ports.free()?)),
                false => population
                    .real_sector_ordinary()
                    .contains(&id)
                    .then(|| NO_ADDRESS.to_owned()),
            };
            let node = population::genesis_node(NodeId(id), address, is_hub)?;
            layout
                .genesis
                .accounts
                .push(node_account(node.registration.host_key));
            layout.genesis.nodes.push(node);
        }

        // The nodes read only this file. A network file could not hold a genesis of this size.
        fs::write(layout.genesis_file(), serde_json::to_vec(&layout.genesis)?)
            .context("cannot write the genesis")?;
        let context = layout.genesis.context();
        let program = program.to_owned();
        Ok(Self {
            processes: BTreeMap::new(),
            layout,
            context,
            population,
            program,
            stop: stop.clone(),
        })
    }

    /// Runs the validators until every host has registered one agent, which a genesis cannot hold.
    /// Returns the roster and the height of the last registration.
    pub(super) fn register_agents(&mut self) -> Result<(Roster, Height)> {
        self.start(VALIDATORS)?;
        self.wait_until_ready(VALIDATORS)?;

        // A genesis node counts as reachable, so it could become a cluster lead, until it withdraws
        // its address.
        let behind_nat = self.population.real_sector_ordinary();
        self.execute(behind_nat.clone(), 0, |_| {
            Ok(Operation::ChangeAddresses(ChangeAddresses {
                addresses: vec![],
            }))
        })?;

        for ids in self.population.registration_order() {
            self.execute(ids.clone(), u64::from(ids == behind_nat), |id| {
                let key = self.agent_key(id)?.public();
                let agents = vec![AgentRegistration {
                    key,
                    class: AgentClass::C,
                    capabilities: Capabilities::COMPUTE,
                }];
                Ok(Operation::RegisterHost(RegisterHost { node: None, agents }))
            })?;
        }

        let height = self.height()?;
        for (_, mut process) in std::mem::take(&mut self.processes) {
            process.stop();
        }
        let data = DataDir::open(&self.node(VALIDATORS.start)?.data_dir)?;
        let store = RocksStore::open(&data.db(), Arc::new(|why| end_process(why)))?;
        let roster = Roster::read(&LedgerStore::new(Arc::new(store)))?;

        for sector in roster.sectors.values() {
            let expected = if sector.id.0 == 0 {
                REAL_HUBS
            } else {
                self.population.generated_hubs()
            };
            let is_expected = sector
                .voters
                .iter()
                .all(|voter| expected.contains(&voter.0));
            ensure!(
                is_expected,
                "sector {} has the hubs {:?}, expected {expected:?}",
                sector.id,
                sector.voters
            );
        }
        Ok((roster, height))
    }

    /// Starts nodes with the default allocator settings and threads.
    pub(super) fn start(&mut self, ids: Range<u64>) -> Result<()> {
        for id in ids {
            let node = self.node(id)?;
            let arguments =
                ["node", "run", "--config", &node.config.to_string_lossy()].map(str::to_owned);
            let profile = ResourceProfile::Dedicated;
            let process =
                NodeProcess::start_in(profile, &node.name, &self.program, &arguments, &node.log)?;
            self.processes.insert(id, process);
        }
        Ok(())
    }

    pub(super) fn wait_until_ready(&mut self, ids: Range<u64>) -> Result<()> {
        self.wait_for(ids, |api| Ok(api.call_text(routes::READINESS).map(drop)?))
    }

    /// Waits until these nodes have the block at `height`.
    pub(super) fn wait_for_block(&mut self, ids: Range<u64>, height: Height) -> Result<()> {
        self.wait_for(ids, |api| {
            let found = api.status()?.final_height;
            ensure!(found >= height, "it is at block {found} of {height}");
            Ok(())
        })
    }

    /// Returns the final height of the first validator.
    pub(super) fn height(&self) -> Result<Height> {
        Ok(self.api(VALIDATORS.start)?.status()?.final_height)
    }

    fn wait_for(
        &mut self,
        ids: Range<u64>,
        check: impl Fn(&ApiClient) -> Result<()>,
    ) -> Result<()> {
        let deadline = now() + READY_TIMEOUT;
        for id in ids {
            while let Err(error) = check(&self.api(id)?) {
                self.check_running()?;
                ensure!(
                    now() < deadline,
                    "node {id} was not ready within {READY_TIMEOUT:?}: {error}"
                );
                self.stop.pause(READY_POLL)?;
            }
        }
        Ok(())
    }

    /// Fails if a node has exited.
    pub(super) fn check_running(&mut self) -> Result<()> {
        for (id, process) in &mut self.processes {
            let status = process.ended();
            ensure!(
                status.is_none(),
                "node {id} exited ({status:?}); run again with --dir to keep its log"
            );
        }
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub(super) fn kill(&mut self, id: u64) {
        self.processes.remove(&id);
    }

    /// Returns the node id and the process id of each running node.
    pub(super) fn pids(&self) -> impl Iterator<Item = (u64, u32)> {
        self.processes
            .iter()
            .map(|(id, process)| (*id, process.pid()))
    }

    pub(super) fn node(&self, id: u64) -> Result<&NodeLayout> {
        let node = self
            .layout
            .nodes
            .iter()
            .find(|node| u64::from(node.number) == id);
        node.with_context(|| format!("node {id} is not a real node"))
    }

    pub(super) fn api(&self, id: u64) -> Result<ApiClient> {
        Ok(ApiClient::with_timeout(
            &self.node(id)?.api_url(),
            REQUEST_TIMEOUT,
        ))
    }

    fn agent_key(&self, id: u64) -> Result<SecretKey> {
        let Ok(node) = self.node(id) else {
            return Ok(population::key_of(NodeId(id)));
        };
        Ok(identity(node)?.host_keys().newest().agent(0))
    }

    /// Executes one operation for each node's account, and waits until all have succeeded.
    fn execute(
        &self,
        ids: Range<u64>,
        nonce: u64,
        operation: impl Fn(u64) -> Result<Operation>,
    ) -> Result<()> {
        let sign = |id: &u64| -> Result<String> {
            let key = match self.node(*id) {
                Ok(node) => node.account_key()?,
                Err(_) => population::key_of(NodeId(*id)),
            };
            let account = KeyPolicy::single(key.public()).account();
            let until = TimeMs(wall_ms() + VALIDITY_MS);
            let transaction = Transaction::new(
                &self.context,
                account,
                nonce,
                until,
                FEE_LIMIT,
                operation(*id)?,
            );
            Ok(hex::encode(transaction.sign(&[&key]).to_bytes()))
        };

        let api = self.api(VALIDATORS.start)?.as_owner()?;
        for batch in ids.collect::<Vec<_>>().chunks(BATCH) {
            self.stop.check()?;
            let body = BatchBody {
                hex: batch.iter().map(sign).collect::<Result<_>>()?,
            };
            let answer = api.call(
                routes::SUBMIT_TRANSACTIONS
                    .query(&Wait { wait_ms: 30_000 })
                    .with(&body),
            )?;

            let succeeded = answer.succeeded;
            let refused = answer.refused.first();
            ensure!(
                succeeded == batch.len(),
                "{succeeded} of {} transactions succeeded: {refused:?}",
                batch.len()
            );
        }
        Ok(())
    }
}

fn identity(node: &NodeLayout) -> Result<NodeIdentity> {
    Ok(NodeIdentity::load_or_create(&keys_of(&node.data_dir))?)
}

fn genesis_node(node: &NodeLayout) -> Result<GenesisNode> {
    let identity = identity(node)?;
    let host_key = identity.account().public();
    let registration = NodeRegistration {
        transport_key: identity.transport_key().public().0.to_vec(),
        host_key,
        store_id: Hash(DataDir::open(&node.data_dir)?.store_id()),
        addresses: vec![format!("/ip4/127.0.0.1/tcp/{}", node.p2p_port)],
        region: node.region,
        is_volunteer: REAL_HUBS.contains(&node.number.into()),
    };
    Ok(GenesisNode {
        account: KeyPolicy::single(host_key).account(),
        registration,
        renewable_ppm: 0,
    })
}

/// Replaces the testnet's settings by those of a node on a public network.
fn configure(node: &NodeLayout) -> Result<()> {
    let id = u64::from(node.number);
    let mut settings = vec![
        (
            "p2p.hub",
            if REAL_HUBS.contains(&id) {
                "true"
            } else {
                "false"
            },
        ),
        (
            "agents.count",
            if VALIDATORS.contains(&id) { "0" } else { "1" },
        ),
        // Without a snapshot, six nodes would execute all registrations again.
        ("ledger.snapshot_after_blocks", "32"),
    ];
    if REAL_ORDINARY.contains(&id) {
        settings.extend([("p2p.listen", ""), ("p2p.port_mapping", "false")]);
    }

    let testnet_only = [
        "agents.replay",
        "harness.enabled",
        "blobs.replica_mib",
        "blobs.repair_s",
    ];
    let mut layers = testnet_only
        .into_iter()
        .fold(Layers::new().file(&node.config)?, Layers::without);
    for (key, value) in settings {
        layers = layers.flag("bench", key, value)?;
    }
    fs::write(&node.config, layers.to_text()?)
        .with_context(|| format!("cannot configure {}", node.name))
}
