//! `mesh30k doctor`: diagnoses a node, whether or not it is running.

use anyhow::{Result, bail};
use clap::Args;
use mesh30k_config::datadir::CONFIG_FILE;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;

use super::node::layers;
use crate::diagnosis::facts::Facts;
use crate::diagnosis::{Finding, State, checks};
use crate::joined::{JoinedNode, NodePlace};
use crate::node_dir::NodeDir;
use crate::output::{json, line};
use crate::session::Session;

/// Diagnose problems with this machine's node and suggest fixes.
#[derive(Args)]
#[command(
    after_help = "Examples:\n  mesh30k doctor\n  mesh30k doctor --api 127.0.0.1:7401\n\nThis command changes nothing. It exits with 1 if any check fails or is pending."
)]
pub(crate) struct Doctor {
    #[command(flatten)]
    place: NodePlace,
}

impl Doctor {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (title, findings) = match self.folder(session)? {
            Some(folder) => examine(&folder)?,
            None => {
                let status = session.client()?.status()?;
                let unchecked = "keys, disk and ports are not checked; run `mesh30k doctor --dir DIR` on its machine";
                let findings = [vec![State::Warn.of("node", unchecked)], checks::running(&status, 0)].concat();
                (status.chain, findings)
            }
        };
        if !session.wants_json() {
            line(title);
        }
        if session.wants_json() {
            json(&findings)?;
        } else {
            findings.iter().flat_map(Finding::lines).for_each(line);
        }
        match findings.iter().find(|finding| finding.state >= State::Wait) {
            Some(first) => bail!("the node is not working yet; start with the `{}` check", first.check),
            None => Ok(()),
        }
    }

    /// Returns the directory of the node to examine, or `None` if only its API is known.
    fn folder(&self, session: &Session) -> Result<Option<NodeDir>> {
        if let Some(dir) = &self.place.dir {
            // In a local testnet, also accept a node's data directory and the testnet's own directory.
            let mut files = [".", if dir.ends_with("data") { ".." } else { "node-1" }]
                .into_iter()
                .map(|near| dir.join(near).join(CONFIG_FILE));
            if let Some(config) = files.find(|file| file.exists()) {
                return NodeDir::configured(&config.canonicalize()?).map(Some);
            }
        }
        if self.place.is_given() {
            return self.place.folder().map(Some);
        }
        if session.api().is_some() {
            return Ok(session.local_node());
        }
        let running = JoinedNode::find().map(|joined| joined.folder).filter(|folder| folder.holder().is_some());
        running.or_else(|| session.local_node()).map_or_else(|| self.place.folder(), Ok).map(Some)
    }
}

/// Runs all checks on a node of this machine. Returns a title and the findings.
fn examine(folder: &NodeDir) -> Result<(String, Vec<Finding>)> {
    let mut config = layers(Some(&folder.config_file()), &[])?.finish()?;
    // The node may have been started with flags that override its configuration file.
    if let Some(joined) = JoinedNode::find().filter(|it| it.folder.path() == folder.path() && folder.holder().is_some())
    {
        (config.node.data_dir, config.api.listen) = (folder.path().to_owned(), joined.api);
    }
    let mut title = config.genesis()?.chain.to_string();
    let mut findings = Vec::new();
    if let Some(network) = folder.network()? {
        title += &format!(", fingerprint {}", network.fingerprint());
        findings.push(checks::network(&network, true, TimeMs(wall_ms())));
    }
    findings.extend(checks::diagnose(&Facts { start_command: folder.start_command(), ..Facts::gather(&config)? }));
    Ok((title, findings))
}
