//! Test ledger with four validators, two users (Alice and Bob) and one operator.
#![allow(dead_code, unreachable_pub, reason = "each test uses its part")]

pub mod economy;
pub mod mesh;
pub mod recording;
pub mod tasks;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::{BlockError, Execution, execute};
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::features::topology::{AgentRegistration, NodeRegistration, SignedRegistration};
use mesh30k_ledger::finality::{
    Certificate, Equivocation, Header, Phase, SignedHeader, SignedVote, Validator, ValidatorSet,
    Vote,
};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools, GenesisRole};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{SecretKey, Signature};
use mesh30k_ledger::operation::{Operation, ProveEquivocation, RegisterHost};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameters;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::MemoryState;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{
    AccountId, AgentClass, Capabilities, ChainId, Epoch, Hash, Height, NodeId, Region, Round,
    TimeMs, Uftns,
};

pub const START: TimeMs = TimeMs(1_800_000_000_000);
pub const FOREVER: TimeMs = TimeMs(u64::MAX);

pub fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed([seed; 32])
}
pub fn alice() -> SecretKey {
    key(101)
}
pub fn bob() -> SecretKey {
    key(102)
}
pub fn operator() -> SecretKey {
    key(110)
}
pub fn id_of(key: &SecretKey) -> AccountId {
    KeyPolicy::single(key.public()).account()
}
pub fn region(text: &str) -> Region {
    text.parse().unwrap()
}

pub fn genesis() -> Genesis {
    let validators = (1..=4_u8)
        .map(|n| Validator {
            node: NodeId(u64::from(n)),
            key: key(n + 50).public(),
            account: id_of(&key(n)),
        })
        .collect();
    let nodes = (1..=4_u8)
        .map(|n| GenesisNode {
            account: id_of(&key(n)),
            registration: node_registration(n),
            renewable_ppm: 500_000,
        })
        .collect();
    let account = |key: &SecretKey, ftns, place: &str| GenesisAccount {
        policy: KeyPolicy::single(key.public()),
        balance: Uftns::ftns(ftns),
        region: Some(region(place)),
    };
    let mut accounts = vec![
        account(&alice(), 10_000, "KE"),
        account(&bob(), 5_000, "DE"),
        account(&operator(), 100, "DE"),
    ];
    accounts.extend((1..=4).map(|n| account(&key(n), 1_000, "DE")));
    Genesis {
        chain: ChainId::new("test").unwrap(),
        time: START,
        validators: ValidatorSet(validators),
        nodes,
        accounts,
        operators: Operators {
            threshold: 1,
            keys: vec![operator().public()],
        },
        parameters: Parameters::default(),
        regions: Regions {
            intensities_mg_per_kwh: [(region("DE"), 380_000), (region("KE"), 70_000)].into(),
            default_intensity_mg_per_kwh: 480_000,
            access_list: [region("KE")].into(),
            ..Regions::default()
        },
        pools: GenesisPools {
            carbon_pool: Uftns::ftns(10),
            treasury: Uftns::ZERO,
        },
        roles: roles(),
        founder: None,
        constitution: Default::default(),
    }
}

/// Returns the genesis roles: nodes 1 to 3 are oracles, nodes 2 to 4 are reviewers, and the
/// operator is a guardian.
fn roles() -> Vec<GenesisRole> {
    let role = |role, key: &SecretKey| GenesisRole {
        role,
        account: id_of(key),
    };
    let mut roles: Vec<_> = (1..=3)
        .map(|n| role(ElectedRole::Oracle, &key(n)))
        .collect();
    roles.extend((2..=4).map(|n| role(ElectedRole::Reviewer, &key(n))));
    roles.push(role(ElectedRole::Guardian, &operator()));
    roles
}

pub fn node_registration(n: u8) -> NodeRegistration {
    NodeRegistration {
        transport_key: transport_key(n).public().0.to_vec(),
        host_key: key(n).public(),
        store_id: Hash::of(&[n]),
        addresses: vec![format!("/ip4/127.0.0.1/tcp/{}", 7_400 + u16::from(n))],
        region: region("DE"),
        is_volunteer: true,
    }
}

pub fn transport_key(n: u8) -> SecretKey {
    SecretKey::from_seed(Hash::of(&[n, 1]).0)
}

/// Maps each node's public transport key to its secret key.
static TRANSPORT_KEYS: LazyLock<BTreeMap<Vec<u8>, SecretKey>> = LazyLock::new(|| {
    (0..=u8::MAX)
        .map(transport_key)
        .map(|key| (key.public().0.to_vec(), key))
        .collect()
});

/// Signs the proof of possession of the transport key, which [`register`] leaves unsigned.
fn prove_possession(op: &mut Operation, context: &ChainContext, account: &AccountId) {
    if let Operation::RegisterHost(RegisterHost {
        node: Some(node), ..
    }) = op
        && let Some(key) = TRANSPORT_KEYS.get(&node.registration.transport_key)
    {
        *node = node.registration.clone().sign(context, account, key);
    }
}

pub fn agent_key(n: u16) -> SecretKey {
    SecretKey::from_seed(Hash::of(&n.to_le_bytes()).0)
}

pub fn agents(range: std::ops::Range<u16>) -> Vec<AgentRegistration> {
    range
        .map(|n| AgentRegistration {
            key: agent_key(n).public(),
            class: AgentClass::A,
            capabilities: Capabilities::COMPUTE,
        })
        .collect()
}

pub fn register(node: Option<NodeRegistration>, agents: Vec<AgentRegistration>) -> Operation {
    let node = node.map(|registration| SignedRegistration {
        registration,
        signature: Signature([0; 64]),
    });
    Operation::RegisterHost(RegisterHost { node, agents })
}

pub struct World {
    pub genesis: Genesis,
    pub context: ChainContext,
    pub state: MemoryState,
}

impl World {
    pub fn new() -> Self {
        Self::of(genesis())
    }

    pub fn of(genesis: Genesis) -> Self {
        recording::on_genesis(&genesis);
        let mut state = MemoryState::new();
        state.apply(genesis.initial_changes().unwrap());
        Self {
            context: genesis.context(),
            genesis,
            state,
        }
    }

    pub fn tx(&self, from: &SecretKey, mut op: Operation) -> Transaction {
        prove_possession(&mut op, &self.context, &id_of(from));
        let sender = op.sender(id_of(from));
        let nonce = query::next_nonce(&self.state, &sender).unwrap();
        Transaction::new(&self.context, sender, nonce, FOREVER, Uftns::ftns(1), op)
    }

    pub fn signed(&self, from: &SecretKey, op: Operation) -> SignedTransaction {
        self.tx(from, op).sign(&[from])
    }

    pub fn header(&self, after_ms: u64) -> Header {
        let tip = query::tip(&self.state).unwrap();
        Header {
            chain: self.context.chain,
            epoch: query::epoch(&self.state).unwrap(),
            round: tip.round,
            height: tip.height.next(),
            parent: tip.block,
            tx_root: Hash::ZERO,
            parent_state_root: tip.state_root,
            next_validators_hash: query::next_validator_set(&self.state).unwrap().hash(),
            time: tip.time.plus_ms(after_ms),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        }
    }

    pub fn block(&self, after_ms: u64, transactions: Vec<SignedTransaction>) -> Block {
        // Node 1 does not always stay a validator.
        let seat = query::validator_set(&self.state).unwrap().0[0];
        let signer = (51..)
            .map(key)
            .find(|key| key.public() == seat.key)
            .unwrap();
        Block::sign(
            Header {
                proposer: seat.node,
                ..self.header(after_ms)
            },
            transactions,
            &self.context,
            &signer,
        )
    }

    pub fn try_run(
        &self,
        after_ms: u64,
        transactions: Vec<SignedTransaction>,
    ) -> Result<(Block, Execution), BlockError> {
        let block = self.block(after_ms, transactions);
        let executed = execute(&self.state, &block);
        recording::on_block(&block, true, executed.as_ref().ok());
        Ok((block, executed?))
    }

    /// Lets time pass, executes a block and commits its changes. A leap does not count as elapsed
    /// time, so empty blocks divide a longer wait.
    pub fn run(
        &mut self,
        after_ms: u64,
        transactions: Vec<SignedTransaction>,
    ) -> (Block, Execution) {
        const GAP_MAX_MS: u64 = 30 * mesh30k_ledger::types::PERIOD_MS;
        if after_ms > GAP_MAX_MS {
            self.run(after_ms - GAP_MAX_MS, Vec::new());
        }
        self.jump(after_ms.min(GAP_MAX_MS), transactions)
    }

    /// Executes exactly one block and commits its changes.
    pub fn jump(
        &mut self,
        after_ms: u64,
        transactions: Vec<SignedTransaction>,
    ) -> (Block, Execution) {
        let (block, execution) = self.try_run(after_ms, transactions).unwrap();
        self.state.apply(execution.changes.clone());
        mesh30k_ledger::invariants::check(&self.state).unwrap();
        (block, execution)
    }

    /// Executes an empty block whose time has gone back to `time`.
    pub fn rewind(&mut self, time: TimeMs) {
        let block = Block::sign(
            Header {
                time,
                ..self.header(0)
            },
            Vec::new(),
            &self.context,
            &key(51),
        );
        let execution = execute(&self.state, &block).unwrap();
        self.state.apply(execution.changes);
    }

    /// Executes one operation in its own block.
    pub fn one(&mut self, from: &SecretKey, op: Operation) -> Outcome {
        let signed = self.signed(from, op);
        self.run(10, vec![signed]).1.outcomes.remove(0)
    }

    /// Like [`Self::one`], but the account of node `sponsor` pays the fee.
    pub fn sponsored(&mut self, from: &SecretKey, op: Operation, sponsor: u8) -> Outcome {
        let mut signed = Transaction {
            sponsor: Some(id_of(&key(sponsor))),
            ..self.tx(from, op)
        }
        .sign(&[from]);
        signed.add_sponsor_signature(&key(sponsor));
        self.run(10, vec![signed]).1.outcomes.remove(0)
    }

    /// Executes one operation in its own block and asserts success. Returns the transaction id and
    /// the outcome.
    pub fn must(&mut self, from: &SecretKey, op: Operation) -> (Hash, Outcome) {
        let signed = self.signed(from, op);
        let id = signed.id();
        let outcome = self.run(10, vec![signed]).1.outcomes.remove(0);
        assert!(outcome.is_executed(), "{outcome:?}");
        (id, outcome)
    }

    pub fn balance(&self, id: &AccountId) -> u64 {
        query::account(&self.state, id)
            .unwrap()
            .map_or(0, |account| account.balance.0)
    }

    pub fn height(&self) -> Height {
        query::tip(&self.state).unwrap().height
    }

    pub fn now(&self) -> TimeMs {
        query::tip(&self.state).unwrap().time
    }

    /// Returns a certificate signed by three of the four validators.
    pub fn certify(&self, block: &Block, execution: &Execution) -> Certificate {
        self.certify_by(&[1, 2, 3], block, execution)
    }

    /// Returns a certificate signed by `nodes`, which need not form a quorum.
    pub fn certify_by(&self, nodes: &[u8], block: &Block, execution: &Execution) -> Certificate {
        let vote = |n: &u8| {
            Vote {
                phase: Phase::First,
                context: self.context,
                epoch: block.header.epoch,
                round: block.header.round,
                height: block.header.height,
                block: block.id(),
                parent: block.header.parent,
                commitment: execution.commitment.hash(),
                lock: None,
                validator: NodeId(u64::from(*n)),
            }
            .sign(&key(n + 50))
        };
        let votes: Vec<SignedVote> = nodes.iter().map(vote).collect();
        Certificate::assemble(&votes).unwrap()
    }

    /// Returns a finality proof signed by three of the four validators, with no validator-set
    /// changes.
    pub fn finality(&self, block: &Block, execution: &Execution) -> FinalityProof {
        let certificate = self.certify(block, execution);
        let header = block.header;
        let commitment = execution.commitment;
        FinalityProof {
            header,
            commitment,
            certificate,
            validator_set_changes: Vec::new(),
        }
    }
}

/// Returns an unsigned vote for epoch 0. The block id is the hash of `block`.
pub fn vote(context: ChainContext, validator: u64, height: u64, block: &[u8]) -> Vote {
    Vote {
        phase: Phase::First,
        context,
        epoch: Epoch(0),
        round: Round(0),
        height: Height(height),
        block: Hash::of(block),
        parent: Hash::ZERO,
        commitment: Hash::ZERO,
        lock: None,
        validator: NodeId(validator),
    }
}

/// Returns an unsigned header for epoch 0 and Raft term 3. Different values of `block` give
/// different headers.
pub fn header(context: ChainContext, proposer: u64, height: u64, block: &[u8]) -> Header {
    Header {
        chain: context.chain,
        epoch: Epoch(0),
        round: Round(0),
        height: Height(height),
        parent: Hash::of(block),
        tx_root: Hash::ZERO,
        parent_state_root: Hash::ZERO,
        next_validators_hash: Hash::ZERO,
        time: START,
        term: 3,
        proposer: NodeId(proposer),
        reset: None,
    }
}

pub fn signed_header(header: Header, context: &ChainContext, key: &SecretKey) -> SignedHeader {
    SignedHeader {
        header,
        signature: key.sign(header.signing_hash(context).as_bytes()),
    }
}

pub fn prove(shown: Equivocation) -> Operation {
    Operation::ProveEquivocation(ProveEquivocation(Box::new(shown)))
}

/// Returns evidence of two conflicting votes by one validator at the same height.
pub fn two_votes(context: ChainContext, validator: u8, height: u64) -> Equivocation {
    let signed = |block: &[u8]| {
        vote(context, u64::from(validator), height, block).sign(&key(validator + 50))
    };
    Equivocation::Votes {
        first: signed(b"one"),
        second: signed(b"other"),
    }
}

/// Returns evidence of two conflicting headers by one validator at the same height and term.
pub fn two_headers(context: ChainContext, validator: u8, height: u64) -> Equivocation {
    let signed = |block: &[u8]| {
        signed_header(
            header(context, u64::from(validator), height, block),
            &context,
            &key(validator + 50),
        )
    };
    Equivocation::Headers {
        first: signed(b"one"),
        second: signed(b"other"),
    }
}
