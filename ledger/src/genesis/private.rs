//! The genesis of a private mesh.

use super::{Genesis, GenesisAccount, GenesisError, GenesisNode, GenesisPools, GenesisRole};
use crate::features::faucet;
use crate::features::governance::{Constitution, ElectedRole};
use crate::features::members::MemberRecord;
use crate::features::topology::NodeRegistration;
use crate::features::upgrades::NEWEST_VERSION;
use crate::finality::{Validator, ValidatorSet};
use crate::key_policy::KeyPolicy;
use crate::keys::PublicKey;
use crate::operators::Operators;
use crate::parameters::{Parameter, Parameters};
use crate::records::Regions;
use crate::types::{ChainId, MemberName, NetworkKind, NodeId, PERIOD_MS, TimeMs, Uftns};

/// The whole supply of a private mesh. It starts in the treasury, and members get their share from
/// the faucet.
const TREASURY: Uftns = Uftns::ftns(1_000_000_000);

/// A simple majority may pay 5 % of the treasury per quarter. Members are often offline, so the
/// voting period is at least an hour. A vote still ends as soon as its result is certain.
const CONSTITUTION: Constitution = Constitution {
    treasury_limit: Uftns::ftns(50_000_000),
    min_quorum_ppm: 200_000,
    min_voting_ms: 3_600_000,
    min_timelock_ms: 0,
};

/// The parameters that are 0 in a private mesh: charges, defences against Sybil attacks, rewards
/// and delays.
const ZERO: [Parameter; 15] = [
    Parameter::BaseFee,
    Parameter::BaseFeeMax,
    Parameter::TaskUnitPrice,
    Parameter::CarbonPrice,
    Parameter::PremiumPpm,
    Parameter::MarketFeePpm,
    Parameter::ProposalDeposit,
    Parameter::ValidatorBond,
    Parameter::RegistrationTries,
    Parameter::RegistrationsPerPrefix,
    Parameter::RegistrationPrice,
    Parameter::NewHostAgents,
    Parameter::GrantsPerPeriod,
    Parameter::DividendTreasuryPpm,
    Parameter::TimelockMs,
];

/// The machine that creates a private mesh. It becomes node 1, the only validator, operator,
/// oracle and reviewer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founder {
    pub name: MemberName,
    /// The key of its account, which is also the operator key.
    pub account_key: PublicKey,
    /// The key for signing headers and votes.
    pub validator_key: PublicKey,
    pub registration: NodeRegistration,
}

impl Genesis {
    /// Returns the genesis of a private mesh. Nothing costs money, and a vote lasts for at most a
    /// day.
    pub fn private(chain: ChainId, time: TimeMs, founder: Founder, regions: Regions) -> Self {
        let Founder {
            name,
            account_key,
            validator_key,
            registration,
        } = founder;
        let policy = KeyPolicy::single(account_key);
        let account = policy.account();
        let others = [
            (Parameter::ProtocolVersion, NEWEST_VERSION),
            (Parameter::VotingMs, PERIOD_MS),
            (Parameter::FaucetAmount, faucet::USUAL_AMOUNT.0),
            (Parameter::FaucetPerPeriod, TREASURY.0),
        ];

        Self {
            chain,
            time,
            validators: ValidatorSet(vec![Validator {
                node: NodeId(1),
                key: validator_key,
                account,
            }]),
            nodes: vec![GenesisNode {
                account,
                registration,
                renewable_ppm: 0,
            }],
            accounts: vec![GenesisAccount {
                policy,
                balance: Uftns::ZERO,
                region: None,
            }],
            operators: Operators {
                threshold: 1,
                keys: vec![account_key],
            },
            parameters: Parameters::defaults_with(
                ZERO.into_iter()
                    .map(|parameter| (parameter, 0))
                    .chain(others),
            ),
            constitution: CONSTITUTION,
            regions,
            pools: GenesisPools {
                treasury: TREASURY,
                ..GenesisPools::default()
            },
            roles: [ElectedRole::Oracle, ElectedRole::Reviewer]
                .map(|role| GenesisRole { role, account })
                .into(),
            founder: Some(name),
        }
    }

    /// Returns whether this genesis creates a public network or a private mesh.
    pub const fn kind(&self) -> NetworkKind {
        if self.founder.is_some() {
            NetworkKind::Private
        } else {
            NetworkKind::Public
        }
    }

    /// Returns the founder's member record, or `None` for a public network.
    pub(super) fn founding_member(&self) -> Result<Option<MemberRecord>, GenesisError> {
        let Some(name) = self.founder.clone() else {
            return Ok(None);
        };
        let ([node], [seat], &[account_key]) = (
            &self.nodes[..],
            &self.validators.0[..],
            &self.operators.keys[..],
        ) else {
            return Err(GenesisError::Founder);
        };

        let account = KeyPolicy::single(account_key).account();
        let exists = self
            .accounts
            .iter()
            .any(|entry| entry.policy.account() == account);
        if !exists || node.account != account || seat.account != account {
            return Err(GenesisError::Founder);
        }

        let node = seat.node;
        let validator_key = seat.key;
        let joined = self.time;
        Ok(Some(MemberRecord {
            node,
            name,
            account,
            account_key,
            validator_key,
            joined,
            is_leaving: false,
            is_temporary: false,
        }))
    }
}
