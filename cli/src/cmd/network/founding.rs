//! Builds the genesis of a public network from default values and the founders' introduction files. Performs no I/O.

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_config::{INITIAL_POOLS, NetworkDescription};
use mesh30k_ledger::features::faucet;
use mesh30k_ledger::features::governance::{Constitution, ElectedRole, ParameterChange};
use mesh30k_ledger::finality::{Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisRole};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::tables;
use mesh30k_ledger::types::{AccountId, ChainId, NodeId, TimeMs, Uftns};

use super::introduction::{Introduction, Role};
use crate::exit::UsageError;
use crate::parameter_values::{duration, value};
use crate::when::{DAY_MS, Span};

/// Ledger parameter overrides for a public network.
const PARAMETERS: [(Parameter, u64); 7] = [
    (Parameter::VotingMs, 3 * DAY_MS),
    (Parameter::TimelockMs, 2 * DAY_MS),
    // With seven equal founder accounts, the quorum is three accounts. One person has at most two (operator and
    // validator), and so cannot reach it alone.
    (Parameter::QuorumPpm, 334_000),
    // Disable treasury dividends. They would pay the founders money that is meant for new nodes' starter grants.
    (Parameter::DividendTreasuryPpm, 0),
    (Parameter::FaucetAmount, faucet::USUAL_AMOUNT.0),
    (Parameter::FaucetPerPeriod, faucet::USUAL_DAILY_CAP.0),
    (Parameter::MinBlockIntervalMs, 500),
];
/// Initial balance of each operator and validator. The balance is also their voting power.
const FOUNDER_BALANCE: Uftns = Uftns::ftns(100_000);
/// The default constitution. The treasury limit is 5 % of the treasury.
const CONSTITUTION: Constitution = Constitution {
    treasury_limit: Uftns(INITIAL_POOLS.treasury.0 / 20),
    min_quorum_ppm: 200_000,
    min_voting_ms: DAY_MS,
    min_timelock_ms: DAY_MS,
};

/// The options of `network init` that set the constitution.
#[derive(Args, Default)]
#[command(next_help_heading = "Limits that no vote can change")]
pub(super) struct Limits {
    /// The most that a simple majority may pay from the treasury in 90 days, in FTNS; more needs two thirds [default:
    /// 5% of the treasury]
    #[arg(long, value_name = "FTNS")]
    pub(super) treasury_limit: Option<Uftns>,
    /// Lowest quorum that a vote may set [default: 20%, or the initial quorum if that is lower]
    #[arg(long, value_name = "PERCENT", value_parser = |text: &str| value(Parameter::QuorumPpm, text))]
    pub(super) min_quorum: Option<u64>,
    /// Shortest voting period that a vote may set [default: 1d, or the initial period if that is shorter]
    #[arg(long, value_name = "DURATION", value_parser = duration(Parameter::VotingMs))]
    pub(super) min_voting: Option<Span>,
    /// Shortest timelock that a vote may set [default: 1d, or the initial timelock if that is shorter]
    #[arg(long, value_name = "DURATION", value_parser = duration(Parameter::TimelockMs))]
    pub(super) min_timelock: Option<Span>,
}

impl Limits {
    /// Fills in the defaults. A default floor never exceeds the parameter's initial value.
    fn constitution(&self, parameters: &Parameters) -> Constitution {
        let floor =
            |given: Option<u64>, parameter, default: u64| given.unwrap_or(default.min(parameters.get(parameter)));
        let voting_ms = self.min_voting.map(|span| span.ms);
        let timelock_ms = self.min_timelock.map(|span| span.ms);
        Constitution {
            treasury_limit: self.treasury_limit.unwrap_or(CONSTITUTION.treasury_limit),
            min_quorum_ppm: floor(self.min_quorum, Parameter::QuorumPpm, CONSTITUTION.min_quorum_ppm),
            min_voting_ms: floor(voting_ms, Parameter::VotingMs, CONSTITUTION.min_voting_ms),
            min_timelock_ms: floor(timelock_ms, Parameter::TimelockMs, CONSTITUTION.min_timelock_ms),
        }
    }
}

/// Creates a network without founders. Fails if the parameters contradict each other or the limits.
pub(super) fn begin(
    chain: ChainId,
    time: TimeMs,
    threshold: u8,
    set: &[ParameterChange],
    limits: &Limits,
) -> Result<NetworkDescription> {
    let set = set.iter().map(|change| (change.parameter, change.value));
    let parameters = Parameters::defaults_with(PARAMETERS.into_iter().chain(set));
    let constitution = limits.constitution(&parameters);
    parameters.check(&constitution).map_err(|reason| UsageError(format!("{reason}; choose another value")))?;
    let genesis = Genesis {
        chain,
        time,
        validators: ValidatorSet::default(),
        nodes: Vec::new(),
        accounts: Vec::new(),
        operators: Operators { threshold, keys: Vec::new() },
        parameters,
        regions: tables::regions()?,
        pools: INITIAL_POOLS,
        roles: Vec::new(),
        founder: None,
        constitution,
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
            let roles = [ElectedRole::Oracle, ElectedRole::Reviewer];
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
         with `mesh30k gov propose validator`"
    );
    ensure!(key.is_valid(), "{key} is not a valid Ed25519 key");
    ensure!(!network.founders.contains_key(&key), "key {key} belongs to an existing founder");
    let policy = KeyPolicy::single(key);
    let account = policy.account();
    // Each person is a guardian once, even if they are both an operator and a validator.
    if !network.founders.values().any(|known| known == name) {
        network.genesis.roles.push(GenesisRole { role: ElectedRole::Guardian, account });
    }
    network.founders.insert(key, name.to_owned());
    network.genesis.accounts.push(GenesisAccount { policy, balance: FOUNDER_BALANCE, region: None });
    Ok(account)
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
