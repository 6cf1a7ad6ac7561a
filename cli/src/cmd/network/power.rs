//! Checks that no single founder controls the network.
//!
//! The checks inspect the genesis rather than the introduction files, because the genesis may have
//! been edited by hand. They perform no I/O.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_home::config::NetworkDescription;
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::AccountId;

use crate::output::percent;

/// The smallest validator set that tolerates one faulty or Byzantine member.
const VALIDATORS_MIN: usize = 4;
const OPERATORS_MIN: usize = 3;
/// Placeholder name for keys that belong to no named founder. All such keys count as one person.
const UNNAMED: &str = "an unnamed founder";

/// One founder's operator keys, validator seats, guardian roles and voting power.
#[derive(Debug, Default)]
pub(super) struct Power {
    pub(super) operator_keys: usize,
    pub(super) seats: usize,
    pub(super) guardians: usize,
    pub(super) votes_ppm: u64,
}

/// A reason why a network is too centralised to publish.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PowerError {
    #[error(
        "a public network needs {min} {what}, but this one has {found}; add more with \
         `mesh30k network add`"
    )]
    TooFew {
        what: &'static str,
        found: usize,
        min: usize,
    },
    #[error("{0} alone could freeze the network; create it again with a higher --threshold")]
    Freezes(String),
    #[error("without {0} the other operators could not thaw the network; add an operator")]
    Blocks(String),
    #[error(
        "{0} alone holds two thirds of the guardian roles, and could cancel proposals; appoint \
         other guardians"
    )]
    Cancels(String),
    #[error("{0} alone could stop the chain; add validators run by other people")]
    Stops(String),
    #[error(
        "{name} alone could pass a vote, with {} of the voting power and a quorum of {}; add \
         founders, or create the network again with a higher quorum_ppm",
        percent(*votes_ppm), percent(*quorum_ppm)
    )]
    Passes {
        name: String,
        votes_ppm: u64,
        quorum_ppm: u64,
    },
}

/// Returns each founder's power by name. Introduction files with the same name count as one person.
pub(super) fn by_founder(network: &NetworkDescription) -> BTreeMap<&str, Power> {
    let genesis = &network.genesis;
    let owners: BTreeMap<AccountId, &str> = network
        .founders
        .iter()
        .map(|(key, name)| (KeyPolicy::single(*key).account(), name.as_str()))
        .collect();
    let owner = |account: AccountId| owners.get(&account).copied().unwrap_or(UNNAMED);

    let mut powers = BTreeMap::<&str, Power>::new();
    for key in &genesis.operators.keys {
        powers
            .entry(owner(KeyPolicy::single(*key).account()))
            .or_default()
            .operator_keys += 1;
    }
    for seat in &genesis.validators.0 {
        powers.entry(owner(seat.account)).or_default().seats += 1;
    }
    for guardian in genesis
        .roles
        .iter()
        .filter(|held| held.role == ElectedRole::Guardian)
    {
        powers.entry(owner(guardian.account)).or_default().guardians += 1;
    }

    let total: u128 = genesis
        .accounts
        .iter()
        .map(|account| u128::from(account.balance.0))
        .sum();
    for account in &genesis.accounts {
        let share_ppm = (u128::from(account.balance.0) * 1_000_000).div_ceil(total.max(1));
        powers
            .entry(owner(account.policy.account()))
            .or_default()
            .votes_ppm += share_ppm as u64;
    }
    powers
}

/// Returns whether the genesis is that of a test network with a sole operator, which is labelled as
/// run by one party.
pub(super) fn is_exempt(network: &NetworkDescription) -> bool {
    network.genesis.chain.is_test_network() && network.genesis.operators.threshold == 1
}

/// Checks that no single person can control or block the network, unless it [`is_exempt`].
pub(super) fn check(network: &NetworkDescription) -> Result<(), PowerError> {
    if is_exempt(network) {
        return Ok(());
    }

    let genesis = &network.genesis;
    let operators = genesis.operators.keys.len();
    let validators = genesis.validators.len();
    let threshold = usize::from(genesis.operators.threshold);
    let quorum_ppm = genesis.parameters.get(Parameter::QuorumPpm);
    let hosts: BTreeSet<_> = network.bootstrap.iter().map(|node| &node.name).collect();

    at_least("operators", operators, OPERATORS_MIN.max(threshold + 1))?;
    at_least("validators", validators, VALIDATORS_MIN)?;
    at_least("people with bootstrap nodes", hosts.len(), 2)?;

    let all_guardians = genesis
        .roles
        .iter()
        .filter(|held| held.role == ElectedRole::Guardian)
        .count();
    for (
        name,
        Power {
            operator_keys,
            seats,
            guardians,
            votes_ppm,
        },
    ) in by_founder(network)
    {
        let name = name.to_owned();
        if operator_keys >= threshold {
            return Err(PowerError::Freezes(name));
        }
        if operators - operator_keys < threshold {
            return Err(PowerError::Blocks(name));
        }
        if validators - seats < genesis.validators.quorum() {
            return Err(PowerError::Stops(name));
        }
        if votes_ppm >= quorum_ppm.min(500_000) {
            // A founder who reaches the quorum alone can pass a proposal if no one else votes. A
            // founder with half of the voting power can always pass one.
            return Err(PowerError::Passes {
                name,
                votes_ppm,
                quorum_ppm,
            });
        }
        if guardians > 0 && guardians * 3 >= all_guardians * 2 {
            return Err(PowerError::Cancels(name));
        }
    }

    Ok(())
}

const fn at_least(what: &'static str, found: usize, min: usize) -> Result<(), PowerError> {
    if found < min {
        Err(PowerError::TooFew { what, found, min })
    } else {
        Ok(())
    }
}
