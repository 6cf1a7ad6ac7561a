//! The public address of a server, and the URLs of the files that it publishes.

use std::net::IpAddr;
use std::str::FromStr;

use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_home::config::{Config, NetworkDescription, NetworkFile};
use mesh30k_membership::probe::place_of;
use mesh30k_terminal::UsageError;

/// Default port of the network file and the status page.
pub const PUBLIC_PORT: u16 = 7480;
/// The entry for the status page in the network file's pages.
pub const STATUS_PAGE: &str = "status";

/// The public IP address or DNS name of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Ip(IpAddr),
    Name(String),
}

impl Host {
    /// Returns the host and the TCP port of a multiaddress.
    pub fn of_multiaddress(address: &str) -> Option<(Self, u16)> {
        let place = place_of(address)?;
        let (host, port) = place.rsplit_once(':')?;
        Some((
            host.trim_matches(['[', ']']).parse().ok()?,
            port.parse().ok()?,
        ))
    }

    /// Returns the host that a node announces, if any.
    pub fn announced(config: &Config) -> Option<Self> {
        Self::of_multiaddress(config.p2p.announce.first()?).map(|(host, _)| host)
    }

    /// Returns the URL at which others reach this server's public port, with a final slash.
    pub fn public_url(&self, config: &Config) -> String {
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

    pub const fn is_ipv6(&self) -> bool {
        matches!(self, Self::Ip(IpAddr::V6(_)))
    }

    /// Returns the multiaddress of a TCP port on this host.
    pub fn multiaddress(&self, port: u16) -> String {
        match self {
            Self::Ip(IpAddr::V4(ip)) => format!("/ip4/{ip}/tcp/{port}"),
            Self::Ip(IpAddr::V6(ip)) => format!("/ip6/{ip}/tcp/{port}"),
            Self::Name(name) => format!("/dns/{name}/tcp/{port}"),
        }
    }

    /// Returns the URL of the root of an HTTP server, with a final slash.
    pub fn url(&self, port: u16) -> String {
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
pub fn set_pages(network: &mut NetworkDescription, url: &str) {
    network.pages.extend([
        (
            NetworkFile::JOIN_PAGE.to_owned(),
            format!("{url}{NETWORK_FILE}"),
        ),
        (STATUS_PAGE.to_owned(), url.to_owned()),
    ]);
}
