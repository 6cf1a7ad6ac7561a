//! The answers that a user has given about the untracked files and the variables of a project.
//!
//! They are stored outside the project, so that a downloaded repository cannot bring its own.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use mesh30k_client::manifest::Decisions;
use mesh30k_home::config::running::data_home;
use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::{Access, replace};
use serde::{Deserialize, Serialize};

use crate::files::read_json;

/// The directory of the answers, beside the data directory.
const ANSWERS_DIR: &str = "mesh30k-projects";
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Whether each file and variable may be sent.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::cmd::task) struct Answers {
    /// The canonical directory of the project.
    project: String,
    /// Paths are absolute.
    pub(super) files: BTreeMap<String, bool>,
    pub(super) variables: BTreeMap<String, bool>,
}

impl Answers {
    /// Returns the answers for the project in the canonical directory `top`.
    pub(in crate::cmd::task) fn load(top: &Path) -> Result<Self> {
        match file(top).filter(|path| path.exists()) {
            Some(path) => read_json(&path, FILE_BYTES_MAX, "a file of answers; delete it"),
            None => Ok(Self::default()),
        }
    }

    /// Returns the path of the file.
    pub(super) fn save(&mut self, top: &Path) -> Result<PathBuf> {
        let path = file(top).context("there is no directory for your answer; set HOME")?;
        self.project = top.to_string_lossy().into_owned();

        let write = || -> Result<()> {
            let dir = path.parent().unwrap_or(&path);
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            Ok(replace(
                &path,
                &serde_json::to_vec_pretty(self)?,
                Access::Owner,
            )?)
        };
        write().with_context(|| format!("cannot save your answer in {}", path.display()))?;
        Ok(path)
    }

    pub(in crate::cmd::task) fn add_to(&self, decisions: &mut Decisions) {
        for (path, is_sent) in &self.files {
            if *is_sent {
                decisions.approved.insert(path.into());
            } else {
                decisions.declined.insert(path.into());
            }
        }
    }
}

/// The name includes the directory's creation time, so another project at the same path inherits no
/// answer.
fn file(top: &Path) -> Option<PathBuf> {
    let created = top.metadata().and_then(|dir| dir.created()).ok();
    let identity = Hash::of(format!("{top:?} {created:?}").as_bytes());
    let dir = data_home().ok()?.with_file_name(ANSWERS_DIR);
    Some(dir.join(format!("{identity}.json")))
}
