//! The system under test: four nodes, a model, an agent with a side effect, and a spare machine for
//! newcomers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::ensure;
use mesh30k_ledger::types::{AccountId, Uftns};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_testnet::layout::Layout;
use mesh30k_testnet::size::Size;
use mesh30k_tests::internet::Internet;
use mesh30k_tests::stand_in::StandIn;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch};

use super::history::Workload;
use super::schedule::NODES;
use super::site::{Deadline, Site};

/// The operator of a private mesh. On a public network, it is the only bootstrap node and has most
/// of the votes.
pub(super) const FOUNDER: usize = 1;
const MODEL_HOST: usize = 2;
const WITNESS_HOST: usize = 3;
/// The validator of a public network that is voted out and in.
pub(super) const CANDIDATE: usize = 4;
/// Receives all transfers, and nothing else.
pub(super) const RECIPIENT: AccountId = AccountId([7; 20]);
const FOUNDER_BALANCE: Uftns = Uftns::ftns(10_000_000);
const NODE_FLAGS: &str = "--region KE --agents 2";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Network {
    Private,
    Public,
}

impl Network {
    pub(super) const ALL: [Self; 2] = [Self::Private, Self::Public];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Private => "private",
            Self::Public => "public",
        }
    }
}

pub(super) struct Cluster {
    pub(super) network: Network,
    pub(super) sites: [Site; NODES.len()],
    pub(super) spare: Site,
    pub(super) internet: Internet,
    /// The wall clock at the start, which relates the history to the logs.
    pub(super) began_ms: u64,
    began: Stopwatch,
    root: PathBuf,
    model_server: StandIn,
    requests: AtomicUsize,
}

impl Cluster {
    pub(super) fn start(root: &Path, network: Network, fakes_clocks: bool) -> Self {
        let mut internet = Internet::create();
        let sites =
            NODES.map(|number| Site::new(root, number, internet.machine(None), fakes_clocks));
        let spare = Site::new(root, NODES.len() + 1, internet.machine(None), false);
        let model_host = &sites[MODEL_HOST - 1];
        model_host.machine.enter();
        let model_server = StandIn::start(&model_host.shell, "--model echo --always '#echo'");
        let cluster = Self {
            network,
            sites,
            spare,
            internet,
            began_ms: wall_ms(),
            began: Stopwatch::start(),
            root: root.to_owned(),
            model_server,
            requests: AtomicUsize::new(1),
        };
        match network {
            Network::Private => cluster.found_private(),
            Network::Public => cluster.found_public(),
        }
        cluster.attach_agents();
        cluster
    }

    pub(super) const fn site(&self, number: usize) -> &Site {
        &self.sites[number - 1]
    }

    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn new_tag(&self, workload: Workload) -> String {
        format!(
            "{workload:?}-{}",
            self.requests.fetch_add(1, Ordering::Relaxed)
        )
        .to_lowercase()
    }

    pub(super) fn network_file(&self) -> PathBuf {
        self.root.join("network.json")
    }

    /// Returns the input of every call that the witness agent has executed.
    pub(super) fn witnessed(&self) -> Vec<String> {
        fs::read_to_string(self.witness_log())
            .unwrap()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    fn witness_log(&self) -> PathBuf {
        self.root.join("witness.txt")
    }

    fn found_private(&self) {
        let deadline = Deadline::after(OUTCOME_TIMEOUT);
        let founder = self.site(FOUNDER);
        // One at a time, so that the ids on the ledger match the numbers.
        for site in &self.sites {
            let command = match site.number {
                FOUNDER => "init lab".to_owned(),
                _ => format!("join {}", founder.run_ok("invite")),
            };
            site.start(&format!(
                "{command} --name node-{} {NODE_FLAGS} --native-jobs all",
                site.number
            ));
            site.wait_ready(deadline).unwrap();
        }
        let seated = deadline.retry(|| {
            let count = founder.api().validators()?.validators.len();
            ensure!(count == 3, "there are {count} validators");
            Ok(())
        });
        seated.unwrap();
    }

    /// Takes the keys and the genesis of a testnet, but not its settings.
    fn found_public(&self) {
        let size = Size::new(NODES.len(), NODES.len(), 8).unwrap();
        let mut layout = Layout::create(&self.root.join("testnet"), size).unwrap();
        for (site, node) in self.sites.iter().zip(&layout.nodes) {
            assert!(
                Command::new("mv")
                    .arg(&node.data_dir)
                    .arg(site.data_dir())
                    .status()
                    .unwrap()
                    .success()
            );
        }
        let accounts: Vec<AccountId> = layout
            .genesis
            .nodes
            .iter()
            .map(|node| node.account)
            .collect();
        let founder = layout
            .genesis
            .accounts
            .iter_mut()
            .find(|entry| entry.policy.account() == accounts[0]);
        founder.unwrap().balance = FOUNDER_BALANCE;
        // The nodes must discover each other from one address.
        for node in &mut layout.genesis.nodes {
            node.registration.addresses.clear();
        }
        layout.nodes.truncate(1);
        let peer = layout.nodes[0]
            .address
            .rsplit('/')
            .next()
            .unwrap()
            .to_owned();
        layout.nodes[0].address = format!(
            "/ip4/{}/tcp/7430/p2p/{peer}",
            self.site(FOUNDER).machine.ip()
        );
        layout.write().unwrap();
        fs::copy(layout.network_file(), self.network_file()).unwrap();

        let trusted = Vec::from_iter(accounts.iter().map(ToString::to_string)).join(",");
        let join = format!(
            "join '{}' {NODE_FLAGS} --hub --native-jobs {trusted}",
            self.network_file().display()
        );
        for site in &self.sites {
            site.start(&join);
        }
        for site in &self.sites {
            site.wait_ready(Deadline::after(OUTCOME_TIMEOUT)).unwrap();
        }
        self.site(CANDIDATE)
            .run_ok("wallet stake add 100 --role validator");
    }

    fn attach_agents(&self) {
        let attach = "agent attach --save --no-trial";
        self.site(MODEL_HOST).run_ok(&format!(
            "{attach} --model echo --server {}",
            self.model_server.url
        ));
        let log = self.witness_log();
        fs::write(&log, "").unwrap();
        // The pause lets faults strike between the effect and its acknowledgement.
        let program = r#"sh -c 'read tag; echo "$tag" >>"$0"; sleep 0.2; echo done'"#;
        self.site(WITNESS_HOST).run_ok(&format!(
            "{attach} witness --allow anyone --slots 4 -- {program} '{}'",
            log.display()
        ));
    }
}
