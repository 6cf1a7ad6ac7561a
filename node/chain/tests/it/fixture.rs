//! Test fixture: a chain of a few in-process nodes.

use std::sync::Arc;

use bytes::Bytes;
use mesh30k_chain::ValidatorNotice;
use mesh30k_chain::base_services::{BaseServices, BaseServicesParts};
use mesh30k_consensus::finality::complaint::Complaint;
use mesh30k_consensus::raft::OffenceKind;
use mesh30k_consensus::storage::{FlushMode, KvStore, MemDisk};
use mesh30k_home::config::LedgerSettings;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::finality::{Header, Phase, Validator, ValidatorSet, Vote};
use mesh30k_ledger::genesis::{Founder, Genesis, GenesisAccount, GenesisNode, GenesisPools};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{
    AccountId, ChainId, Epoch, Hash, Height, NodeId, Region, Round, TimeMs, Uftns,
};
use mesh30k_p2p::{Config, Control, Event, TransportKind};
use mesh30k_runtime::disk::{DiskHandle, DiskLimits};
use mesh30k_runtime::supervise::spawn;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{clock, lanes};

/// A joining node uses snapshot sync if it is at least this many blocks behind.
pub(crate) const SNAPSHOT_AFTER_BLOCKS: u64 = 4;
pub(crate) const BALANCE: Uftns = Uftns::ftns(1_000);

pub(crate) struct Mesh {
    pub(crate) genesis: Genesis,
    /// The trusted checkpoint given to joining nodes.
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) nodes: Vec<BaseServices>,
    /// One metrics registry per node.
    pub(crate) metrics: Vec<Metrics>,
    alice: SecretKey,
    dir: tempfile::TempDir,
}

impl Mesh {
    pub(crate) fn bob(&self) -> AccountId {
        KeyPolicy::single(key(200).public()).account()
    }

    /// Starts validators and observers, and waits until all of them are connected to each other.
    pub(crate) async fn start(validators: usize, observers: usize) -> Self {
        Self::start_with(validators, observers, Vec::new(), SNAPSHOT_AFTER_BLOCKS).await
    }

    /// Like [`Self::start`], with extra genesis accounts and a custom snapshot threshold.
    pub(crate) async fn start_with(
        validators: usize,
        observers: usize,
        accounts: Vec<GenesisAccount>,
        after_blocks: u64,
    ) -> Self {
        let stores = (0..validators + observers).map(|_| in_memory()).collect();
        Self::start_on(validators, stores, accounts, after_blocks).await
    }

    /// Like [`Self::start_with`], with one node on each store. The validators come first.
    pub(crate) async fn start_on(
        validators: usize,
        stores: Vec<Arc<dyn KvStore>>,
        accounts: Vec<GenesisAccount>,
        after_blocks: u64,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let identities: Vec<NodeIdentity> = (0..stores.len())
            .map(|index| {
                NodeIdentity::load_or_create(&dir.path().join(format!("{index}/keys"))).unwrap()
            })
            .collect();
        let mut genesis = genesis(&identities[..validators]);
        genesis.accounts.extend(accounts);
        let mut nodes = Vec::new();
        let mut metrics = Vec::new();
        for (index, identity) in identities.iter().enumerate() {
            metrics.push(Metrics::new().unwrap());
            let dir = dir.path().join(index.to_string());
            let counters = metrics[index].clone();
            nodes.push(
                start(
                    (&genesis, None),
                    identity,
                    index,
                    &dir,
                    after_blocks,
                    counters,
                    Arc::clone(&stores[index]),
                )
                .await,
            );
        }
        for one in &nodes {
            for other in &nodes {
                let peer = other.control.local_peer_id();
                let address = other.control.listen_addresses().remove(0);
                if peer != one.control.local_peer_id() {
                    one.control.add_address(peer, address.clone()).unwrap();
                    one.control.reserve(peer, vec![address]).unwrap();
                }
            }
        }
        let expected = nodes.len() - 1;
        for node in &mut nodes {
            while node.control.peers().len() < expected {
                node.events.as_mut().unwrap().recv().await.unwrap();
            }
        }
        for node in &mut nodes {
            relay_gossip(node);
        }
        Self {
            genesis,
            checkpoint: None,
            nodes,
            metrics,
            alice: key(100),
            dir,
        }
    }

    /// Starts the founder of a private mesh whose genesis has this protocol version. It also serves
    /// strangers.
    pub(crate) async fn start_private(protocol_version: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("0");
        let identity = NodeIdentity::load_or_create(&home.join("keys")).unwrap();
        let Genesis {
            chain,
            time,
            mut nodes,
            regions,
            ..
        } = genesis(std::slice::from_ref(&identity));
        let founder = Founder {
            name: "ana".parse().unwrap(),
            account_key: identity.account().public(),
            validator_key: identity.validator().public(),
            registration: nodes.remove(0).registration,
        };
        let mut genesis = Genesis::private(chain, time, founder, regions);
        genesis
            .parameters
            .set(Parameter::ProtocolVersion, protocol_version);
        let metrics = Metrics::new().unwrap();
        let mut node = start(
            (&genesis, None),
            &identity,
            0,
            &home,
            SNAPSHOT_AFTER_BLOCKS,
            metrics.clone(),
            in_memory(),
        )
        .await;
        relay_gossip(&mut node);
        Self {
            genesis,
            checkpoint: None,
            nodes: vec![node],
            metrics: vec![metrics],
            alice: key(100),
            dir,
        }
    }

    /// Returns a node's data directory.
    pub(crate) fn home(&self, index: usize) -> std::path::PathBuf {
        self.dir.path().join(index.to_string())
    }

    /// Makes a validator send two conflicting votes for one height.
    pub(crate) fn vote_twice(&self, index: usize, height: Height) {
        for block in [b"one".as_slice(), b"other"] {
            self.broadcast(index, &self.vote(index, height, block));
        }
    }

    /// Returns a complaint by the validator at `index` that the proposer of `header` censors.
    pub(crate) fn complaint(&self, index: usize, header: &Header) -> ValidatorNotice {
        let key = NodeIdentity::load_or_create(&self.home(index).join("keys"))
            .unwrap()
            .validator();
        let Header {
            epoch,
            proposer: accused,
            term,
            height,
            ..
        } = *header;
        let accuser = NodeId(index as u64 + 1);
        let time = TimeMs(clock::wall_ms());
        let complaint = Complaint {
            epoch,
            accuser,
            accused,
            kind: OffenceKind::Censored,
            count: 1,
            term,
            height,
            time,
        };
        ValidatorNotice::Complaint(Box::new(complaint.sign(&self.genesis.context(), &key)))
    }

    /// Returns a vote signed with the key of the validator at `index`.
    pub(crate) fn vote(&self, index: usize, height: Height, block: &[u8]) -> ValidatorNotice {
        let key = NodeIdentity::load_or_create(&self.home(index).join("keys"))
            .unwrap()
            .validator();
        let vote = Vote {
            phase: Phase::First,
            context: self.genesis.context(),
            epoch: Epoch(0),
            round: Round(0),
            height,
            block: Hash::of(block),
            parent: Hash::ZERO,
            commitment: Hash::ZERO,
            lock: None,
            validator: NodeId(index as u64 + 1),
        };
        ValidatorNotice::Vote(Box::new(vote.sign(&key)))
    }

    /// Sends a message from the validator at `index` to all other nodes.
    pub(crate) fn broadcast(&self, index: usize, notice: &ValidatorNotice) {
        let own = &self.nodes[index].control;
        let body = Bytes::from(encode(notice));
        for other in self
            .nodes
            .iter()
            .filter(|node| node.control.local_peer_id() != own.local_peer_id())
        {
            // Sending to observers fails, because they do not accept votes.
            let _ = own.notify(other.control.local_peer_id(), lanes::VOTE, body.clone());
        }
    }

    /// Starts a new observer and connects it to the existing nodes.
    pub(crate) async fn join(&mut self) {
        self.join_alone().await;
        self.introduce_last();
    }

    /// Like [`Self::join`], but without connecting the observer.
    pub(crate) async fn join_alone(&mut self) {
        self.join_alone_on(in_memory()).await;
    }

    /// Like [`Self::join_alone`], with the given store.
    pub(crate) async fn join_alone_on(&mut self, kv: Arc<dyn KvStore>) {
        let index = self.nodes.len();
        let home = self.dir.path().join(self.nodes.len().to_string());
        let identity = NodeIdentity::load_or_create(&home.join("keys")).unwrap();
        let metrics = Metrics::new().unwrap();
        self.metrics.push(metrics.clone());
        let mut newcomer = start(
            (&self.genesis, self.checkpoint),
            &identity,
            index,
            &home,
            SNAPSHOT_AFTER_BLOCKS,
            metrics,
            kv,
        )
        .await;
        relay_gossip(&mut newcomer);
        self.nodes.push(newcomer);
    }

    /// Connects the newest node to all others.
    pub(crate) fn introduce_last(&self) {
        let (newcomer, others) = self.nodes.split_last().unwrap();
        for one in others {
            connect(&newcomer.control, &one.control);
        }
    }
}

/// Dials `other` from `one` and keeps the connection open.
pub(crate) fn connect(one: &Control, other: &Control) {
    let peer = other.local_peer_id();
    let address = other.listen_addresses().remove(0);
    one.add_address(peer, address.clone()).unwrap();
    one.reserve(peer, vec![address]).unwrap();
}

/// Starts a peer that runs only the network layer, connected to all nodes.
pub(crate) async fn bare_peer(mesh: &Mesh, seed: u8) -> Control {
    let keypair = mesh30k_p2p::keypair_from_seed([seed; 32]).unwrap();
    let (control, mut events) = mesh30k_p2p::spawn(network(keypair, seed.into())).unwrap();
    while control.listen_addresses().is_empty() {
        events.recv().await.unwrap();
    }
    for node in &mesh.nodes {
        connect(&control, &node.control);
    }
    while control.peers().len() < mesh.nodes.len() {
        events.recv().await.unwrap();
    }
    spawn(
        "events",
        async move { while events.recv().await.is_some() {} },
    );
    control
}

fn network(keypair: mesh30k_p2p::Keypair, seed: u64) -> Config {
    let mut network = Config::new("test", keypair, seed);
    network.transport = TransportKind::Memory;
    network.listen = vec!["/memory/0".parse().unwrap()];
    network
}

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed([seed; 32])
}

/// Dispatches gossiped blocks and evidence as a real node does.
fn relay_gossip(node: &mut BaseServices) {
    let mut events = node.events.take().unwrap();
    let control = node.control.clone();
    let announcer = node.announcer.clone();
    let ledger = node.ledger.clone();
    spawn("gossip", async move {
        while let Some(event) = events.recv().await {
            if let Event::Gossip {
                topic,
                from,
                data,
                token,
            } = event
            {
                let verdict = match topic.as_str() {
                    lanes::TOPIC_EVIDENCE => {
                        tokio::task::block_in_place(|| ledger.evidence().on_gossip(from, &data))
                    }
                    _ => announcer.on_announcement(NodeId(0), &data),
                };
                let _ = control.validate(token, verdict);
            }
        }
    });
}

pub(crate) fn in_memory() -> Arc<dyn KvStore> {
    Arc::new(MemDisk::new(FlushMode::Immediate).open())
}

async fn start(
    (genesis, checkpoint): (&Genesis, Option<Checkpoint>),
    identity: &NodeIdentity,
    index: usize,
    dir: &std::path::Path,
    snapshot_after_blocks: u64,
    metrics: Metrics,
    kv: Arc<dyn KvStore>,
) -> BaseServices {
    let mut node = BaseServices::start(BaseServicesParts {
        genesis: genesis.clone(),
        checkpoint,
        kv,
        ledger: LedgerSettings {
            block_cache_mib: 2,
            memtable_mib: 4,
            snapshot_after_blocks,
            archive: false,
            retention_s: 604_800,
            retention_mib: 4_096,
            protocol_version_max: 0,
        },
        identity,
        store_id: store_id(index),
        dir: dir.to_owned(),
        sign_log: dir.join("sign.log"),
        network: network(identity.transport().unwrap(), index as u64),
        metrics,
        disk: DiskHandle::new(
            dir.to_owned(),
            DiskLimits {
                read_only_bytes: 1,
                resume_bytes: 2,
            },
        ),
    })
    .await
    .unwrap();
    // The network task publishes its address some time after it starts.
    while node.control.listen_addresses().is_empty() {
        node.events.as_mut().unwrap().recv().await.unwrap();
    }
    node
}

fn store_id(index: usize) -> Hash {
    Hash::of(&index.to_le_bytes())
}

fn genesis(validators: &[NodeIdentity]) -> Genesis {
    let account_of = |key: &SecretKey| KeyPolicy::single(key.public()).account();
    let nodes = validators
        .iter()
        .enumerate()
        .map(|(index, identity)| GenesisNode {
            account: account_of(&identity.account()),
            registration: NodeRegistration {
                transport_key: identity
                    .transport()
                    .unwrap()
                    .public()
                    .try_into_ed25519()
                    .unwrap()
                    .to_bytes()
                    .to_vec(),
                host_key: identity.account().public(),
                store_id: store_id(index),
                addresses: Vec::new(),
                region: Region::new(*b"DE").unwrap(),
                is_volunteer: false,
            },
            renewable_ppm: 0,
        });
    let set = validators
        .iter()
        .enumerate()
        .map(|(index, identity)| Validator {
            node: NodeId(index as u64 + 1),
            key: identity.validator().public(),
            account: account_of(&identity.account()),
        });
    let owners = validators
        .iter()
        .map(NodeIdentity::account)
        .chain([key(100), key(200)]);
    Genesis {
        chain: ChainId::new("test").unwrap(),
        time: TimeMs(clock::wall_ms()),
        validators: ValidatorSet(set.collect()),
        nodes: nodes.collect(),
        accounts: owners
            .map(|owner| GenesisAccount {
                policy: KeyPolicy::single(owner.public()),
                balance: BALANCE,
                region: None,
            })
            .collect(),
        operators: Operators {
            threshold: 1,
            keys: vec![key(100).public()],
        },
        parameters: Parameters::default(),
        regions: Regions::default(),
        pools: GenesisPools::default(),
        roles: Vec::new(),
        founder: None,
        constitution: Default::default(),
    }
}

/// Returns a payment from Alice to Bob.
pub(crate) fn transfer(mesh: &Mesh, nonce: u64, amount: Uftns) -> SignedTransaction {
    let alice = KeyPolicy::single(mesh.alice.public()).account();
    let op = Operation::Transfer(Transfer {
        to: mesh.bob(),
        amount,
        memo: String::new(),
    });
    let valid_until = TimeMs(clock::wall_ms() + 60_000);
    Transaction::new(
        &mesh.genesis.context(),
        alice,
        nonce,
        valid_until,
        Uftns::ftns(1),
        op,
    )
    .sign(&[&mesh.alice])
}

/// Returns large genesis accounts. About 1,800 of them fill one snapshot chunk.
pub(crate) fn crowd(accounts: u32) -> Vec<GenesisAccount> {
    let shared: Vec<_> = (210..225).map(|seed| key(seed).public()).collect();
    let own = |n: u32| SecretKey::from_seed(Hash::of(&n.to_le_bytes()).0).public();
    let policy = |n: u32| KeyPolicy::new(1, shared.iter().copied().chain([own(n)]).collect());
    (0..accounts)
        .map(|n| GenesisAccount {
            policy: policy(n),
            balance: Uftns::ftns(1),
            region: None,
        })
        .collect()
}
