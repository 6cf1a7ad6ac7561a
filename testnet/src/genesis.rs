//! Builds the genesis of a local testnet: validators, user accounts, parameters and region tables.

use anyhow::{Context as _, Result, anyhow};
use mesh30k_home::config::founding;
use mesh30k_ledger::features::faucet;
use mesh30k_ledger::features::governance::{Constitution, ElectedRole};
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::finality::{Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools, GenesisRole};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::{Parameter, Parameters};
use mesh30k_ledger::tables;
use mesh30k_ledger::types::{ChainId, NodeId, Region, TimeMs, Uftns};

use crate::size::Size;

/// Chain id of every local testnet. Networks are distinguished by their genesis hash.
pub const CHAIN: &str = "mesh30k-local";
/// Agents per sector. The default 600 agents on 8 nodes form two sectors of four nodes.
const SECTOR_CAPACITY: u64 = 300;
/// Initial voting period in milliseconds, short enough for the demo and for tests. The demo's vote
/// lengthens it.
const VOTING_MS: u64 = 5_000;
/// Initial delay before a passed proposal takes effect, in milliseconds.
const TIMELOCK_MS: u64 = 2_000;
/// The treasury limit: a tenth of the treasury, so that users can try payments on both tracks.
const TREASURY_LIMIT: Uftns = Uftns::ftns(1_000);
/// Maximum number of registrations that a validator sponsors per minute. It is high because all
/// local nodes start at once.
const SPONSORED_PER_MINUTE: u64 = 1_000;
/// Extra lead time for `hold` events in large testnets, in milliseconds. Preparing all agents
/// saturates a two-core machine for a second. The margin lets that finish before the target time.
const LARGE_HOLD_MARGIN_MS: u64 = 1_000;
/// Opening balance of each user. Users hold most of the voting power.
const USER_BALANCE: Uftns = Uftns::ftns(1_000_000);
/// Opening balance of the operator, for fees and a vote.
const OPERATOR_BALANCE: Uftns = Uftns::ftns(100_000);
/// Opening balance of each node, for its bond, tasks and fees. Validators also use it to sponsor
/// new nodes.
const NODE_BALANCE: Uftns = Uftns::ftns(1_000);
/// Opening balance of each pool. The carbon pool pays for climate awards, and the treasury for
/// other awards, starter grants and the faucet.
const POOL_BALANCE: Uftns = Uftns::ftns(10_000);

/// The only parameters in which the demo may differ from `network launch`, with the reasons.
pub const DIFFERENCES: [(&str, &[Parameter]); 4] = [
    (
        "Votes are short, and one user reaches the quorum",
        &[
            Parameter::VotingMs,
            Parameter::TimelockMs,
            Parameter::QuorumPpm,
        ],
    ),
    (
        "The Sybil defences are off, because all nodes join at once from one address",
        &[
            Parameter::SponsoredPerMinute,
            Parameter::RegistrationTries,
            Parameter::RegistrationsPerPrefix,
            Parameter::RegistrationPrice,
            Parameter::NewHostAgents,
        ],
    ),
    (
        "A sector fits all agents of a node",
        &[Parameter::SectorCapacity],
    ),
    (
        "Events start later, because many nodes share this machine",
        &[Parameter::HoldMarginMs],
    ),
];

/// A validator in the genesis.
#[derive(Clone, Debug)]
pub struct Founder {
    /// The account key, which also signs the node's heartbeats.
    pub account: PublicKey,
    /// The key that signs consensus votes.
    pub validator: PublicKey,
    /// The node's registration data.
    pub registration: NodeRegistration,
}

/// A user account in the genesis.
#[derive(Clone, Debug)]
pub struct Person {
    /// The account's public key.
    pub key: PublicKey,
    /// The user's attested region.
    pub region: Option<Region>,
}

/// Builds a genesis in which `operator` is the only operator, and the users are the guardians.
pub fn compose(
    time: TimeMs,
    founders: &[Founder],
    operator: PublicKey,
    users: &[Person],
    size: Size,
) -> Result<Genesis> {
    let account = |key, balance, region| GenesisAccount {
        policy: KeyPolicy::single(key),
        balance,
        region,
    };
    let mut accounts = vec![account(operator, OPERATOR_BALANCE, None)];
    accounts.extend(
        users
            .iter()
            .map(|user| account(user.key, USER_BALANCE, user.region)),
    );
    accounts.extend(founders.iter().map(|founder| node_account(founder.account)));

    let numbered = || (1_u64..).map(NodeId).zip(founders);
    let validators = numbered().map(|(node, founder)| Validator {
        node,
        key: founder.validator,
        account: KeyPolicy::single(founder.account).account(),
    });
    let nodes = founders.iter().map(|founder| GenesisNode {
        account: KeyPolicy::single(founder.account).account(),
        registration: founder.registration.clone(),
        renewable_ppm: 0,
    });

    // On a local testnet, every genesis validator is also an oracle and a reviewer.
    let roles = founders.iter().flat_map(|founder| {
        let account = KeyPolicy::single(founder.account).account();
        [ElectedRole::Oracle, ElectedRole::Reviewer].map(|role| GenesisRole { role, account })
    });

    // The users are the guardians. Their keys have names, so a person can type a guardian's command
    // before the timelock ends.
    let guardians = users
        .iter()
        .map(|user| KeyPolicy::single(user.key).account());
    let roles = roles.chain(guardians.map(|account| GenesisRole {
        role: ElectedRole::Guardian,
        account,
    }));

    let genesis = Genesis {
        chain: ChainId::new(CHAIN).map_err(|error| anyhow!("{error}"))?,
        time,
        validators: ValidatorSet(validators.collect()),
        nodes: nodes.collect(),
        accounts,
        operators: Operators {
            threshold: 1,
            keys: vec![operator],
        },
        parameters: parameters(size),
        regions: tables::regions()?,
        pools: GenesisPools {
            carbon_pool: POOL_BALANCE,
            treasury: POOL_BALANCE,
        },
        roles: roles.collect(),
        founder: None,
        // Keep the default minimums, which are the lowest, so that a vote can set any voting period
        // and timelock.
        constitution: Constitution {
            treasury_limit: TREASURY_LIMIT,
            ..Constitution::default()
        },
    };

    genesis
        .initial_changes()
        .context("the local testnet's genesis is invalid")?;
    Ok(genesis)
}

/// Returns the funded genesis account of a node whose account key is `key`.
pub fn node_account(key: PublicKey) -> GenesisAccount {
    GenesisAccount {
        policy: KeyPolicy::single(key),
        balance: NODE_BALANCE,
        region: None,
    }
}

/// Returns the testnet's parameters. A node's agents cannot be split across sectors, so the sector
/// capacity must fit the largest node (node 1).
fn parameters(size: Size) -> Parameters {
    Parameters::defaults_with([
        (
            Parameter::SectorCapacity,
            SECTOR_CAPACITY.max(u64::from(size.agents_of(1))),
        ),
        (
            Parameter::HoldMarginMs,
            if size.is_large() {
                LARGE_HOLD_MARGIN_MS
            } else {
                0
            },
        ),
        (Parameter::VotingMs, VOTING_MS),
        (Parameter::TimelockMs, TIMELOCK_MS),
        (Parameter::SponsoredPerMinute, SPONSORED_PER_MINUTE),
        (Parameter::FaucetAmount, faucet::USUAL_AMOUNT.0),
        (Parameter::FaucetPerPeriod, faucet::USUAL_DAILY_CAP.0),
        // Disable the Sybil defences, because all nodes share one address and owner. Registration
        // is free and new hosts have no probation.
        (Parameter::RegistrationTries, 0),
        (Parameter::RegistrationsPerPrefix, 0),
        (Parameter::RegistrationPrice, 0),
        (Parameter::NewHostAgents, 0),
    ])
}

/// Returns the parameters of `network launch`, with the values of `local` for the [`DIFFERENCES`].
pub(crate) fn launched_parameters(local: &Parameters) -> Parameters {
    let mut launched = founding::test_parameters();
    for parameter in DIFFERENCES.iter().flat_map(|(_, group)| *group) {
        launched.set(*parameter, local.get(*parameter));
    }
    launched
}

/// Returns a sentence for each of the [`DIFFERENCES`] that `parameters` has.
pub(crate) fn describe_differences(parameters: &Parameters) -> Vec<String> {
    let launched = founding::test_parameters();
    let mut sentences = Vec::new();
    for (reason, group) in DIFFERENCES {
        let names: Vec<&str> = group
            .iter()
            .filter(|parameter| parameters.get(**parameter) != launched.get(**parameter))
            .map(|parameter| parameter.name())
            .collect();
        if !names.is_empty() {
            sentences.push(format!("{reason} ({}).", names.join(", ")));
        }
    }
    sentences
}

/// Parses a two-letter region code.
///
/// # Errors
/// Fails unless the input is two upper-case letters.
pub fn region(letters: &str) -> Result<Region> {
    letters.parse().map_err(|error| anyhow!("{error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::types::Hash;

    fn key(seed: u8) -> PublicKey {
        SecretKey::from_seed([seed; 32]).public()
    }

    fn founder(seed: u8) -> Founder {
        let registration = NodeRegistration {
            transport_key: vec![seed; 32],
            host_key: key(seed),
            store_id: Hash([seed; 32]),
            addresses: vec!["/ip4/127.0.0.1/tcp/7430".to_owned()],
            region: region("KE").unwrap(),
            is_volunteer: true,
        };
        Founder {
            account: key(seed),
            validator: key(seed + 100),
            registration,
        }
    }

    fn example(agents: u32) -> Genesis {
        let person = |(seed, (_, place))| Person {
            key: key(seed),
            region: Some(region(place).unwrap()),
        };
        let users: Vec<Person> = (51..).zip(crate::layout::USERS).map(person).collect();
        compose(
            TimeMs(1),
            &[founder(1), founder(2)],
            key(50),
            &users,
            Size::new(1, 1, agents).unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn genesis_is_valid_and_survives_json_round_trip() {
        let genesis = example(75);
        assert!(!genesis.initial_changes().unwrap().is_empty());
        assert_eq!(genesis.validators.0.len(), 2);
        let read: Genesis =
            serde_json::from_str(&serde_json::to_string(&genesis).unwrap()).unwrap();
        assert_eq!(read.hash(), genesis.hash());
    }

    #[test]
    fn demo_names_exactly_the_parameters_that_differ_from_a_launched_network() {
        let demo = launched_parameters(&example(900).parameters);
        let description = describe_differences(&demo).concat();
        let launched = founding::test_parameters();
        for parameter in Parameter::ALL {
            let differs = demo.get(*parameter) != launched.get(*parameter);
            assert_eq!(
                description.contains(parameter.name()),
                differs,
                "{parameter}"
            );
        }
    }

    #[test]
    fn single_user_reaches_quorum() {
        let genesis = example(75);
        let total: u64 = genesis
            .accounts
            .iter()
            .map(|account| account.balance.0)
            .sum();
        let quorum = u128::from(total) * u128::from(genesis.parameters.get(Parameter::QuorumPpm))
            / 1_000_000;
        assert!(u128::from(USER_BALANCE.0) > quorum);
    }

    #[test]
    fn sector_capacity_fits_largest_node() {
        assert_eq!(example(75).parameters.get(Parameter::SectorCapacity), 300);
        assert_eq!(example(900).parameters.get(Parameter::SectorCapacity), 900);
    }

    #[test]
    fn large_testnet_gets_extra_hold_margin() {
        let margin =
            |nodes| parameters(Size::new(nodes, 1, 3_000).unwrap()).get(Parameter::HoldMarginMs);
        assert_eq!(
            (margin(8), margin(32), margin(33)),
            (0, 0, LARGE_HOLD_MARGIN_MS)
        );
    }

    #[test]
    fn region_tables_include_data_and_sources() {
        let regions = example(75).regions;
        assert_eq!(
            regions.intensities_mg_per_kwh.get(&region("US").unwrap()),
            Some(&410_390)
        );
        assert!(regions.access_list.contains(&region("BD").unwrap()));
        assert_eq!(regions.sources.len(), 3);
    }

    #[test]
    fn duplicate_validator_is_rejected() {
        let result = compose(
            TimeMs(1),
            &[founder(1), founder(1)],
            key(50),
            &[],
            Size::new(2, 2, 2).unwrap(),
        );
        assert!(result.is_err());
    }
}
