//! Describes a new task's code to the node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use mesh30k_api::tasks::{Origin, TaskSpec};
use mesh30k_client::ApiClient;
use mesh30k_client::manifest::repository_top;
use mesh30k_platform::files::project::is_repository;

use super::changes::Comparison;
use super::commit;
use super::redaction::SecretValues;
use super::sent_files::SentFiles;

/// What a command has sent, and how it was typed.
pub(in crate::cmd::task) struct Sending<'a> {
    /// The arguments of `mesh30k`.
    pub(in crate::cmd::task) arguments: Vec<String>,
    pub(in crate::cmd::task) created_dir: Option<&'a Path>,
    /// The canonical current directory.
    pub(in crate::cmd::task) current: PathBuf,
    pub(in crate::cmd::task) is_project: bool,
    pub(in crate::cmd::task) files: SentFiles,
    /// The canonical paths that the user has named for sending.
    pub(in crate::cmd::task) named: &'a [PathBuf],
    pub(in crate::cmd::task) image: Option<String>,
}

impl Sending<'_> {
    /// Stores the uncommitted changes in the node, and returns the origin of `spec`. It runs git
    /// only if a file of a repository was sent.
    pub(in crate::cmd::task) fn store(self, client: &ApiClient, spec: &TaskSpec) -> Result<Origin> {
        let secrets = SecretValues::of(&spec.options.secrets);
        let mut secret_arguments = BTreeSet::from_iter(secrets.positions(self.arguments.iter()));
        for part in &spec.parts {
            secret_arguments.extend(secrets.positions(part.args.iter()));
        }

        let current = self.current;
        let top = repository_top(&current);
        let mut paths = self.files.files.keys().map(Path::new);
        let is_from_repository = paths.any(|path| path.starts_with(&top)) && is_repository(&top);
        let head = is_from_repository.then(|| commit::head(&top)).flatten();
        let trees = head
            .as_ref()
            .and_then(|head| commit::trees(&top, head, &self.files.cache));
        let commit = head.filter(|_| trees.is_some());

        let mut sent_dirs = self.named.to_vec();
        sent_dirs.extend(self.is_project.then(|| top.clone()));
        let mut comparison = Comparison::new(&top, self.files, &secrets);
        for tree in trees.iter().flatten() {
            comparison.add_committed(tree, &sent_dirs);
        }
        let changes = comparison.finish();
        let files = if changes.files.is_empty() {
            None
        } else {
            Some(client.put_blob_bytes(&serde_json::to_vec(&changes)?)?)
        };

        Ok(Origin {
            arguments: self.arguments,
            secret_arguments: Vec::from_iter(secret_arguments),
            directory: current.to_string_lossy().into_owned(),
            created_dir: self.created_dir.and_then(Path::to_str).map(str::to_owned),
            repository: is_from_repository.then(|| top.to_string_lossy().into_owned()),
            commit,
            files,
            image: self.image,
        })
    }
}
