//! Mirrors of a test network's file.
//!
//! Every validator of a test network serves the file, so that new nodes can join while the
//! founder's server is down. A validator's public port follows from its address on the ledger, so
//! any node can find the mirrors.

use std::time::Duration;

use anyhow::Result;
use mesh30k_client::fetch::fetch;
use mesh30k_client::{ApiClient, in_parallel};
use mesh30k_home::config::NetworkFile;
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_types::json::count_values;

use super::host::Host;

/// Distance from a node's peer-to-peer port to its default public port, as from 7430 to 7480.
const PUBLIC_PORT_OFFSET: u16 = 50;
/// Timeout for the whole download. DNS, TCP, TLS and the transfer take up to six round trips, or
/// 3.6 s at 600 ms each, and a lost packet adds up to 2 s. It allows only two such losses, because
/// `status` waits this long for a server that is down.
const FETCH_TIMEOUT: Duration = Duration::from_secs(8);

/// A server that has just sent a valid edition of the network file.
pub struct Mirror {
    /// The URL for `join`, with the fingerprint.
    pub join_url: String,
    pub(super) file: NetworkFile,
}

/// Returns whether the validators serve this file. They do if it comes from `network launch`.
pub fn is_mirrored(file: &NetworkFile) -> bool {
    file.genesis().chain.is_test_network() && file.join_url().is_some()
}

/// Returns the public port of a validator that does not set `network.publish`.
pub(super) const fn public_port(p2p_port: u16) -> Option<u16> {
    p2p_port.checked_add(PUBLIC_PORT_OFFSET)
}

/// Returns the current validators' multiaddresses, except for malformed ones.
pub fn contacts(client: &ApiClient) -> Result<Vec<String>> {
    let addresses = client
        .validators()?
        .validators
        .into_iter()
        .flat_map(|seat| seat.addresses);
    Ok(addresses
        .filter(|address| Host::of_multiaddress(address).is_some())
        .collect())
}

/// Asks the URL in `known` and all validators for the file, and returns those with which a new node
/// could join now.
pub fn find(client: &ApiClient, known: &NetworkFile) -> Result<Vec<Mirror>> {
    let mut urls: Vec<String> = known
        .description()
        .pages
        .get(NetworkFile::JOIN_PAGE)
        .cloned()
        .into_iter()
        .collect();
    for url in contacts(client)?
        .iter()
        .filter_map(|contact| url_of(contact))
    {
        if !urls.contains(&url) {
            urls.push(url);
        }
    }

    let fingerprint = known.fingerprint_fragment();
    let mirrors = in_parallel(&urls, |url: &String| {
        let file = download(url).ok()?;
        let is_usable =
            file.fingerprint_fragment() == fingerprint && file.verify(TimeMs(wall_ms())).is_ok();
        is_usable.then(|| Mirror {
            join_url: format!("{url}#{fingerprint}"),
            file,
        })
    });
    Ok(mirrors.into_iter().flatten().collect())
}

/// Returns the URL at which the validator with this multiaddress serves the file by default.
pub fn url_of(address: &str) -> Option<String> {
    let (host, p2p_port) = Host::of_multiaddress(address)?;
    Some(format!(
        "{}{NETWORK_FILE}",
        host.url(public_port(p2p_port)?)
    ))
}

/// Downloads a network file with a short timeout, and without verifying it.
pub fn download(url: &str) -> Result<NetworkFile> {
    let bytes = fetch(url, NetworkFile::BYTES_MAX, FETCH_TIMEOUT)?;
    // `count_values` rejects serde_json's reserved key, which could overflow the stack of the
    // parser.
    count_values(&bytes)?;
    Ok(NetworkFile::parse(&String::from_utf8(bytes)?)?)
}
