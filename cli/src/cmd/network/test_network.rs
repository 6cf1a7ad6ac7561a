//! Builds the first network file of a public test network, which one party founds. Performs no I/O.

use std::net::IpAddr;
use std::str::FromStr;

use anyhow::{Context as _, Result};
use mesh30k_config::NetworkDescription;
use mesh30k_ledger::features::governance::{ElectedRole, ParameterChange};
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{ChainId, TimeMs, Uftns};

use super::founding::{self, Limits};
use super::introduction::{Introduction, Role};
use crate::exit::UsageError;
use crate::when::{DAY_MS, MINUTE_MS};

/// The parameters in which a test network differs from another public network.
const PARAMETERS: [ParameterChange; 5] = [
    // A further validator waits for the vote and the timelock.
    ParameterChange { parameter: Parameter::VotingMs, value: 10 * MINUTE_MS },
    ParameterChange { parameter: Parameter::TimelockMs, value: MINUTE_MS },
    // Stake without value deters nobody.
    ParameterChange { parameter: Parameter::ValidatorBond, value: 0 },
    // Small claims let the daily cap serve 250 nodes.
    ParameterChange { parameter: Parameter::FaucetAmount, value: Uftns::ftns(10).0 },
    ParameterChange { parameter: Parameter::TermMs, value: 365 * DAY_MS },
];
/// The founder's balance, which is also its voting power. The pools that anyone can draw from hold about 0.5 % of this,
/// and no quorum is below 1 %. So Sybil nodes cannot pass a vote even with all that the faucet can ever pay.
const FOUNDER_BALANCE: Uftns = Uftns::ftns(200_000_000);

/// The public IP address or DNS name of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Ip(IpAddr),
    Name(String),
}

impl Host {
    pub(crate) const fn is_ipv6(&self) -> bool {
        matches!(self, Self::Ip(IpAddr::V6(_)))
    }

    pub(crate) fn multiaddress(&self, port: u16) -> String {
        match self {
            Self::Ip(IpAddr::V4(ip)) => format!("/ip4/{ip}/tcp/{port}"),
            Self::Ip(IpAddr::V6(ip)) => format!("/ip6/{ip}/tcp/{port}"),
            Self::Name(name) => format!("/dns/{name}/tcp/{port}"),
        }
    }

    /// Returns the URL of the root of an HTTP server, with a final slash.
    pub(crate) fn url(&self, port: u16) -> String {
        match self {
            Self::Ip(IpAddr::V4(ip)) => format!("http://{ip}:{port}/"),
            Self::Ip(IpAddr::V6(ip)) => format!("http://[{ip}]:{port}/"),
            Self::Name(name) => format!("http://{name}:{port}/"),
        }
    }
}

impl FromStr for Host {
    type Err = UsageError;

    fn from_str(text: &str) -> Result<Self, UsageError> {
        let is_name = text.contains(|letter: char| letter.is_ascii_alphabetic())
            && text.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.'));
        match text.parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => Ok(Self::Ip(ip)),
            Err(_) if is_name => Ok(Self::Name(text.to_owned())),
            _ => Err(UsageError("expected the DNS name or IP address that others dial, without a port".into())),
        }
    }
}

/// Appends `-testnet` to a name that does not say so already.
pub(crate) fn chain_of(name: ChainId) -> Result<ChainId, UsageError> {
    if name.is_test_network() {
        return Ok(name);
    }
    ChainId::new(&format!("{name}-{}", ChainId::TEST_WORD)).map_err(|error| UsageError(error.to_string()))
}

/// The node that founds a test network. Its account is the only operator, oracle and reviewer.
pub(crate) struct SoleFounder {
    pub(crate) account_key: PublicKey,
    pub(crate) validator_key: PublicKey,
    pub(crate) node: NodeRegistration,
}

impl SoleFounder {
    /// Returns the first edition. Fails if the parameters in `set` contradict each other, or an address is invalid.
    pub(crate) fn found(self, chain: ChainId, now: TimeMs, set: &[ParameterChange]) -> Result<NetworkDescription> {
        let Self { account_key, validator_key, node } = self;
        let mut network = founding::begin(chain, now, 1, &[PARAMETERS.as_slice(), set].concat(), &Limits::default())?;
        let role = Role::Validator { account_key, validator_key, node };
        founding::add(&mut network, &Introduction { name: "founder".to_owned(), role })?;
        network.genesis.operators.keys.push(account_key);
        // A sole guardian could still cancel proposals and freeze the network after the handover.
        network.genesis.roles.retain(|held| held.role != ElectedRole::Guardian);
        for account in &mut network.genesis.accounts {
            account.balance = FOUNDER_BALANCE;
        }
        network.genesis.initial_changes().context("the genesis is invalid")?;
        Ok(network)
    }
}
