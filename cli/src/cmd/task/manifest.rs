//! `task manifest`: tells the Python SDK what stays on this machine.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_client::blobs::Selection;
use mesh30k_client::manifest::{Manifest, Scope, repository_top};
use serde_json::json;

use super::request::answers::Answers;
use crate::render::Output;
use crate::sending::SendArgs;

/// Arguments of `task manifest`.
#[derive(Args)]
pub(crate) struct ShowManifest {
    /// The directory.
    dir: PathBuf,
    /// Apply the rules of `mesh30k run --project`, and not those of --mount.
    #[arg(long)]
    project: bool,
    #[command(flatten)]
    sending: SendArgs,
}

impl ShowManifest {
    pub(super) fn run(&self) -> Result<Output> {
        let dir = fs::canonicalize(&self.dir)
            .with_context(|| format!("cannot list {}", self.dir.display()))?;
        let mut decisions = self.sending.decisions()?;
        let mut scope = Scope::Named;
        if self.project {
            scope = Scope::Project;
            Answers::load(&repository_top(&dir))?.add_to(&mut decisions);
        }

        let selection = Selection {
            is_exact: true,
            skips_unsupported: true,
            ..Selection::default()
        };
        let omitted = Manifest::read(&dir, scope, &decisions, &selection)?.omitted;
        let rows = omitted.iter().map(|(path, reason)| {
            json!({ "path": dir.join(path).to_string_lossy(), "reason": reason.name() })
        });
        let answer = json!({ "omitted": Vec::from_iter(rows) });
        Ok(Output::json_document(&answer.to_string()))
    }
}
