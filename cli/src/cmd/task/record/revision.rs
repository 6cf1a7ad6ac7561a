//! One revision of a task's code, as a record shows it.

use anyhow::{Result, ensure};
use mesh30k_api::calls::Content;
use mesh30k_api::routes;
use mesh30k_api::tasks::{REVISIONS_MAX, RevisionAnswer, RevisionParams, TaskStatus};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_native::environment::{Lock, without_credentials};
use mesh30k_terminal::utc;
use mesh30k_text::CommandLine;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::changes::{ChangedFile, Changes};
use super::redaction::redacted;

/// A revision without its secrets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::cmd::task) struct Revision {
    pub(in crate::cmd::task) number: u32,
    pub(in crate::cmd::task) created: String,
    /// Number of parts that have ended with it, or will run it.
    pub(in crate::cmd::task) parts: u32,
    /// `None` unless `mesh30k run` has submitted the task.
    pub(in crate::cmd::task) command: Option<String>,
    pub(in crate::cmd::task) directory: Option<String>,
    pub(in crate::cmd::task) repository: Option<String>,
    pub(in crate::cmd::task) commit: Option<String>,
    /// The name of the patch's file, beside the record.
    pub(in crate::cmd::task) patch: Option<String>,
    pub(in crate::cmd::task) files: Vec<ChangedFile>,
    pub(in crate::cmd::task) unlisted_files: usize,
    pub(in crate::cmd::task) image: Option<String>,
    pub(in crate::cmd::task) packages: Option<Packages>,
    pub(in crate::cmd::task) continues_checkpoints: bool,
    /// True if the node had evicted the changes or the packages.
    pub(in crate::cmd::task) is_incomplete: bool,
    #[serde(skip)]
    pub(in crate::cmd::task) patch_text: String,
    /// The start of every part's command, which may have secrets.
    #[serde(skip)]
    pub(super) args: Vec<String>,
    #[serde(skip)]
    pub(super) secret_arguments: Vec<u32>,
}

/// The packages of an environment.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::cmd::task) struct Packages {
    pub(in crate::cmd::task) python: Option<String>,
    /// Lines for `requirements.txt`.
    pub(in crate::cmd::task) pip: Vec<String>,
    /// Lines for an explicit conda file.
    pub(in crate::cmd::task) conda: Vec<String>,
    /// The packages that were sent from the user's machine, because no index has their files.
    pub(in crate::cmd::task) sent: Vec<String>,
}

/// Returns all revisions of a task, oldest first. There are none for a call, or if the caller may
/// not read them.
pub(in crate::cmd::task) fn fetch(client: &ApiClient, task: &TaskStatus) -> Result<Vec<Revision>> {
    let latest = match fetch_one(client, task, None) {
        Err(ClientError::Refused(problem)) if matches!(problem.status, 403 | 404 | 409) => {
            return Ok(Vec::new());
        }
        latest => latest?,
    };
    let count = latest.number;
    ensure!(
        (1..=REVISIONS_MAX).contains(&count),
        "the node reports {count} revisions, but the limit is {REVISIONS_MAX}"
    );

    let mut revisions = Vec::new();
    for number in 1..count {
        revisions.push(Revision::new(
            number,
            fetch_one(client, task, Some(number))?,
        ));
    }
    revisions.push(Revision::new(count, latest));
    Ok(revisions)
}

/// Returns the revision with this number as the node has it, or else the latest.
pub(in crate::cmd::task) fn fetch_one(
    client: &ApiClient,
    task: &TaskStatus,
    number: Option<u32>,
) -> Result<RevisionAnswer, ClientError> {
    client.call(
        routes::TASK_REVISION
            .at(&task.id)
            .query(&RevisionParams { number }),
    )
}

impl Revision {
    /// Returns the command of a part without its secrets.
    pub(in crate::cmd::task) fn redacted(&self, words: &[String]) -> CommandLine {
        redacted(words, &self.secret_arguments)
    }

    fn new(number: u32, answer: RevisionAnswer) -> Self {
        let code = answer.revision;
        let changes: Option<Changes> = parse(answer.files);
        let lock: Option<Lock> = parse(answer.lock_file);
        let is_incomplete = code.files().is_some() && changes.is_none()
            || code.lock_file().is_some() && lock.is_none();
        let changes = changes.unwrap_or_default();

        let mut revision = Self {
            number,
            created: utc(code.created),
            parts: answer.parts,
            patch: (!changes.patch.is_empty()).then(|| format!("revision-{number}.patch")),
            files: changes.files,
            unlisted_files: changes.unlisted_files,
            packages: lock.map(Packages::of),
            continues_checkpoints: code.continues_checkpoints,
            is_incomplete,
            patch_text: changes.patch,
            args: code.args,
            ..Self::default()
        };
        if let Some(origin) = code.origin {
            let arguments = redacted(&origin.arguments, &origin.secret_arguments);
            revision.command = Some(CommandLine::new("mesh30k").append(&arguments).to_string());
            revision.directory = Some(origin.directory);
            revision.repository = origin.repository;
            revision.commit = origin.commit;
            revision.image = origin.image;
            revision.secret_arguments = origin.secret_arguments;
        }
        revision
    }
}

impl Packages {
    fn of(lock: Lock) -> Self {
        let urls = lock.conda.iter().map(|it| without_credentials(&it.url));
        let mut packages = Self {
            conda: urls.collect(),
            ..Self::default()
        };
        if lock.changes.is_some() {
            packages.sent.push("edits to conda packages".to_owned());
        }
        let Some(pip) = lock.pip else {
            return packages;
        };

        let patch = pip.python_patch.map(|patch| format!(".{patch}"));
        packages.python = Some(format!("{}{}", pip.python, patch.unwrap_or_default()));
        for wheel in pip.wheels {
            packages
                .pip
                .push(format!("{}=={}", wheel.name, wheel.version));
            if wheel.is_sent {
                packages.sent.push(wheel.name);
            }
        }
        packages
    }
}

fn parse<T: DeserializeOwned>(content: Option<Content>) -> Option<T> {
    serde_json::from_slice(&content?.into_bytes().ok()?).ok()
}
