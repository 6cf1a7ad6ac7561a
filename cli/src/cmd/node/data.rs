//! `mesh30k node data`: the data sets that hosts offer to native jobs.

use std::path::{self, Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Subcommand;
use mesh30k_api::data_sets::{AddedDataSet, DataSearch, DataSet};
use mesh30k_api::routes;
use mesh30k_client::ClientError;
use mesh30k_terminal::{count, or_dash};
use mesh30k_types::host_dir::DirName;
use mesh30k_types::output::PathSample;
use serde_json::json;

use crate::render::Output;
use crate::session::Session;

/// Subcommands of `mesh30k node data`.
#[derive(Subcommand)]
pub(crate) enum Data {
    /// Offer a directory, read-only, to everyone who may run native jobs here.
    ///
    /// Jobs can read every file in it that other users of this machine can read, except for some
    /// well-known names of secrets.
    #[command(after_help = "Example: mesh30k node data add imagenet /data/imagenet")]
    Add {
        /// The name that jobs ask for. Use the same name only for the same content on every host.
        name: DirName,
        /// The directory, which is not copied.
        dir: PathBuf,
    },
    /// List the data sets that your jobs can use, on all members.
    #[command(after_help = "Example: mesh30k node data list")]
    List,
    /// Stop offering a data set, and end the jobs that use it; its files stay.
    #[command(after_help = "Example: mesh30k node data remove imagenet")]
    Remove {
        /// The name of the data set.
        name: DirName,
    },
}

impl Data {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Add { name, dir } => add(session, name, &dir),
            Self::List => list(session),
            Self::Remove { name } => {
                let removed = session
                    .client()?
                    .as_owner()?
                    .call(routes::REMOVE_DATA_SET.at(&name))?;
                let mut out = Output::new(&removed).with_line(format!("removed {name}"));
                if !removed.ended.is_empty() {
                    out.line(format!("ended {}", count(removed.ended.len(), "job")));
                }
                Ok(out)
            }
        }
    }
}

fn add(session: &Session, name: DirName, dir: &Path) -> Result<Output> {
    let wanted = DataSet {
        name,
        dir: path::absolute(dir)?,
    };
    let added = session
        .client()?
        .as_owner()?
        .call_without_timeout(routes::ADD_DATA_SET.with(&wanted));
    let added: AddedDataSet = added.with_context(|| format!("cannot offer {}", dir.display()))?;

    let mut out =
        Output::new(&added).with_line(format!("added {}: {}", added.name, added.dir.display()));
    out.hint(
        "Everyone who may run jobs here can read each file in it that other users of this machine \
         can read, including keys and the files that you add later. To hide a file or a \
         directory, run `chmod o-rwx` on it.",
    );
    let mut hidden = PathSample::default();
    for path in &added.hidden {
        hidden.add(path);
    }
    if hidden.count() > 0 {
        out.hint(format_args!(
            "At least these are hidden, by their mode or by a well-known name of a secret: {hidden}"
        ));
    }
    out.hint(format_args!(
        "Try it with `mesh30k run --data {0} -- ls {0}/`.",
        added.name
    ));
    Ok(out)
}

fn list(session: &Session) -> Result<Output> {
    let node = session.client()?.as_owner()?;
    let members = node.call(routes::SEARCH_DATA_SETS.with(&DataSearch::default()))?;
    let own: Vec<DataSet> = match node.call(routes::DATA_SETS) {
        // Only the owner sees the directories.
        Err(ClientError::Refused(problem)) if matches!(problem.status, 401 | 403) => Vec::new(),
        own => own?,
    };

    let offered = members.iter().flat_map(|member| &member.data_sets);
    let mut names: Vec<_> = offered.chain(own.iter().map(|set| &set.name)).collect();
    names.sort();
    names.dedup();

    let rows = names.iter().map(|name| {
        let hosts = members
            .iter()
            .filter(|member| member.data_sets.contains(name));
        let hosts: Vec<_> = hosts.map(|member| member.name.as_str()).collect();
        let hosts = if hosts.is_empty() {
            "none (missing or unmounted)".to_owned()
        } else {
            hosts.join(", ")
        };
        let dir = own
            .iter()
            .find(|set| set.name == **name)
            .map(|set| set.dir.display());
        vec![name.to_string(), hosts, or_dash(dir)]
    });

    let mut out = Output::new(&json!({ "members": members, "own": own }));
    out.table(&["name", "hosts", "directory here"], &[], rows.collect());
    if names.is_empty() {
        out.hint("To offer a data set, run `mesh30k node data add NAME DIR` on its host.");
    }

    let silent: Vec<_> = members
        .iter()
        .filter(|it| !it.has_answered)
        .map(|it| it.name.as_str())
        .collect();
    if !silent.is_empty() {
        out.note(format!(
            "These members did not answer, and may have more: {}",
            silent.join(", ")
        ));
    }
    Ok(out)
}
