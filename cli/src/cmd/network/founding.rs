//! Validates the founders' introduction files and options, and adds them to a public network.
//! Performs no I/O.

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_home::config::NetworkDescription;
use mesh30k_home::config::founding::{self, FoundingValidator};
use mesh30k_ledger::features::governance::{Constitution, ParameterChange};
use mesh30k_ledger::finality::Validator;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{ChainId, NodeId, TimeMs, Uftns};

use super::introduction::{Introduction, Role};
use crate::exit::UsageError;
use crate::parameter_values::{duration, value};
use crate::when::Span;

/// The options of `network init` that set the constitution.
#[derive(Args, Default)]
#[command(next_help_heading = "Limits that no vote can change")]
pub(super) struct Limits {
    /// The most that a simple majority may pay from the treasury in 90 days, in FTNS; more needs
    /// two thirds [default: 5% of the treasury]
    #[arg(long, value_name = "FTNS")]
    pub(super) treasury_limit: Option<Uftns>,
    /// Lowest quorum that a vote may set [default: 20%, or the initial quorum if that is lower]
    #[arg(long, value_name = "PERCENT", value_parser = |text: &str| value(Parameter::QuorumPpm, text))]
    pub(super) min_quorum: Option<u64>,
    /// Shortest voting period that a vote may set
    /// [default: 1d, or the initial period if that is shorter]
    #[arg(long, value_name = "DURATION", value_parser = duration(Parameter::VotingMs))]
    pub(super) min_voting: Option<Span>,
    /// Shortest timelock that a vote may set
    /// [default: 1d, or the initial timelock if that is shorter]
    #[arg(long, value_name = "DURATION", value_parser = duration(Parameter::TimelockMs))]
    pub(super) min_timelock: Option<Span>,
}

impl Limits {
    fn over(&self, default: Constitution) -> Constitution {
        Constitution {
            treasury_limit: self.treasury_limit.unwrap_or(default.treasury_limit),
            min_quorum_ppm: self.min_quorum.unwrap_or(default.min_quorum_ppm),
            min_voting_ms: self
                .min_voting
                .map_or(default.min_voting_ms, |span| span.ms),
            min_timelock_ms: self
                .min_timelock
                .map_or(default.min_timelock_ms, |span| span.ms),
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
    let mut network = founding::begin(chain, time, threshold, set)?;
    network.genesis.constitution = limits.over(network.genesis.constitution);
    check_parameters(&network.genesis)?;
    Ok(network)
}

pub(super) fn check_parameters(genesis: &Genesis) -> Result<(), UsageError> {
    let checked = genesis.parameters.check(&genesis.constitution);
    checked.map_err(|reason| UsageError(format!("{reason}; choose another value")))
}

/// Adds a person to the network in the role given by their introduction file. Any node in that file
/// becomes a bootstrap node.
pub(super) fn add(network: &mut NetworkDescription, introduction: &Introduction) -> Result<()> {
    ensure!(
        !has(network, introduction)?,
        "it is already in the network file"
    );

    match introduction.role.clone() {
        Role::Operator { key } => {
            check_founder(network, key)?;
            founding::add_operator(network, &introduction.name, key);
        }
        Role::Validator {
            account_key,
            validator_key,
            node,
        } => {
            ensure!(
                validator_key.is_valid(),
                "{validator_key} is not a valid Ed25519 key"
            );
            check_founder(network, account_key)?;
            let validator = FoundingValidator {
                account_key,
                validator_key,
                node,
            };
            founding::add_validator(network, &introduction.name, validator);
        }
        Role::Bootstrap { .. } => {}
    }

    network.bootstrap.extend(introduction.bootstrap_node()?);
    Ok(())
}

fn check_founder(network: &NetworkDescription, key: PublicKey) -> Result<()> {
    ensure!(
        network.edition == 1,
        "the genesis is signed and cannot change; you can still add bootstrap nodes, or propose \
         validators with `mesh30k gov propose validator`"
    );
    ensure!(key.is_valid(), "{key} is not a valid Ed25519 key");
    ensure!(
        !network.founders.contains_key(&key),
        "key {key} belongs to an existing founder"
    );
    Ok(())
}

/// Returns whether the network includes this introduction, with the same name and keys.
pub(super) fn has(network: &NetworkDescription, introduction: &Introduction) -> Result<bool> {
    let genesis = &network.genesis;
    let is_named = |key| network.founders.get(key) == Some(&introduction.name);

    Ok(match &introduction.role {
        Role::Operator { key } => is_named(key) && genesis.operators.keys.contains(key),
        Role::Validator {
            account_key,
            validator_key,
            node,
        } => {
            let account = KeyPolicy::single(*account_key).account();
            let mut nodes = (1..).map(NodeId).zip(&genesis.nodes);
            let own = nodes.find(|(_, one)| one.account == account && one.registration == *node);
            let seat = own.map(|(node, _)| Validator {
                node,
                key: *validator_key,
                account,
            });
            is_named(account_key) && seat.is_some_and(|seat| genesis.validators.0.contains(&seat))
        }
        Role::Bootstrap { .. } => introduction
            .bootstrap_node()?
            .is_some_and(|node| network.bootstrap.contains(&node)),
    })
}
