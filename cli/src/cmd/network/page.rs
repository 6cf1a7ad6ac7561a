//! `mesh30k network page`: a static page of a network, as one node sees it.

mod histogram;
mod html;
mod snapshot;

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_config::{NetworkDescription, NetworkFile};
use mesh30k_ledger::types::Hash;

use self::snapshot::Snapshot;
use crate::exit::UsageError;
use crate::files::replace;
use crate::joined::Joined;
use crate::output::{json, line};
use crate::session::Session;

/// Its first rule holds the colours and the font.
const NODE_STYLE: &str = include_str!("../../../../node/page/style.css");
const ICON: &str = include_str!("../../../../node/page/icon.svg");
/// Tells a page of this command from somebody's own.
const MARK: &str = "content=\"mesh30k network page\"";

#[derive(Args)]
pub(crate) struct Page {
    /// The folder to write to; an earlier page in it is replaced.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The network file, for the end date; the joined node's when none is given.
    #[arg(long, value_name = "FILE")]
    network: Option<PathBuf>,
}

impl Page {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        let index = self.out.join("index.html");
        let is_foreign = std::fs::read(&index).is_ok_and(|bytes| !String::from_utf8_lossy(&bytes).contains(MARK));
        ensure!(
            !is_foreign,
            UsageError(format!("{} is another page; name another folder with --out", index.display()))
        );
        let client = session.client()?;
        let status = client.status()?;
        let snapshot = Snapshot {
            network: self.description(status.genesis)?,
            status,
            nodes: client.nodes()?,
            validators: client.validators()?.validators.iter().map(|seat| seat.node).collect(),
            report: client.get("/v1/report")?,
            proposals: client.proposals()?,
        };
        let style =
            [NODE_STYLE.split_inclusive('}').next().unwrap_or_default(), include_str!("page/network.css")].join("\n");
        std::fs::create_dir_all(&self.out).with_context(|| format!("making {}", self.out.display()))?;
        for (name, text) in
            [("network.css", style.as_str()), ("network.js", include_str!("page/network.js")), ("network.svg", ICON)]
        {
            replace(&self.out.join(name), text)?;
        }
        replace(&index, &snapshot.render())?;
        if session.wants_json() {
            return json(&serde_json::json!({ "page": index }));
        }
        line(format!("wrote {}; write it anew every few minutes", index.display()));
        Ok(())
    }

    fn description(&self, genesis: Hash) -> Result<Option<NetworkDescription>> {
        let is_ours = |file: &NetworkFile| file.genesis().hash() == genesis;
        let Some(path) = &self.network else {
            let joined = Joined::find().map(|joined| joined.folder.network()).transpose()?.flatten();
            return Ok(joined.filter(is_ours).map(|file| file.description().clone()));
        };
        let file = NetworkFile::read(path)?;
        file.verify_signatures()?;
        ensure!(
            is_ours(&file),
            UsageError(format!("{} is of another network than the node that was asked", path.display()))
        );
        Ok(Some(file.description().clone()))
    }
}
