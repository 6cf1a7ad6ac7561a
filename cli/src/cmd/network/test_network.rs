//! Builds the first network file of a public test network, which one party founds. Performs no I/O.

use std::net::IpAddr;
use std::str::FromStr;

use anyhow::{Context as _, Result};
use mesh30k_config::founding::{self, FoundingValidator, SOLE_FOUNDER_NAME};
use mesh30k_config::{Config, NetworkDescription, NetworkFile};
use mesh30k_ledger::features::governance::ParameterChange;
use mesh30k_ledger::types::{ChainId, TimeMs};
use mesh30k_membership::probe::place_of;

use super::founding::check_parameters;
use super::introduction::{Introduction, Role};
use crate::exit::UsageError;
use crate::node_dir::NETWORK_FILE;

/// Default port of the network file and the status page.
pub(crate) const PUBLIC_PORT: u16 = 7480;
/// The entry for the status page in the network file's pages.
const STATUS_PAGE: &str = "status";

/// The public IP address or DNS name of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Ip(IpAddr),
    Name(String),
}

impl Host {
    /// Returns the host and the TCP port of a multiaddress.
    pub(crate) fn of_multiaddress(address: &str) -> Option<(Self, u16)> {
        let place = place_of(address)?;
        let (host, port) = place.rsplit_once(':')?;
        Some((
            host.trim_matches(['[', ']']).parse().ok()?,
            port.parse().ok()?,
        ))
    }

    /// Returns the host that a node announces, if any.
    pub(crate) fn announced(config: &Config) -> Option<Self> {
        Self::of_multiaddress(config.p2p.announce.first()?).map(|(host, _)| host)
    }

    /// Returns the URL at which others reach this server's public port, with a final slash.
    pub(crate) fn public_url(&self, config: &Config) -> String {
        let network = &config.network;
        match network.public_url.trim_end_matches('/') {
            "" => self.url(
                network
                    .publish()
                    .map_or(PUBLIC_PORT, |socket| socket.port()),
            ),
            proxy => format!("{proxy}/"),
        }
    }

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
            && text
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.'));
        match text.parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => Ok(Self::Ip(ip)),
            Err(_) if is_name => Ok(Self::Name(text.to_owned())),
            _ => Err(UsageError(
                "expected the DNS name or IP address that others dial, without a port".into(),
            )),
        }
    }
}

/// Links the network file and the status page to a [`Host::public_url`].
pub(crate) fn set_pages(network: &mut NetworkDescription, url: &str) {
    network.pages.extend([
        (
            NetworkFile::JOIN_PAGE.to_owned(),
            format!("{url}{NETWORK_FILE}"),
        ),
        (STATUS_PAGE.to_owned(), url.to_owned()),
    ]);
}

/// Appends `-testnet` to a name that does not say so already.
pub(crate) fn chain_of(name: ChainId) -> Result<ChainId, UsageError> {
    if name.is_test_network() {
        return Ok(name);
    }
    ChainId::new(&format!("{name}-{}", ChainId::TEST_WORD))
        .map_err(|error| UsageError(error.to_string()))
}

/// Returns the first edition. Fails if the parameters in `set` contradict each other, or an address
/// is invalid.
pub(crate) fn found(
    chain: ChainId,
    now: TimeMs,
    set: &[ParameterChange],
    founder: FoundingValidator,
) -> Result<NetworkDescription> {
    let mut network = founding::test_network(chain, now, set, founder.clone())?;
    check_parameters(&network.genesis)?;
    let FoundingValidator {
        account_key,
        validator_key,
        node,
    } = founder;
    let role = Role::Validator {
        account_key,
        validator_key,
        node,
    };
    network.bootstrap.extend(
        Introduction {
            name: SOLE_FOUNDER_NAME.to_owned(),
            role,
        }
        .bootstrap_node()?,
    );
    network
        .genesis
        .initial_changes()
        .context("the genesis is invalid")?;
    Ok(network)
}
