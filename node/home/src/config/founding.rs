//! The genesis of a public network: its default values, and the roles of its founders.
//!
//! These functions do not validate the founders or the parameters. The commands that call them do.

use mesh30k_ledger::features::faucet;
use mesh30k_ledger::features::governance::{Constitution, ElectedRole, ParameterChange};
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::finality::{Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisRole};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::tables::{self, TableError};
use mesh30k_ledger::types::{AccountId, ChainId, NodeId, PERIOD_MS, TimeMs, Uftns};

use super::{INITIAL_POOLS, NetworkDescription};

/// The name of a test network's founder in the network file.
pub const SOLE_FOUNDER_NAME: &str = "founder";
const MINUTE_MS: u64 = 60_000;

/// Ledger parameter overrides for a public network.
const PARAMETERS: [(Parameter, u64); 9] = [
    (Parameter::ProtocolVersion, NEWEST_VERSION),
    (Parameter::VotingMs, 3 * PERIOD_MS),
    (Parameter::TimelockMs, 2 * PERIOD_MS),
    // With seven equal founder accounts, the quorum is three accounts. One person has at most two
    // (operator and validator), and so cannot reach it alone.
    (Parameter::QuorumPpm, 334_000),
    // Disable treasury dividends. They would pay the founders money that is meant for new nodes'
    // starter grants.
    (Parameter::DividendTreasuryPpm, 0),
    (Parameter::FaucetAmount, faucet::USUAL_AMOUNT.0),
    (Parameter::FaucetPerPeriod, faucet::USUAL_DAILY_CAP.0),
    (Parameter::MinBlockIntervalMs, 500),
    // With the faucet's daily cap, this keeps a year's growth of the state under 10 GiB.
    (Parameter::StateGrowthPerDay, 10 << 20),
];
/// Initial balance of each operator and validator. The balance is also their voting power.
const FOUNDER_BALANCE: Uftns = Uftns::ftns(100_000);
/// The default constitution. The treasury limit is 5 % of the treasury.
const CONSTITUTION: Constitution = Constitution {
    treasury_limit: Uftns(INITIAL_POOLS.treasury.0 / 20),
    min_quorum_ppm: 200_000,
    min_voting_ms: PERIOD_MS,
    min_timelock_ms: PERIOD_MS,
};

/// The parameters in which a test network differs from another public network.
const TEST_PARAMETERS: [ParameterChange; 6] = [
    // Leave the sole founder a whole period to vote. A vote still ends as soon as its result is
    // certain.
    ParameterChange {
        parameter: Parameter::VotingMs,
        value: PERIOD_MS,
    },
    // Keep the timelock short, because each new validator must wait for it.
    ParameterChange {
        parameter: Parameter::TimelockMs,
        value: MINUTE_MS,
    },
    // Tasks stop while their sector has no quorum, and a small network has only one sector.
    ParameterChange {
        parameter: Parameter::SectorLostAfterMs,
        value: 20_000,
    },
    // Test money has no value, so a bond would deter nobody.
    ParameterChange {
        parameter: Parameter::ValidatorBond,
        value: 0,
    },
    // Small claims let the daily cap serve 250 nodes.
    ParameterChange {
        parameter: Parameter::FaucetAmount,
        value: Uftns::ftns(10).0,
    },
    ParameterChange {
        parameter: Parameter::TermMs,
        value: 365 * PERIOD_MS,
    },
];
/// The balance of a test network's founder, which is also its voting power. The pools that anyone
/// can draw from hold about 0.5 % of this, and no quorum is below 1 %. So Sybil nodes cannot pass a
/// vote even with all that the faucet can ever pay.
const SOLE_FOUNDER_BALANCE: Uftns = Uftns::ftns(200_000_000);

/// The keys and the node of a founding validator.
#[derive(Clone, Debug)]
pub struct FoundingValidator {
    pub account_key: PublicKey,
    pub validator_key: PublicKey,
    pub node: NodeRegistration,
}

/// Creates a network without founders. `set` overrides the default parameters. Each minimum in the
/// constitution is lowered to its parameter's initial value if that is smaller.
pub fn begin(
    chain: ChainId,
    time: TimeMs,
    threshold: u8,
    set: &[ParameterChange],
) -> Result<NetworkDescription, TableError> {
    let set = set.iter().map(|change| (change.parameter, change.value));
    let parameters = Parameters::defaults_with(PARAMETERS.into_iter().chain(set));

    let constitution = Constitution {
        min_quorum_ppm: CONSTITUTION
            .min_quorum_ppm
            .min(parameters.get(Parameter::QuorumPpm)),
        min_voting_ms: CONSTITUTION
            .min_voting_ms
            .min(parameters.get(Parameter::VotingMs)),
        min_timelock_ms: CONSTITUTION
            .min_timelock_ms
            .min(parameters.get(Parameter::TimelockMs)),
        ..CONSTITUTION
    };

    let genesis = Genesis {
        chain,
        time,
        validators: ValidatorSet::default(),
        nodes: Vec::new(),
        accounts: Vec::new(),
        operators: Operators {
            threshold,
            keys: Vec::new(),
        },
        parameters,
        regions: tables::regions()?,
        pools: INITIAL_POOLS,
        roles: Vec::new(),
        founder: None,
        constitution,
    };
    Ok(NetworkDescription::of(genesis, Vec::new()))
}

/// Returns the parameters of a test network whose founder overrides none.
pub fn test_parameters() -> Parameters {
    let changes = TEST_PARAMETERS.map(|change| (change.parameter, change.value));
    Parameters::defaults_with(PARAMETERS.into_iter().chain(changes))
}

/// Creates a test network. Its founder is the only validator, operator, oracle and reviewer.
pub fn test_network(
    chain: ChainId,
    time: TimeMs,
    set: &[ParameterChange],
    founder: FoundingValidator,
) -> Result<NetworkDescription, TableError> {
    let mut network = begin(chain, time, 1, &[TEST_PARAMETERS.as_slice(), set].concat())?;
    network.genesis.operators.keys.push(founder.account_key);
    add_validator(&mut network, SOLE_FOUNDER_NAME, founder);
    // A sole guardian could still cancel proposals and freeze the network after the handover.
    network
        .genesis
        .roles
        .retain(|held| held.role != ElectedRole::Guardian);
    for account in &mut network.genesis.accounts {
        account.balance = SOLE_FOUNDER_BALANCE;
    }
    Ok(network)
}

/// Adds the person `name` as an operator.
pub fn add_operator(network: &mut NetworkDescription, name: &str, key: PublicKey) {
    add_founder(network, name, key);
    network.genesis.operators.keys.push(key);
}

/// Adds the person `name` as a validator.
pub fn add_validator(network: &mut NetworkDescription, name: &str, validator: FoundingValidator) {
    let account = add_founder(network, name, validator.account_key);
    let genesis = &mut network.genesis;
    genesis.nodes.push(GenesisNode {
        account,
        registration: validator.node,
        renewable_ppm: 0,
    });

    let node = NodeId(genesis.nodes.len() as u64);
    genesis.validators.0.push(Validator {
        node,
        key: validator.validator_key,
        account,
    });

    // Validators hold these roles for the first term, until governance appoints others.
    let roles = [ElectedRole::Oracle, ElectedRole::Reviewer];
    genesis
        .roles
        .extend(roles.map(|role| GenesisRole { role, account }));
}

fn add_founder(network: &mut NetworkDescription, name: &str, key: PublicKey) -> AccountId {
    let policy = KeyPolicy::single(key);
    let account = policy.account();
    // Each person is a guardian once, even if they are both an operator and a validator.
    if !network.founders.values().any(|founder| founder == name) {
        network.genesis.roles.push(GenesisRole {
            role: ElectedRole::Guardian,
            account,
        });
    }
    network.founders.insert(key, name.to_owned());
    network.genesis.accounts.push(GenesisAccount {
        policy,
        balance: FOUNDER_BALANCE,
        region: None,
    });
    account
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::state_fee::yearly_growth_bytes_max;

    use super::*;

    /// `docs/concepts/abuse-protection.md` and `docs/guides/founding.md` state this bound.
    #[test]
    fn year_of_faucet_money_adds_at_most_9_1_gib_of_state() {
        for set in [TEST_PARAMETERS.as_slice(), &[]] {
            let network = begin(ChainId::new("harbour").unwrap(), TimeMs(0), 1, set).unwrap();
            let bytes = yearly_growth_bytes_max(&network.genesis.parameters).unwrap();
            assert!((89..91).contains(&((10 * bytes) >> 30)), "{bytes} bytes");
        }
    }
}
