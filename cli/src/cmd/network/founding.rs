//! Builds the genesis of a public network from default values and the founders' introduction files. Performs no I/O.

use anyhow::{Result, ensure};
use mesh30k_config::NetworkDescription;
use mesh30k_ledger::features::faucet;
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::finality::{Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools, GenesisRole};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::tables;
use mesh30k_ledger::types::{AccountId, ChainId, NodeId, TimeMs, Uftns};
use mesh30k_runtime::roster::peer_of;

use super::introduction::{Introduction, Role};

const DAY_MS: u64 = 86_400_000;
/// Ledger parameter overrides for a public network.
const PARAMETERS: [(Parameter, u64); 6] = [
    (Parameter::VotingMs, 3 * DAY_MS),
    (Parameter::TimelockMs, 2 * DAY_MS),
    // With seven equal founder accounts, the quorum is three accounts. One person has at most two (operator and
    // validator), and so cannot reach it alone.
    (Parameter::QuorumPpm, 334_000),
    // Disable treasury dividends. They would pay the founders money that is meant for new nodes' starter grants.
    (Parameter::DividendTreasuryPpm, 0),
    (Parameter::FaucetAmount, faucet::USUAL_AMOUNT.0),
    (Parameter::FaucetPerPeriod, faucet::USUAL_DAILY_CAP.0),
];
/// Initial balance of each operator and validator. The balance is also their voting power.
const FOUNDER_BALANCE: Uftns = Uftns::ftns(100_000);
const POOLS: GenesisPools = GenesisPools {
    treasury: Uftns::ftns(1_000_000),
    access_fund: Uftns::ftns(10_000),
    carbon_pool: Uftns::ftns(10_000),
};
const SUPPLY_CAP: Uftns = Uftns::ftns(1_000_000_000);

/// Creates a network without founders.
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
        roles: Vec::new(),
        founder: None,
    };
    Ok(NetworkDescription::of(genesis, Vec::new()))
}

/// Adds a person to the network in the role given by their introduction file. Any node in that file becomes a bootstrap
/// node.
pub(super) fn add(network: &mut NetworkDescription, introduction: &Introduction) -> Result<()> {
    ensure!(!has(network, introduction)?, "it is already in the network file");
    match &introduction.role {
        Role::Operator { key } => {
            add_founder(network, &introduction.name, *key)?;
            network.genesis.operators.keys.push(*key);
        }
        Role::Validator { account_key, validator_key, node } => {
            ensure!(validator_key.is_valid(), "{validator_key} is not a valid Ed25519 key");
            let account = add_founder(network, &introduction.name, *account_key)?;
            let genesis = &mut network.genesis;
            genesis.nodes.push(GenesisNode { account, registration: node.clone(), renewable_ppm: 0 });
            let node = NodeId(genesis.nodes.len() as u64);
            genesis.validators.0.push(Validator { node, key: *validator_key, account });
            // Validators hold these roles for the first term, until governance appoints others.
            let roles = [ElectedRole::Oracle, ElectedRole::Reviewer, ElectedRole::Guardian];
            genesis.roles.extend(roles.map(|role| GenesisRole { role, account }));
        }
        Role::Bootstrap { .. } => {}
    }
    network.bootstrap.extend(introduction.bootstrap_node()?);
    Ok(())
}

fn add_founder(network: &mut NetworkDescription, name: &str, key: PublicKey) -> Result<AccountId> {
    ensure!(
        network.edition == 1,
        "the genesis is signed and cannot change; you can still add bootstrap nodes, or propose validators \
         with `mesh30k gov seat`"
    );
    ensure!(key.is_valid(), "{key} is not a valid Ed25519 key");
    ensure!(!network.founders.contains_key(&key), "key {key} belongs to an existing founder");
    network.founders.insert(key, name.to_owned());
    let policy = KeyPolicy::single(key);
    let account = policy.account();
    network.genesis.accounts.push(GenesisAccount { policy, balance: FOUNDER_BALANCE, region: None });
    Ok(account)
}

/// Returns whether the network has a bootstrap node that is not a validator. Only those nodes relay by default.
pub(super) fn has_relay(network: &NetworkDescription) -> bool {
    let peers = network.genesis.nodes.iter().filter_map(|node| peer_of(&node.registration.transport_key));
    let validators: Vec<String> = peers.map(|peer| format!("/p2p/{peer}")).collect();
    let mut addresses = network.bootstrap.iter().flat_map(|node| &node.addresses);
    addresses.any(|address| !validators.iter().any(|suffix| address.ends_with(suffix)))
}

/// Returns whether the network includes this introduction, with the same name and keys.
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
