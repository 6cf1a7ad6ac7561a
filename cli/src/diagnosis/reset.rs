//! Detects the reset of a public test network: the URL in the node's network file then serves
//! another genesis.

use mesh30k_api::diagnosis::{Finding, FindingKind as Kind, Severity};
use mesh30k_api::status::Status;
use mesh30k_home::config::NetworkFile;
use mesh30k_publisher::mirrors::download;
use mesh30k_text::CommandLine;

use super::checks::is_connected;

/// The chain counts as stalled if its last block is this old. An idle chain produces three blocks
/// in this time.
const STALL_MS: u64 = 15_000;

/// Returns whether the node has peers and new blocks. Its network then still exists, and needs no
/// [`check`].
pub(crate) fn is_live(status: &Status) -> bool {
    is_connected(status) && status.clock.since_ms(status.final_time) < STALL_MS
}

/// Downloads the published file of a test network, and returns a failure if it has another genesis
/// than `known`.
pub(crate) fn check(known: &NetworkFile) -> Option<Finding> {
    if !known.genesis().chain.is_test_network() {
        return None;
    }

    let url = known.description().pages.get(NetworkFile::JOIN_PAGE)?;
    // A failed download is no evidence of a reset, and other checks report a server that is down.
    let served = download(url)
        .ok()
        .filter(|served| served.fingerprint() != known.fingerprint())?;

    let cause = format!(
        "This network was reset: {url} now serves a new network, {}.",
        served.genesis().chain
    );
    let remedy = "Stop this node with Ctrl-C or `mesh30k node service uninstall`. Then join the \
        new network, and compare its fingerprint with the one that the operators publish.";
    // The download is not authenticated, so the command must not pin its fingerprint.
    Some(
        Severity::Fail
            .of(Kind::Network, cause)
            .with_remedy(remedy)
            .with_command(CommandLine::new("mesh30k join").arg(url).to_string()),
    )
}
