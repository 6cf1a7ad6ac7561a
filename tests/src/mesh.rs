//! A small mesh of real node processes, with fault injection. It is set up in the same way as by
//! `mesh30k testnet up`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::mesh::MeshTree;
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AccountId, Height, NodeId, Uftns};
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_terminal::Console;
use mesh30k_testnet::launcher::Fleet;
use mesh30k_testnet::layout::{Layout, NodeLayout};
use mesh30k_testnet::links::Links;
use mesh30k_testnet::ports::Ports;
use mesh30k_testnet::process::{NodeProcess, ResourceProfile};
use mesh30k_testnet::ready;
use mesh30k_testnet::size::Size;
use mesh30k_testnet::stop::StopFlag;
use tempfile::TempDir;

use crate::chain::{Chain, block_id};
use crate::load::Client;
use crate::program::program;
use crate::wait::{OUTCOME_TIMEOUT, wait_until};

/// The timeout for one API request.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The time allowed for a node to restart and catch up.
pub const RETURN_MAX: Duration = Duration::from_secs(45);
/// The timeout for one payment.
const PAYMENT_MAX: Duration = Duration::from_secs(20);
/// Number of log lines to print per node when a test fails.
const LOG_LINES: usize = 25;

/// A running mesh. Dropping it kills the processes and deletes its directory. A failed test keeps
/// the directory.
pub struct TestMesh {
    /// Alice's next nonce after the last [payment](Self::pay).
    paid_nonce: AtomicU64,
    fleet: Fleet,
    /// The URLs of the public ports, by node number.
    gateways: BTreeMap<u32, String>,
    layout: Layout,
    program: PathBuf,
    home: Option<TempDir>,
}

impl TestMesh {
    /// Starts a mesh and waits until it has formed. Nodes 1 to `validators` are validators and the
    /// rest are observers.
    ///
    /// # Panics
    /// Panics if the mesh does not form.
    pub fn start(nodes: usize, validators: usize, agents: u32) -> Self {
        Self::start_with(nodes, validators, agents, |_| {})
    }

    /// Like [`Self::start`], but the nodes are 150 ms apart and have the demo's rules.
    ///
    /// # Panics
    /// Panics if the mesh does not form.
    pub fn start_distant(nodes: usize, validators: usize, agents: u32) -> Self {
        Self::start_with(nodes, validators, agents, |layout| {
            layout.emulate_launched(Links::Distant).unwrap();
        })
    }

    /// Like [`Self::start`], but `prepare` can edit the nodes' files before they start.
    ///
    /// # Panics
    /// Panics if the mesh does not form.
    pub fn start_with(
        nodes: usize,
        validators: usize,
        agents: u32,
        prepare: impl FnOnce(&mut Layout),
    ) -> Self {
        let program = program();
        let home = tempfile::Builder::new()
            .prefix("mesh30k-test-")
            .tempdir()
            .expect("a temporary folder");
        let size = Size::new(nodes, validators, agents).expect("a possible size");
        let mut layout =
            Layout::create(&home.path().join("net"), size).expect("a laid out network");
        prepare(&mut layout);
        let started_us = monotonic_us();
        let fleet = Fleet::start(&layout, &program).expect("started nodes");
        let mut mesh = Self {
            fleet,
            gateways: BTreeMap::new(),
            layout,
            program,
            home: Some(home),
            paid_nonce: AtomicU64::new(0),
        };
        let console = Console::new(true);
        let stop = StopFlag::default();
        if let Err(error) = ready::wait(&mut mesh.fleet, &mesh.layout, &console, &stop, started_us)
        {
            panic!("the mesh did not form: {error:#}");
        }
        mesh
    }

    /// Like [`Self::start_with`], but every node has a public port with the network file and a
    /// gateway; see [`Self::gateway_url`].
    ///
    /// # Panics
    /// Panics if the mesh does not form, or a gateway does not answer.
    pub fn start_with_gateways(
        nodes: usize,
        validators: usize,
        agents: u32,
        prepare: impl FnOnce(&mut Layout),
    ) -> Self {
        let mut gateways = BTreeMap::new();
        let mut mesh = Self::start_with(nodes, validators, agents, |layout| {
            prepare(layout);
            let mut ports = Ports::default();
            for node in &layout.nodes {
                let address = format!("127.0.0.1:{}", ports.free().expect("a free port"));
                publish(layout, node, &address);
                gateways.insert(node.number, format!("http://{address}"));
            }
        });
        mesh.gateways = gateways;

        for url in mesh.gateways.values() {
            let gateway = ApiClient::with_timeout(url, ANSWER_MAX).without_token();
            wait_until("the gateway is open", OUTCOME_TIMEOUT, || {
                gateway
                    .call(routes::OPERATORS)
                    .map_err(|error| error.to_string())
            });
        }
        mesh
    }

    /// Like [`Self::start`], but with a longer voting period. Tests can then run several commands
    /// during a vote, even on a busy machine.
    ///
    /// # Panics
    /// Panics if the mesh does not form.
    pub fn start_for_voting(nodes: usize, validators: usize, agents: u32) -> Self {
        Self::start_with(nodes, validators, agents, |layout| {
            layout.genesis.parameters.set(Parameter::VotingMs, 10_000);
            layout.write().expect("the genesis is written");
        })
    }

    /// Like [`Self::start`], but proposals stay open for an hour, which is longer than any test.
    ///
    /// # Panics
    /// Panics if the mesh does not form.
    pub fn start_with_open_votes(nodes: usize, validators: usize, agents: u32) -> Self {
        Self::start_with(nodes, validators, agents, |layout| {
            layout
                .genesis
                .parameters
                .set(Parameter::VotingMs, 3_600_000);
            layout.write().expect("the genesis is written");
        })
    }

    /// Starts a validator, and a distant observer that has no money from the genesis.
    pub fn start_with_newcomer() -> Self {
        Self::start_with(2, 1, 20, |layout| {
            let newcomer = layout.nodes[1].account_key().unwrap().public();
            layout
                .genesis
                .accounts
                .retain(|account| !account.policy.contains(&newcomer));
            layout.emulate_launched(Links::Distant).unwrap();
        })
    }

    /// Returns the layout of the mesh's files and nodes.
    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the numbers of all nodes.
    pub fn numbers(&self) -> Vec<u32> {
        self.layout.nodes.iter().map(|node| node.number).collect()
    }

    /// Returns the numbers of all nodes except `number`.
    pub fn others(&self, number: u32) -> Vec<u32> {
        self.numbers()
            .into_iter()
            .filter(|other| *other != number)
            .collect()
    }

    /// Returns the paths and addresses of a node.
    ///
    /// # Panics
    /// Panics if the node does not exist.
    pub fn node(&self, number: u32) -> &NodeLayout {
        self.layout
            .nodes
            .iter()
            .find(|node| node.number == number)
            .expect("a node of the mesh")
    }

    /// Returns an API client for a node.
    pub fn api(&self, number: u32) -> ApiClient {
        ApiClient::with_timeout(&self.node(number).api_url(), ANSWER_MAX)
    }

    /// Returns the URL of a node's public port, without a trailing slash.
    ///
    /// # Panics
    /// Panics unless the mesh comes from [`Self::start_with_gateways`].
    pub fn gateway_url(&self, number: u32) -> String {
        self.gateways
            .get(&number)
            .expect("a node with a gateway")
            .clone()
    }

    /// Fetches a node's status.
    pub fn status(&self, number: u32) -> Result<Status, ClientError> {
        self.api(number).status()
    }

    /// Fetches the mesh tree from a node.
    pub fn tree(&self, number: u32) -> Result<MeshTree, ClientError> {
        self.api(number).call(routes::MESH_TREE)
    }

    /// Returns the final height of a running node.
    ///
    /// # Panics
    /// Panics if the node is unreachable.
    pub fn height(&self, number: u32) -> Height {
        self.status(number).expect("a node's status").final_height
    }

    /// Returns the ledger id of a running node.
    ///
    /// # Panics
    /// Panics if the node is unreachable or not registered.
    pub fn id(&self, number: u32) -> NodeId {
        self.status(number)
            .expect("a node's status")
            .node
            .expect("a registered node")
    }

    /// Returns the number of the node whose ledger id is `id`.
    ///
    /// # Panics
    /// Panics if no running node has that id.
    pub fn number_of(&self, id: NodeId) -> u32 {
        let is_it = |number: &u32| {
            self.status(*number)
                .is_ok_and(|status| status.node == Some(id))
        };
        self.numbers()
            .into_iter()
            .find(is_it)
            .unwrap_or_else(|| panic!("no living node is number {id} on the ledger"))
    }

    /// Waits until all running validators agree on the ledger's leader, and returns its number.
    ///
    /// # Panics
    /// Panics if they do not agree in time.
    pub fn leader(&self) -> u32 {
        let validators = self.layout.size.validators;
        let leader = wait_until("the validators agree on a leader", OUTCOME_TIMEOUT, || {
            let said: Vec<Option<NodeId>> = (1..=validators)
                .filter_map(|number| self.status(number).ok())
                .map(|status| status.leader)
                .collect();
            match said.first() {
                Some(Some(first)) if said.iter().all(|one| *one == Some(*first)) => Ok(*first),
                _ => Err(format!("{said:?}")),
            }
        });
        u32::try_from(leader.0).expect("validators have the first numbers")
    }

    /// Kills a node with SIGKILL and waits for it to exit.
    pub fn kill(&mut self, number: u32) {
        self.process(number).kill();
    }

    /// Stops a node with SIGTERM and waits for it to exit. Returns `false` if it had to be killed.
    pub fn stop(&mut self, number: u32) -> bool {
        self.process(number).stop()
    }

    /// Restarts a node on its existing data directory.
    ///
    /// # Panics
    /// Panics if the node cannot be started.
    pub fn restart(&mut self, number: u32) {
        let node = self.node(number).clone();
        let config = node.config.to_str().expect("a UTF-8 path");
        let arguments = ["node", "run", "--config", config].map(str::to_owned);
        let process = NodeProcess::start(&node.name, &self.program, &arguments, &node.log)
            .expect("a started node");
        *self.process(number) = process;
    }

    /// Like [`Self::restart`], but with trace logging and the given standard output and standard
    /// error.
    ///
    /// # Panics
    /// Panics if the node cannot be started.
    pub fn restart_writing(&mut self, number: u32, output: [Stdio; 2]) {
        let node = self.node(number).clone();
        let config = node.config.to_str().expect("a UTF-8 path");
        let arguments = [
            "node",
            "run",
            "--config",
            config,
            "--set",
            "log.level=trace",
        ]
        .map(str::to_owned);
        let environment = ResourceProfile::default();
        let started = NodeProcess::start_writing(
            environment,
            &node.name,
            &self.program,
            &arguments,
            &node.log,
            output,
        );
        *self.process(number) = started.expect("a started node");
    }

    /// Runs one pass of the `mesh30k testnet up` supervisor, which restarts crashed nodes.
    ///
    /// # Panics
    /// Panics if a node cannot be started.
    pub fn supervise(&mut self) {
        self.fleet
            .restart_crashed(&self.layout)
            .expect("started nodes");
    }

    /// Returns the process id of a node.
    pub fn pid(&mut self, number: u32) -> u32 {
        self.process(number).pid()
    }

    /// Returns the exit status of a node's process, if it has exited.
    pub fn ended(&mut self, number: u32) -> Option<ExitStatus> {
        self.process(number).ended()
    }

    /// Returns a node's complete log.
    pub fn log(&self, number: u32) -> String {
        String::from_utf8_lossy(&fs::read(&self.node(number).log).unwrap_or_default()).into_owned()
    }

    /// Reads the current final height of node `other`, and waits until node `number` has that
    /// block.
    ///
    /// # Panics
    /// Panics if that takes longer than [`RETURN_MAX`].
    #[track_caller]
    pub fn wait_caught_up(&mut self, number: u32, other: u32) {
        let goal = self.height(other);
        let wanted = block_id(&self.api(other), goal).expect("the last final block");
        wait_until(
            &format!("node {number} has block {goal} of node {other}"),
            RETURN_MAX,
            || {
                if let Some(status) = self.ended(number) {
                    return Err(format!("it ended: {status}"));
                }
                match block_id(&self.api(number), goal) {
                    Ok(found) if found == wanted => Ok(()),
                    Ok(found) => Err(format!("its block {goal} is {found}, not {wanted}")),
                    Err(error) => Err(error.to_string()),
                }
            },
        );
    }

    /// Waits until all nodes reach the same height and compares their blocks at that height.
    /// Returns the chain of node 1.
    ///
    /// # Panics
    /// Panics if the nodes do not reach that height or their blocks differ.
    #[track_caller]
    pub fn wait_same_chain(&mut self) -> Chain {
        let highest = self
            .numbers()
            .into_iter()
            .map(|number| self.height(number))
            .max()
            .unwrap_or_default();
        wait_until(
            &format!("every node is at block {highest}"),
            RETURN_MAX,
            || {
                let heights: Vec<Height> = self
                    .numbers()
                    .into_iter()
                    .map(|number| self.height(number))
                    .collect();
                if heights.iter().all(|height| *height >= highest) {
                    Ok(())
                } else {
                    Err(format!("{heights:?}"))
                }
            },
        );
        let first = Chain::fetch(&self.api(1)).expect("the blocks of node 1");
        assert_eq!(
            first.gap(),
            None,
            "the blocks of node 1 do not follow each other"
        );
        let last = first.blocks.get(&highest).map(|block| block.id);
        for number in self.others(1) {
            assert_eq!(
                block_id(&self.api(number), highest).ok(),
                last,
                "block {highest} of node {number}"
            );
        }
        first
    }

    /// Returns the wallet of `name` (`operator`, `alice` or `bob`), connected to a node.
    ///
    /// # Panics
    /// Panics if the key cannot be unlocked or the node is unreachable.
    pub fn wallet(&self, name: &str, number: u32) -> Wallet {
        let key = self.layout.unlock(name).expect("a key of the testnet");
        // Use the default timeout, because wallet requests may long-poll for finality or
        // completion.
        Wallet::open(ApiClient::new(&self.node(number).api_url()), key).expect("a wallet")
    }

    /// Checks that the ledger makes progress by paying 1 uFTNS from Alice to Bob through a node.
    ///
    /// # Panics
    /// Panics if the payment is not final in time.
    #[track_caller]
    pub fn pay(&self, number: u32) {
        let transfer = Transfer {
            to: self.account("bob"),
            amount: Uftns(1),
            memo: String::new(),
        };
        let wallet = self.wallet("alice", number);
        // This node may not have seen the previous payment yet. Wait until it has, to avoid reusing
        // that payment's nonce.
        let nonce = wait_until(
            &format!("node {number} has the payment before"),
            PAYMENT_MAX,
            || match wallet.row() {
                Ok(row) if row.next_nonce >= self.paid_nonce.load(Ordering::Relaxed) => {
                    Ok(row.next_nonce)
                }
                behind => Err(format!("{behind:?}")),
            },
        );
        self.paid_nonce.store(nonce + 1, Ordering::Relaxed);
        let paid = wallet.execute(Operation::Transfer(transfer), PAYMENT_MAX);
        assert!(paid.is_ok(), "a payment through node {number}: {paid:?}");
    }

    /// Returns the account of `name`.
    ///
    /// # Panics
    /// Panics if the key cannot be unlocked.
    pub fn account(&self, name: &str) -> AccountId {
        KeyPolicy::single(
            self.layout
                .unlock(name)
                .expect("a key of the testnet")
                .public(),
        )
        .account()
    }

    /// Returns a load client that pays from `from` to `to`, using `nodes` in order.
    ///
    /// # Panics
    /// Panics if a key cannot be unlocked or the first node is unreachable.
    pub fn client(&self, from: &str, to: &str, nodes: &[u32]) -> Client {
        let first = nodes.first().copied().unwrap_or(1);
        Client {
            wallet: self.wallet(from, first),
            to: self.account(to),
            nodes: nodes.iter().map(|number| self.api(*number)).collect(),
            base_fee: Uftns(self.layout.genesis.parameters.get(Parameter::BaseFee)),
        }
    }

    /// Returns the balances in uFTNS at a node's latest final block.
    ///
    /// # Panics
    /// Panics if the node is unreachable.
    pub fn balances(&self, number: u32, names: &[&str]) -> BTreeMap<AccountId, u64> {
        let balance = |name: &&str| {
            let account = self.account(name);
            let row: AccountRow = self.api(number).account(&account).expect("an account");
            (account, row.balance_uftns.0)
        };
        names.iter().map(balance).collect()
    }

    fn process(&mut self, number: u32) -> &mut NodeProcess {
        self.fleet.process_mut(number).expect("a node of the mesh")
    }
}

/// Gives a node that has not started the network file, and sets its `network.publish`.
fn publish(layout: &Layout, node: &NodeLayout, address: &str) {
    fs::copy(layout.network_file(), node.data_dir.join(NETWORK_FILE)).expect("a network file");
    let config = fs::read_to_string(&node.config).expect("a configuration");
    let section = format!("[network]\npublish = \"{address}\"\n");
    fs::write(&node.config, config.replacen("[network]\n", &section, 1)).expect("a configuration");
}

impl Drop for TestMesh {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for number in self.numbers() {
            let log = self.log(number);
            let ended = self.ended(number);
            let lines: Vec<&str> = log.lines().collect();
            let shown = lines
                .get(lines.len().saturating_sub(LOG_LINES)..)
                .unwrap_or_default()
                .join("\n  ");
            eprintln!(
                "node {number} ({}), the end of its log:\n  {shown}",
                match ended {
                    None => "running".to_owned(),
                    Some(status) => status.to_string(),
                }
            );
        }
        if let Some(home) = self.home.take() {
            eprintln!(
                "the nodes' folders and whole logs stay in {}",
                home.keep().display()
            );
        }
    }
}
