//! The genesis: a human-readable definition of the initial state, identified by the hash of its
//! canonical encoding.

mod private;

pub use private::Founder;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::codec::encode;
use crate::features::governance::{Constitution, ElectedRole, MAX_HOLDERS, Office, TermRecord};
use crate::features::members::MemberRecord;
use crate::features::topology::{NodeRecord, NodeRegistration, Service, index};
use crate::features::upgrades::ProtocolRecord;
use crate::features::validators::EpochRecord;
use crate::finality::ValidatorSet;
use crate::key_policy::KeyPolicy;
use crate::operators::Operators;
use crate::parameters::{Parameter, Parameters};
use crate::records::{Account, Counters, Due, Globals, Holding, Quarter, Regions, Tip, Totals};
use crate::rejection::Rejection;
use crate::signing::ChainContext;
use crate::smt;
use crate::state::{ChangeSet, MemoryState, StateError, keyspace};
use crate::types::{
    AccountId, AgentId, ChainId, Epoch, Hash, Height, MemberName, NodeId, ProposalId, Region,
    Round, SectorId, TimeMs, Uftns, period_of,
};

/// The initial state of a chain. It is complete: no release supplies a value that it omits.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Genesis {
    pub chain: ChainId,
    /// Block time at which the chain starts.
    pub time: TimeMs,
    /// The validators of epoch 0.
    pub validators: ValidatorSet,
    /// The initial nodes, with ids 1, 2, 3 and so on. Must include the validators.
    pub nodes: Vec<GenesisNode>,
    /// The initial accounts and their balances.
    pub accounts: Vec<GenesisAccount>,
    /// The initial operator keys, which authorise freezes and thaws.
    pub operators: Operators,
    /// The initial value of every parameter.
    pub parameters: Parameters,
    /// The limits that no vote can change.
    pub constitution: Constitution,
    /// Carbon intensities and the access list.
    pub regions: Regions,
    /// Initial balances of the pools.
    pub pools: GenesisPools,
    /// The initial role holders.
    pub roles: Vec<GenesisRole>,
    /// The name of node 1 in a private mesh, whose only member it is. `None` on a public network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founder: Option<MemberName>,
}

/// An initial role assignment. Its term starts at the genesis time.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct GenesisRole {
    pub role: ElectedRole,
    pub account: AccountId,
}

/// A node registered in the genesis.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct GenesisNode {
    pub account: AccountId,
    /// The node's registration data.
    #[serde(flatten)]
    pub registration: NodeRegistration,
    /// Attested share of energy from on-site or contracted renewables, in parts per million.
    pub renewable_ppm: u32,
}

/// An account created in the genesis.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct GenesisAccount {
    /// The key policy, from which the account id is derived.
    pub policy: KeyPolicy,
    /// The initial balance.
    pub balance: Uftns,
    /// The account's region. It counts as attested.
    pub region: Option<Region>,
}

/// Initial balances of the pools. They count as minted.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct GenesisPools {
    /// The pool that collects carbon charges and pays climate awards.
    pub carbon_pool: Uftns,
    /// The treasury, which also receives rounding remainders.
    pub treasury: Uftns,
}

/// The reason a genesis is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum GenesisError {
    #[error("the validator set must be non-empty, ordered by node id, and have distinct keys")]
    Validators,
    #[error("validator node {0} is not among the {1} nodes")]
    UnknownValidator(NodeId, usize),
    #[error(
        "the operator threshold must be between 1 and the number of distinct keys (at most 16)"
    )]
    Operators,
    #[error("the key policy of account {0} has an invalid threshold or unsorted keys")]
    Policy(AccountId),
    #[error("duplicate account {0}")]
    AccountTwice(AccountId),
    #[error("node {0} has the same account, store id or transport key as another node")]
    NodeTwice(NodeId),
    #[error("node {node}: {reason}")]
    Node { node: NodeId, reason: String },
    #[error(transparent)]
    Parameter(Rejection),
    #[error("the {0} role has more than {MAX_HOLDERS} holders")]
    RoleHolders(ElectedRole),
    #[error("balances and pools add up to more than {}", Uftns(u64::MAX))]
    Supply,
    #[error(
        "a private mesh must start with one node, which is its only validator and its only operator"
    )]
    Founder,
    #[error("cannot build the genesis state")]
    State(#[from] StateError),
}

impl Genesis {
    /// Returns the genesis hash, which is also the parent of block 1.
    pub fn hash(&self) -> Hash {
        Hash::derive("mesh30k genesis v1", &[&encode(self)])
    }

    /// Returns the context that binds signatures to this chain.
    pub fn context(&self) -> ChainContext {
        ChainContext {
            chain: self.chain,
            genesis: self.hash(),
        }
    }

    /// Returns all entries of the state before block 1.
    pub fn initial_changes(&self) -> Result<ChangeSet, GenesisError> {
        self.check()?;
        let mut changes = ChangeSet::new();
        let mut put = |key: Vec<u8>, value: Vec<u8>| drop(changes.insert(key, Some(value)));

        let GenesisPools {
            carbon_pool,
            treasury,
        } = self.pools;
        let mut totals = Totals {
            carbon_pool,
            treasury,
            ..Totals::default()
        };
        for entry in &self.accounts {
            totals.balances = totals
                .balances
                .checked_add(entry.balance)
                .ok_or(GenesisError::Supply)?;
            let account = Account {
                policy: Some(entry.policy.clone()),
                balance: entry.balance,
                region: entry.region,
                region_attested: entry.region.is_some(),
                holding: Holding {
                    low: entry.balance,
                    ..Holding::default()
                },
                ..Account::default()
            };
            put(
                keyspace::account(&entry.policy.account()).to_vec(),
                encode(&account),
            );
        }
        totals.minted = u64::try_from(totals.held())
            .map(Uftns)
            .map_err(|_| GenesisError::Supply)?;

        let next_node = self.put_nodes(&mut put);
        let counters = Counters {
            next_node,
            next_agent: AgentId(1),
            next_proposal: ProposalId(1),
            next_sector: SectorId(0),
        };
        let ends = self
            .time
            .plus_ms(self.parameters.get(Parameter::DividendQuarterMs));
        let quarter = Quarter {
            ends,
            low: totals.balances,
            ..Quarter::default()
        };
        let globals = Globals {
            totals,
            counters,
            snapshots: None,
            frozen_since: None,
            frozen_ms: 0,
            quarter,
        };

        put(keyspace::due(ends, &Due::QuarterEnds), encode(&()));
        put(keyspace::GLOBALS.to_vec(), encode(&globals));
        put(keyspace::CONTEXT.to_vec(), encode(&self.context()));
        put(keyspace::EPOCH.to_vec(), encode(&Epoch(0)));
        put(keyspace::VALIDATORS.to_vec(), encode(&self.validators));
        let first_epoch = EpochRecord {
            validators: self.validators.clone(),
            ended: None,
        };
        put(EpochRecord::key(Epoch(0)), encode(&first_epoch));
        put(keyspace::OPERATORS.to_vec(), encode(&self.operators));
        put(keyspace::PARAMETERS.to_vec(), encode(&self.parameters));
        put(keyspace::REGIONS.to_vec(), encode(&self.regions));
        let version = self.parameters.get(Parameter::ProtocolVersion);
        put(
            ProtocolRecord::KEY.to_vec(),
            encode(&ProtocolRecord::initial(version)),
        );
        put(Constitution::KEY.to_vec(), encode(&self.constitution));

        for (office, term) in self.first_terms() {
            put(TermRecord::key(office), encode(&term));
            if let Some(at) = term.election_at {
                put(keyspace::due(at, &Due::Election(office)), encode(&()));
            }
        }

        if let Some(founder) = self.founding_member()? {
            put(keyspace::KIND.to_vec(), encode(&self.kind()));
            put(MemberRecord::key(founder.node), encode(&founder));
        }

        // The tip holds the state root, so it is written after the root is computed.
        let state_root = smt::update(&MemoryState::new(), &mut changes)?;
        let tip = Tip {
            height: Height(0),
            block: self.hash(),
            time: self.time,
            state_root,
            round: Round(0),
        };
        changes.insert(keyspace::TIP.to_vec(), Some(encode(&tip)));
        Ok(changes)
    }

    /// Writes the records and indexes of the initial nodes. Returns the first unused node id.
    fn put_nodes(&self, put: &mut impl FnMut(Vec<u8>, Vec<u8>)) -> NodeId {
        let attested = self.attested_accounts();
        let mut next_node = NodeId(1);
        for node in &self.nodes {
            let record = node.record(next_node, self.time);
            put(index::node_of_account(&node.account), encode(&record.id));
            put(
                index::node_of_transport(&record.transport_key),
                encode(&record.id),
            );
            put(NodeRecord::key(record.id), encode(&record));
            let volunteer = record.volunteer_key(attested.contains(&node.account), false);
            if !self.kind().is_membership_closed()
                && let Some(key) = volunteer
            {
                put(key, encode(&record.id));
            }
            next_node = next_node.next();
        }
        next_node
    }

    fn attested_accounts(&self) -> BTreeSet<AccountId> {
        self.accounts
            .iter()
            .filter(|entry| entry.region.is_some())
            .map(|entry| entry.policy.account())
            .collect()
    }

    /// Returns the staggered first terms of the role holders and the validators.
    fn first_terms(&self) -> Vec<(Office, TermRecord)> {
        let roles = ElectedRole::ALL.iter().map(|role| self.offices_of(*role));
        if self.kind().is_membership_closed() {
            return roles
                .flatten()
                .map(|office| (office, TermRecord::unlimited(self.time)))
                .collect();
        }

        let validators: Vec<_> = self
            .validators
            .0
            .iter()
            .map(|seat| Office::Validator(seat.node))
            .collect();
        let mut terms = Vec::new();
        for offices in roles.chain([validators]) {
            let mut ends = Vec::new();
            for office in &offices {
                let term = TermRecord::staggered(self.time, offices.len(), &ends, &self.parameters);
                ends.extend(term.until);
                terms.push((*office, term));
            }
        }
        terms
    }

    /// Returns the office of each initial holder of `role`.
    fn offices_of(&self, role: ElectedRole) -> Vec<Office> {
        let entries = self.roles.iter().filter(|entry| entry.role == role);
        entries
            .map(|entry| Office::Role(role, entry.account))
            .collect()
    }

    fn check(&self) -> Result<(), GenesisError> {
        if self.validators.is_empty() || !self.validators.is_well_formed() {
            return Err(GenesisError::Validators);
        }
        let nodes = self.nodes.len();
        for validator in &self.validators.0 {
            if validator.node.0 == 0 || validator.node.0 > nodes as u64 {
                return Err(GenesisError::UnknownValidator(validator.node, nodes));
            }
        }
        if !self.operators.is_well_formed() {
            return Err(GenesisError::Operators);
        }

        let mut accounts = BTreeSet::new();
        for account in &self.accounts {
            let id = account.policy.account();
            if !account.policy.is_well_formed() {
                return Err(GenesisError::Policy(id));
            }
            if !accounts.insert(id) {
                return Err(GenesisError::AccountTwice(id));
            }
        }

        self.check_nodes()?;
        if let Some(role) = ElectedRole::ALL
            .iter()
            .find(|role| self.offices_of(**role).len() > MAX_HOLDERS)
        {
            return Err(GenesisError::RoleHolders(*role));
        }

        self.parameters
            .check(&self.constitution)
            .map_err(GenesisError::Parameter)
    }

    fn check_nodes(&self) -> Result<(), GenesisError> {
        let mut owners = BTreeSet::new();
        let mut stores = BTreeSet::new();
        let mut transports = BTreeSet::new();
        let mut id = NodeId(1);
        for node in &self.nodes {
            let registration = &node.registration;
            registration.check().map_err(|error| GenesisError::Node {
                node: id,
                reason: error.to_string(),
            })?;
            let fresh = owners.insert(node.account)
                && stores.insert(registration.store_id)
                && transports.insert(&registration.transport_key);
            if !fresh {
                return Err(GenesisError::NodeTwice(id));
            }
            id = id.next();
        }
        Ok(())
    }
}

impl GenesisNode {
    fn record(&self, id: NodeId, time: TimeMs) -> NodeRecord {
        let registration = self.registration.clone();
        NodeRecord {
            id,
            transport_key: registration.transport_key,
            account: self.account,
            host_key: registration.host_key,
            store_id: registration.store_id,
            addresses: registration.addresses,
            region: registration.region,
            renewable_ppm: self.renewable_ppm,
            sector: None,
            voter_seats: 0,
            agents: Vec::new(),
            service: Service::vouched(period_of(time), registration.is_volunteer),
        }
    }
}
