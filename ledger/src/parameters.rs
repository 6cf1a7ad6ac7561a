//! Ledger parameters: bounded integer settings that only a governance vote can change.

mod class;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::str::FromStr;

use crate::types::{Uftns, serde_as_text};

macro_rules! parameters {
    ($($(#[doc = $doc:literal])+ $variant:ident, $name:literal, $default:literal, $min:literal ..= $max:literal;)*) => {
        /// A ledger parameter. New variants must be appended to keep the encoding stable.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize, BorshDeserialize)]
        pub enum Parameter { $($(#[doc = $doc])+ $variant,)* }

        impl Parameter {
            /// All parameters, in declaration order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns the parameter's name, which ends with its unit.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns what the parameter controls, with its unit.
            pub const fn description(self) -> &'static str {
                match self { $(Self::$variant => concat!($($doc),+).trim_ascii_start(),)* }
            }

            /// Returns the value that a new genesis gets unless its founders choose another.
            /// Execution never reads it.
            pub const fn default_value(self) -> u64 {
                match self { $(Self::$variant => $default,)* }
            }

            /// Returns the minimum and maximum allowed values, inclusive.
            pub const fn bounds(self) -> (u64, u64) {
                match self { $(Self::$variant => ($min, $max),)* }
            }
        }
    };
}

parameters! {
    /// Minimum fee per unit of transaction weight, in uFTNS. The actual fee rises when blocks
    /// exceed `target_block_weight`.
    BaseFee, "base_fee_uftns", 1, 0..=1_000;
    /// Reference price of one unit of work (one million fuel), in uFTNS. Hosts derive their default
    /// rate from it.
    TaskUnitPrice, "task_unit_price_uftns", 1, 0..=1_000_000_000;
    /// Price of one gram of CO2e, in uFTNS.
    CarbonPrice, "carbon_price_uftns_per_g", 100_000, 0..=1_000_000_000_000;
    /// Number of agents at which a sector is full and new nodes are placed in another one.
    SectorCapacity, "sector_capacity", 300, 10..=10_000;
    /// Number of agents at which a cluster is full.
    ClusterSize, "cluster_size", 30, 2..=1_000;
    /// Voting period of a proposal, in ms of block time.
    VotingMs, "voting_ms", 5_000, 1_000..=2_592_000_000;
    /// Delay before a passed proposal or an approved award takes effect, in ms of block time.
    TimelockMs, "timelock_ms", 2_000, 0..=2_592_000_000;
    /// Share of all voting power that must vote for a proposal to pass, in ppm. The maximum lets
    /// two thirds of the power decide alone.
    QuorumPpm, "quorum_ppm", 200_000, 10_000..=600_000;
    /// Deposit for opening a proposal, in uFTNS. It is forfeited if the vote misses the quorum or
    /// less than a tenth votes yes. A deposit never exceeds 0.1 % of all voting power.
    ProposalDeposit, "proposal_deposit_uftns", 1_000_000, 0..=1_000_000_000_000;
    /// Safety margin added to the time for which agents hold their results before an event's target
    /// time, in ms.
    HoldMarginMs, "hold_margin_ms", 0, 0..=60_000;
    /// Target probability that an agent receives an event before the event is due, in ppm.
    ArrivalPpm, "arrival_p_ppm", 990_000, 500_000..=999_999;
    /// A cluster's circuit breaker opens when its failures in 60 s exceed this number.
    BreakerCluster, "breaker_cluster_failures", 5, 1..=1_000;
    /// A sector's circuit breaker opens when its failures in 60 s exceed this number.
    BreakerSector, "breaker_sector_failures", 50, 1..=100_000;
    /// The global circuit breaker opens when the number of open sector breakers exceeds this.
    BreakerGlobal, "breaker_global_sectors", 10, 1..=10_000;
    /// Maximum number of registrations that one account may sponsor per minute of block time.
    SponsoredPerMinute, "sponsored_per_minute", 120, 1..=100_000;
    /// Premium paid by requesters outside the access-list regions, in ppm of the base price.
    PremiumPpm, "premium_ppm", 200_000, 0..=1_000_000;
    /// Block weight at which the base fee is stable. The default equals 500 transfers.
    TargetBlockWeight, "target_block_weight", 7_500, 100..=100_000_000;
    /// Maximum fee per unit of transaction weight, in uFTNS. Its upper bound keeps the fee of any
    /// proposal, vote or thaw below 1 FTNS.
    BaseFeeMax, "base_fee_max_uftns", 100, 0..=1_000;
    /// Unbonding period, during which withdrawn stake can still be slashed, in ms of block time.
    UnbondingMs, "unbonding_ms", 604_800_000, 1_000..=2_592_000_000;
    /// Share of a validator's stake that is slashed for equivocation, in ppm. A false receipt costs
    /// the whole host bond.
    SlashPpm, "slash_ppm", 100_000, 1..=1_000_000;
    /// Share of a slashed amount paid to the reporter of the offence, in ppm. The rest is burned.
    SlashRewardPpm, "slash_reward_ppm", 50_000, 0..=500_000;
    /// Maximum total of the awards that reviewers may approve per day of block time, in uFTNS.
    AwardsPerPeriod, "awards_per_period_uftns", 100_000_000, 0..=1_000_000_000_000;
    /// Length of a dividend quarter, in ms of block time. A change applies from the next quarter.
    DividendQuarterMs, "dividend_quarter_ms", 7_776_000_000, 10_000..=31_622_400_000;
    /// Share of the treasury paid as dividends each quarter, in ppm.
    DividendTreasuryPpm, "dividend_treasury_ppm", 500_000, 0..=1_000_000;
    /// Market fee that a buyer pays on top of the price, in ppm. It goes to the treasury.
    MarketFeePpm, "market_fee_ppm", 10_000, 0..=200_000;
    /// Validator stake that a node must have bonded before a vote can make it a validator, in
    /// uFTNS.
    ValidatorBond, "validator_bond_uftns", 100_000_000, 0..=1_000_000_000_000;
    /// Jail term of an account for a proven offence, in ms of block time. Each further offence adds
    /// another term.
    JailMs, "jail_ms", 2_592_000_000, 1_000..=31_622_400_000;
    /// Proof-of-work difficulty for a sponsored registration, as the expected number of Argon2
    /// hashes. It rises during a flood of registrations. 0 disables the puzzle.
    RegistrationTries, "registration_tries", 32, 0..=4_096;
    /// Maximum number of registrations that all validators together sponsor per hour for one
    /// address prefix (IPv4 /24, IPv6 /48). 0 means unlimited.
    RegistrationsPerPrefix, "registrations_per_prefix_hour", 100, 0..=1_000_000;
    /// Price of a new market listing, or of registering a node without a validator as sponsor, in
    /// uFTNS. It goes to the treasury.
    RegistrationPrice, "registration_price_uftns", 1_000_000, 0..=1_000_000_000_000;
    /// Maximum number of agents on a host until a majority of its sector's voters have seen it
    /// online on three days. 0 disables the limit and the probation.
    NewHostAgents, "new_host_agents", 8, 0..=3_000;
    /// Time that a host must be offline before it is deregistered, in ms of block time.
    DeregisterAfterMs, "deregister_after_ms", 2_592_000_000, 86_400_000..=31_622_400_000;
    /// Grant for transaction fees given to a new node that a validator sponsors, in uFTNS.
    StarterGrant, "starter_grant_uftns", 10_000, 0..=1_000_000_000;
    /// Level to which a host's fee grant is topped up after each day online, in uFTNS.
    ServiceGrant, "service_grant_uftns", 100_000, 0..=1_000_000_000;
    /// Maximum total of fee grants paid by the treasury per day of block time, in uFTNS.
    GrantsPerPeriod, "grants_per_period_uftns", 100_000_000, 0..=1_000_000_000_000;
    /// Protocol version to activate once enough validators support it. In a genesis, the initial
    /// version.
    ProtocolVersion, "protocol_version", 1, 1..=65_535;
    /// Amount that an account with a node may claim from the faucet once a day, in uFTNS. 0
    /// disables the faucet.
    FaucetAmount, "faucet_amount_uftns", 0, 0..=1_000_000_000_000;
    /// Maximum total that the faucet pays from the treasury per day of block time, in uFTNS.
    FaucetPerPeriod, "faucet_per_period_uftns", 0, 0..=1_000_000_000_000_000;
    /// Term of office of oracles, reviewers, guardians and validators, in ms of block time. A first
    /// term is shortened by up to half, to stagger the terms.
    TermMs, "term_ms", 7_776_000_000, 10_000..=63_244_800_000;
    /// Maximum number of consecutive terms in one office. A break of one term resets the count.
    MaxConsecutiveTerms, "max_consecutive_terms", 3, 1..=100;
    /// Minimum time between two blocks, in ms. Every node stores and verifies every block, so fewer
    /// blocks save disk and traffic. It does not apply while transactions are backlogged. 0
    /// disables pacing.
    MinBlockIntervalMs, "min_block_interval_ms", 0, 0..=2_000;
    /// Time for which a validator must fail to reach a quorum of a sector's voters before it
    /// reports the sector as lost, in ms.
    SectorLostAfterMs, "sector_lost_after_ms", 120_000, 2_000..=86_400_000;
    /// Growth of the ledger state per day up to which a permanent byte costs 1 uFTNS, in bytes.
    /// Faster growth pays a surcharge. Sponsored registrations may add half as much again. 0 makes
    /// state free, as it always is in a private mesh.
    StateGrowthPerDay, "state_growth_per_day_bytes", 0, 0..=1_000_000_000_000;
}

/// Error parsing a parameter name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("parameter `{0}` does not exist; run `mesh30k gov info parameters` to list all parameters")]
pub struct ParameterError(pub String);

impl fmt::Display for Parameter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Parameter {
    type Err = ParameterError;
    fn from_str(text: &str) -> Result<Self, ParameterError> {
        Self::ALL
            .iter()
            .copied()
            .find(|parameter| parameter.name() == text)
            .ok_or_else(|| ParameterError(text.chars().take(60).collect()))
    }
}

serde_as_text!(Parameter, "enum": Self::ALL);

impl Parameter {
    /// The last parameter of release 0.1. Every chain stores the parameters up to this one.
    pub const LAST_REQUIRED: Self = Self::SectorLostAfterMs;

    /// Returns whether `value` is within the parameter's bounds.
    pub const fn allows(self, value: u64) -> bool {
        let (min, max) = self.bounds();
        value >= min && value <= max
    }
}

/// The parameter values of a chain. Decoding supplies no default, so a release that changes one
/// cannot change an existing chain.
///
/// A chain lacks the parameters that were added after its genesis. They read as 0, which must mean
/// the earlier rule. They are not encoded until a vote sets them, so the genesis hash and the state
/// root stay the same.
///
/// The binary encoding lists the values in declaration order. The JSON encoding maps names to
/// values.
#[derive(
    Debug, Clone, PartialEq, Eq, BorshSerialize, serde::Serialize, serde::Deserialize, JsonSchema,
)]
#[serde(
    try_from = "BTreeMap<Parameter, u64>",
    into = "BTreeMap<Parameter, u64>"
)]
pub struct Parameters(Vec<u64>);

/// A list of parameter values is incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("parameter `{0}` has no value; every parameter must be listed")]
pub struct MissingParameter(pub Parameter);

impl Default for Parameters {
    /// Returns the values from which a new genesis starts.
    fn default() -> Self {
        Self(
            Parameter::ALL
                .iter()
                .map(|parameter| parameter.default_value())
                .collect(),
        )
    }
}

impl Extend<(Parameter, u64)> for Parameters {
    fn extend<I: IntoIterator<Item = (Parameter, u64)>>(&mut self, changes: I) {
        for (parameter, value) in changes {
            self.set(parameter, value);
        }
    }
}

impl TryFrom<BTreeMap<Parameter, u64>> for Parameters {
    type Error = MissingParameter;

    fn try_from(values: BTreeMap<Parameter, u64>) -> Result<Self, MissingParameter> {
        let listed = Parameter::ALL
            .iter()
            .map_while(|parameter| values.get(parameter).copied())
            .collect();
        let last = values
            .keys()
            .copied()
            .fold(Parameter::LAST_REQUIRED, Ord::max);
        Self::complete_up_to(last, listed)
    }
}

impl From<Parameters> for BTreeMap<Parameter, u64> {
    fn from(parameters: Parameters) -> Self {
        Parameter::ALL.iter().copied().zip(parameters.0).collect()
    }
}

impl BorshDeserialize for Parameters {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let values = Vec::<u64>::deserialize_reader(reader)?;
        let known = Parameter::ALL.len();
        if values.len() > known {
            let reason = format!(
                "found {} parameters, but this release knows {known}; update it",
                values.len()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Self::complete_up_to(Parameter::LAST_REQUIRED, values)
            .map_err(|missing| io::Error::new(io::ErrorKind::InvalidData, missing))
    }
}

impl Parameters {
    /// Takes values in declaration order. They must include that of `last`.
    fn complete_up_to(last: Parameter, values: Vec<u64>) -> Result<Self, MissingParameter> {
        match Parameter::ALL.get(values.len()) {
            Some(&missing) if missing <= last => Err(MissingParameter(missing)),
            _ => Ok(Self(values)),
        }
    }

    /// Returns the default values with these changes. A later change of a parameter replaces an
    /// earlier one.
    pub fn defaults_with(changes: impl IntoIterator<Item = (Parameter, u64)>) -> Self {
        let mut parameters = Self::default();
        parameters.extend(changes);
        parameters
    }

    /// Returns the current value of a parameter, or 0 if the chain is older than the parameter.
    pub fn get(&self, parameter: Parameter) -> u64 {
        self.0.get(parameter as usize).copied().unwrap_or(0)
    }

    /// Changes a parameter. It does not check the bounds.
    pub fn set(&mut self, parameter: Parameter, value: u64) {
        let index = parameter as usize;
        if let Some(stored) = self.0.get_mut(index) {
            *stored = value;
        } else {
            self.0.resize(index, 0);
            self.0.push(value);
        }
    }

    /// Returns the amount of one faucet claim, or `None` if the faucet is off or its daily cap is
    /// below that amount.
    pub fn faucet_amount(&self) -> Option<Uftns> {
        let amount = self.get(Parameter::FaucetAmount);
        (1..=self.get(Parameter::FaucetPerPeriod))
            .contains(&amount)
            .then_some(Uftns(amount))
    }

    /// Iterates over all parameters and their current values.
    pub fn all(&self) -> impl Iterator<Item = (Parameter, u64)> + '_ {
        Parameter::ALL
            .iter()
            .map(|parameter| (*parameter, self.get(*parameter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    /// Treats the first two parameters as those of an old release.
    #[test]
    fn older_chain_keeps_its_encoding_until_a_vote_sets_a_later_parameter() {
        let stored = vec![7_u64, 8];
        let too_old = Parameters::complete_up_to(Parameter::CarbonPrice, stored.clone());
        assert_eq!(too_old, Err(MissingParameter(Parameter::CarbonPrice)));

        let mut old = Parameters::complete_up_to(Parameter::TaskUnitPrice, stored.clone()).unwrap();
        assert_eq!(old.get(Parameter::CarbonPrice), 0);
        assert_eq!(encode(&old), encode(&stored));
        assert_eq!(
            serde_json::to_string(&old).unwrap(),
            r#"{"base_fee_uftns":7,"task_unit_price_uftns":8}"#
        );
        old.set(Parameter::SectorCapacity, 10);
        assert_eq!(encode(&old), encode(&vec![7_u64, 8, 0, 10]));
    }

    #[test]
    fn later_parameters_allow_zero() {
        for &parameter in Parameter::ALL {
            assert!(
                parameter <= Parameter::LAST_REQUIRED || parameter.allows(0),
                "{parameter} is 0 on older chains"
            );
        }
    }
}
