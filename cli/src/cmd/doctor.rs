//! `mesh30k doctor`: what keeps a node from working, whether it runs or not.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Args;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;

use super::node::layers;
use crate::diagnosis::facts::Facts;
use crate::diagnosis::{Finding, State, checks};
use crate::exit::UsageError;
use crate::joined::Joined;
use crate::output::{json, line};
use crate::session::Session;

/// Find out what keeps this machine's node from working, and what to do.
#[derive(Args)]
#[command(after_help = "Example: mesh30k doctor\n\nIt changes nothing, and ends with 1 while a check fails or waits.")]
pub(crate) struct Doctor {
    /// The node's folder; that of the node that joined last when not given.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Doctor {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let nobody =
            || UsageError("no node has joined here; run `mesh30k join NETWORK`, or name its folder with --dir".into());
        let folder = Joined::folder_or(self.dir.as_deref())?.ok_or_else(nobody)?;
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
            Some(first) => bail!("the node does not work yet; begin with the line `{}`", first.check),
            None => Ok(()),
        }
    }
}
