//! `mesh30k doctor`: diagnoses a node, whether or not it is running.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Args;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;

use super::node::layers;
use crate::diagnosis::facts::Facts;
use crate::diagnosis::{Finding, State, checks};
use crate::exit::UsageError;
use crate::joined::JoinedNode;
use crate::output::{json, line};
use crate::session::Session;

/// Diagnose problems with this machine's node and suggest fixes.
#[derive(Args)]
#[command(
    after_help = "Example: mesh30k doctor\n\nThis command changes nothing. It exits with 1 if any check fails or is pending."
)]
pub(crate) struct Doctor {
    /// Data directory of the node [default: that of the most recently joined node]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Doctor {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let nobody = || {
            UsageError(
                "no node has joined from this machine; run `mesh30k join NETWORK`, or pass a data \
                 directory with --dir"
                    .into(),
            )
        };
        let folder = JoinedNode::folder_or(self.dir.as_deref())?.ok_or_else(nobody)?;
        let network = folder.network()?.ok_or_else(nobody)?;
        let config = layers(Some(&folder.config_file()), &[])?.finish()?;
        if !session.wants_json() {
            line(format!("{}, fingerprint {}", network.genesis().chain, network.fingerprint()));
        }
        let mut findings = vec![checks::network(&network, true, TimeMs(wall_ms()))];
        findings.extend(checks::diagnose(&Facts::gather(&config, &network)?));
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
}
