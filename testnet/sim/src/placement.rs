//! Placement of the simulated nodes by the production ledger.
//!
//! The hosts register their agents in real transactions, in the order of their ids. The simulator
//! then reads the sectors, their voters and the clusters from the ledger's state, so it follows any
//! change of the ledger's rules. Signatures and Merkle roots do not affect placement, and are
//! skipped.

use mesh30k_ledger::block::{Block, MAX_BLOCK_WEIGHT, MAX_TRANSACTIONS};
use mesh30k_ledger::execute::{SignatureOracle, apply};
use mesh30k_ledger::features::topology::{
    AgentRegistration, ClusterRecord, NodeRegistration, SectorRecord,
};
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::finality::{Header, Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey, Signature};
use mesh30k_ledger::operation::{Operation, RegisterHost};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::signing::{ChainContext, KeyedSignature};
use mesh30k_ledger::state::MemoryState;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{
    AccountId, AgentClass, Capabilities, ChainId, Hash, NodeId, Region, TimeMs, Uftns,
};

use crate::config::SimError;

/// Enough for the fees of one registration.
const BALANCE: Uftns = Uftns::ftns(10);
const START: TimeMs = TimeMs(1_780_000_000_000);

/// A node of the simulated network. Ids follow the order of the nodes, and start at 1.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) region: Region,
    pub(crate) role: Role,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Hosts agents of these classes.
    Host(Vec<AgentClass>),
    /// Volunteers as a hub.
    Volunteer,
    Validator,
}

/// Registers the agents of `nodes`, and returns the resulting sectors with their clusters.
pub(crate) fn place(
    nodes: &[Node],
    sector_capacity: u32,
) -> Result<Vec<(SectorRecord, Vec<ClusterRecord>)>, SimError> {
    let genesis = genesis(nodes, sector_capacity)?;
    let context = genesis.context();
    let mut state = MemoryState::new();
    state.apply(genesis.initial_changes()?);

    // `apply` does not move the tip, so one header serves every block.
    let header = first_header(&genesis, &state)?;
    let mut block = Vec::new();
    let mut weight = 0;
    for (id, node) in (1..).map(NodeId).zip(nodes) {
        let Role::Host(classes) = &node.role else {
            continue;
        };
        let signed = registration(&context, id, classes);
        if block.len() == MAX_TRANSACTIONS || weight + signed.tx.weight() > MAX_BLOCK_WEIGHT {
            execute(&mut state, &context, header, std::mem::take(&mut block))?;
            weight = 0;
        }
        weight += signed.tx.weight();
        block.push(signed);
    }
    execute(&mut state, &context, header, block)?;

    let mut sectors = Vec::new();
    for sector in query::sectors(&state)? {
        let clusters = query::clusters(&state, sector.id)?;
        sectors.push((sector, clusters));
    }
    Ok(sectors)
}

fn genesis(nodes: &[Node], sector_capacity: u32) -> Result<Genesis, SimError> {
    let mut parameters = Parameters::default();
    parameters.set(Parameter::ProtocolVersion, NEWEST_VERSION);
    parameters.set(Parameter::SectorCapacity, sector_capacity.into());
    parameters.set(Parameter::NewHostAgents, 0);

    let mut genesis = Genesis {
        chain: ChainId::new("sim")?,
        time: START,
        validators: ValidatorSet(Vec::new()),
        nodes: Vec::new(),
        accounts: Vec::new(),
        operators: Operators {
            threshold: 1,
            keys: vec![key_of(NodeId(0))],
        },
        parameters,
        constitution: Default::default(),
        regions: Regions::default(),
        pools: GenesisPools::default(),
        roles: Vec::new(),
        founder: None,
    };

    for (id, node) in (1..).map(NodeId).zip(nodes) {
        let key = key_of(id);
        let account = account_of(id);
        genesis.accounts.push(GenesisAccount {
            policy: KeyPolicy::single(key),
            balance: BALANCE,
            region: None,
        });
        genesis.nodes.push(GenesisNode {
            account,
            registration: NodeRegistration {
                transport_key: key.0.to_vec(),
                host_key: key,
                store_id: Hash(key.0),
                addresses: Vec::new(),
                region: node.region,
                is_volunteer: node.role == Role::Volunteer,
            },
            renewable_ppm: 0,
        });
        if node.role == Role::Validator {
            genesis.validators.0.push(Validator {
                node: id,
                key,
                account,
            });
        }
    }
    Ok(genesis)
}

fn first_header(genesis: &Genesis, state: &MemoryState) -> Result<Header, SimError> {
    let tip = query::tip(state)?;
    let proposer = genesis.validators.0.first();
    Ok(Header {
        chain: genesis.chain,
        epoch: query::epoch(state)?,
        round: tip.round,
        height: tip.height.next(),
        parent: tip.block,
        tx_root: Hash::ZERO,
        parent_state_root: tip.state_root,
        next_validators_hash: genesis.validators.hash(),
        time: tip.time.plus_ms(1),
        term: 1,
        proposer: proposer.map_or(NodeId(0), |validator| validator.node),
        reset: None,
    })
}

fn registration(context: &ChainContext, host: NodeId, classes: &[AgentClass]) -> SignedTransaction {
    let key = key_of(host);
    let agents = classes.iter().map(|class| AgentRegistration {
        key,
        class: *class,
        capabilities: Capabilities::COMPUTE,
    });
    let op = Operation::RegisterHost(RegisterHost {
        node: None,
        agents: agents.collect(),
    });

    SignedTransaction {
        tx: Transaction::new(context, account_of(host), 0, TimeMs(u64::MAX), BALANCE, op),
        signatures: vec![KeyedSignature {
            key,
            signature: Signature([0; 64]),
        }],
        sponsor_signatures: Vec::new(),
        policy: None,
    }
}

/// Executes one block, and fails if the ledger rejects any of its transactions.
fn execute(
    state: &mut MemoryState,
    context: &ChainContext,
    header: Header,
    transactions: Vec<SignedTransaction>,
) -> Result<(), SimError> {
    let block = Block::sign(
        header,
        transactions,
        context,
        &SecretKey::from_seed([0; 32]),
    );
    let applied = apply(state, &block, &AcceptAll).map_err(Box::new)?;
    if let Some(rejection) = applied.outcomes.iter().find_map(|it| it.rejection()) {
        return Err(SimError::Registration(Box::new(*rejection)));
    }
    state.apply(applied.changes);
    Ok(())
}

/// Returns distinct bytes for each node. No secret key belongs to them.
fn key_of(node: NodeId) -> PublicKey {
    PublicKey(Hash::of(&node.0.to_le_bytes()).0)
}

fn account_of(node: NodeId) -> AccountId {
    KeyPolicy::single(key_of(node)).account()
}

struct AcceptAll;

impl SignatureOracle for AcceptAll {
    fn verify(&self, _: &PublicKey, _: &Hash, _: &Signature) -> bool {
        true
    }
}
