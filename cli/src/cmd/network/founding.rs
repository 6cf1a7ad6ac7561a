//! The genesis of a public network: its defaults, and what each introduction adds. Pure.

use anyhow::{Result, ensure};
use mesh30k_config::NetworkDescription;
use mesh30k_ledger::features::governance::Office;
use mesh30k_ledger::finality::{Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisOffice, GenesisPools};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::tables;
use mesh30k_ledger::types::{AccountId, ChainId, NodeId, TimeMs, Uftns};

use super::introduction::{Introduction, Role};

const DAY_MS: u64 = 86_400_000;
/// Where a public network differs from the ledger's defaults.
const PARAMETERS: [(Parameter, u64); 4] = [
    (Parameter::VotingMs, 3 * DAY_MS),
    (Parameter::TimelockMs, 2 * DAY_MS),
    // Three of seven founders: more than somebody holds who is operator and validator at once.
    (Parameter::QuorumPpm, 334_000),
    // The treasury is for newcomers; as dividends it would go to the founders.
    (Parameter::DividendTreasuryPpm, 0),
];
/// What each operator and validator owns, and votes with.
const FOUNDER_BALANCE: Uftns = Uftns::ftns(100_000);
const POOLS: GenesisPools = GenesisPools {
    treasury: Uftns::ftns(1_000_000),
    access_fund: Uftns::ftns(10_000),
    carbon_pool: Uftns::ftns(10_000),
};
const SUPPLY_CAP: Uftns = Uftns::ftns(1_000_000_000);

/// A network with nobody in it.
pub(super) fn begin(
    chain: ChainId,
    time: TimeMs,
    threshold: u8,
    set: &[(Parameter, u64)],
) -> Result<NetworkDescription> {
    let genesis = Genesis {
        chain,
        time,
        validators: ValidatorSet::default(),
        nodes: Vec::new(),
        accounts: Vec::new(),
        operators: Operators { threshold, keys: Vec::new() },
        parameters: Parameters(PARAMETERS.iter().chain(set).copied().collect()),
        regions: tables::regions()?,
        pools: POOLS,
        supply_cap: SUPPLY_CAP,
        offices: Vec::new(),
    };
    Ok(NetworkDescription::of(genesis, Vec::new()))
}

/// Gives somebody the role they introduced themselves for; every node is one to meet first.
pub(super) fn add(network: &mut NetworkDescription, introduction: &Introduction) -> Result<()> {
    ensure!(!has(network, introduction)?, "it is in the network file already");
    match &introduction.role {
        Role::Operator { key } => {
            add_founder(network, &introduction.name, *key)?;
            network.genesis.operators.keys.push(*key);
        }
        Role::Validator { account_key, validator_key, node } => {
            ensure!(validator_key.is_valid(), "{validator_key} is no Ed25519 key");
            let account = add_founder(network, &introduction.name, *account_key)?;
            let genesis = &mut network.genesis;
            genesis.nodes.push(GenesisNode { account, registration: node.clone(), renewable_ppm: 0 });
            let node = NodeId(genesis.nodes.len() as u64);
            genesis.validators.0.push(Validator { node, key: *validator_key, account });
            // For the first term, until votes have appointed others.
            let offices = [Office::Oracle, Office::Reviewer, Office::Guardian];
            genesis.offices.extend(offices.map(|office| GenesisOffice { office, account }));
        }
        Role::Bootstrap { .. } => {}
    }
    network.bootstrap.extend(introduction.bootstrap_node()?);
    Ok(())
}

fn add_founder(network: &mut NetworkDescription, name: &str, key: PublicKey) -> Result<AccountId> {
    ensure!(
        network.edition == 1,
        "the genesis is signed and stays as it is; bootstrap nodes can still be added, validators come by `mesh30k gov seat`"
    );
    ensure!(key.is_valid(), "{key} is no Ed25519 key");
    ensure!(!network.founders.contains_key(&key), "its key {key} was handed in before");
    network.founders.insert(key, name.to_owned());
    let policy = KeyPolicy::single(key);
    let account = policy.account();
    network.genesis.accounts.push(GenesisAccount { policy, balance: FOUNDER_BALANCE, region: None });
    Ok(account)
}

/// Whether the network has somebody under their name, with their own keys.
pub(super) fn has(network: &NetworkDescription, introduction: &Introduction) -> Result<bool> {
    let genesis = &network.genesis;
    let is_named = |key| network.founders.get(key) == Some(&introduction.name);
    Ok(match &introduction.role {
        Role::Operator { key } => is_named(key) && genesis.operators.keys.contains(key),
        Role::Validator { account_key, validator_key, node } => {
            let account = KeyPolicy::single(*account_key).account();
            let mut nodes = (1..).map(NodeId).zip(&genesis.nodes);
            let own = nodes.find(|(_, one)| one.account == account && one.registration == *node);
            let seat = own.map(|(node, _)| Validator { node, key: *validator_key, account });
            is_named(account_key) && seat.is_some_and(|seat| genesis.validators.0.contains(&seat))
        }
        Role::Bootstrap { .. } => introduction.bootstrap_node()?.is_some_and(|node| network.bootstrap.contains(&node)),
    })
}
