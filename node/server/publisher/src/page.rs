//! Generates the front page of a public network from one node's view of it.
//!
//! The page welcomes a stranger and shows the network's health. Accounts, proposals and single
//! nodes are in the explorer, which it links to.

mod histogram;
mod html;
pub(crate) mod live;
mod offers;
mod snapshot;
mod welcome;

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_api::verdict::Verdict;
use mesh30k_client::ApiClient;
use mesh30k_home::config::NetworkFile;

use self::snapshot::Snapshot;
use super::mirrors::Mirror;

/// The dashboard's style sheet. Its first rule defines the colours and font.
const NODE_STYLE: &str = include_str!("../../dashboard/style.css");
const ICON: &str = include_str!("../../dashboard/icon.svg");
const INDEX: &str = "index.html";
/// Marker that identifies a generated page. An `index.html` without it is never overwritten.
pub const MARK: &str = "content=\"mesh30k network page\"";

/// Returns the names and contents of the page's files. The index comes last, because it needs the
/// others.
pub fn files(
    client: &ApiClient,
    status: Status,
    network: Option<NetworkFile>,
    mirrors: &[Mirror],
) -> Result<[(&'static str, String); 4]> {
    let index = gather(client, status, network, mirrors)?.render();
    let [style, script, icon] = assets();
    Ok([style, script, icon, (INDEX, index)])
}

/// Asks the node for everything that the page shows. The node asks all other nodes.
fn gather(
    client: &ApiClient,
    status: Status,
    network: Option<NetworkFile>,
    mirrors: &[Mirror],
) -> Result<Snapshot> {
    let mut join_urls: Vec<String> = mirrors
        .iter()
        .map(|mirror| mirror.join_url.clone())
        .collect();
    // A server behind NAT may be unable to reach its own public address.
    if join_urls.is_empty() {
        join_urls.extend(network.as_ref().and_then(NetworkFile::join_url));
    }
    Ok(Snapshot {
        verdict: Verdict::of_network(&status),
        is_live: false,
        join_urls,
        network,
        status,
        offers: offers::render(client),
        nodes: client.nodes()?,
        report: client.call(routes::REPORT)?,
    })
}

fn assets() -> [(&'static str, String); 3] {
    let style = [
        NODE_STYLE.split_inclusive('}').next().unwrap_or_default(),
        include_str!("page/network.css"),
    ]
    .join("\n");
    [
        ("network.css", style),
        ("network.js", include_str!("page/network.js").to_owned()),
        ("network.svg", ICON.to_owned()),
    ]
}
