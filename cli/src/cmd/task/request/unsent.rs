//! What to do after a part has read a file that was not sent.

use std::collections::BTreeSet;
use std::env;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_api::tasks::{PartStatus, PartsParams};
use mesh30k_client::ApiClient;
use mesh30k_client::manifest::{Omitted, Placeholders, Reason};
use mesh30k_ledger::types::Hash;
use mesh30k_text::CommandLine;
use mesh30k_types::output::Exit;

use super::consent::{Question, command_with, from_current};
use crate::exit::ExitCode;
use crate::output::note;
use crate::sending::options;

/// Maximum number of paths in a suggested command.
const SUGGESTED_MAX: usize = 12;

/// What a native job did not get.
#[derive(Default)]
pub(crate) struct Unsent {
    pub(super) placeholders: Placeholders,
    /// The canonical directory of `--project`.
    pub(super) project: Option<PathBuf>,
}

impl Unsent {
    /// Follows up on a task that has ended with the exit `code`, and returns that. If the user agrees
    /// to send more files, the command starts again instead.
    pub(crate) fn conclude(&self, client: &ApiClient, task: &Hash, code: u8) -> Result<u8> {
        let has_failed = code != 0 && code != ExitCode::Interrupted as u8;
        if has_failed && self.follow_up(client, task)? {
            // A new process has none of the first run's signal handlers and listeners.
            let mut again = Command::new(env::current_exe()?);
            return Err(again.args(crate::ARGUMENTS.iter().skip(1)).exec().into());
        }
        Ok(code)
    }

    /// Asks about the files that the failed parts of a task have read, or says how to send them.
    /// Returns whether the user wants to run the command again at once.
    fn follow_up(&self, client: &ApiClient, task: &Hash) -> Result<bool> {
        let read = self.read_by(client, task)?;
        let Some(first) = read.first() else {
            return Ok(false);
        };

        if let Some(top) = &self.project
            && !matches!(first.reason, Reason::Unsupported(_))
        {
            let question = Question {
                top,
                files: self.like(first),
                variables: Vec::new(),
            };
            // A second run would add its output to that of the first.
            let may_repeat = io::stdout().is_terminal();
            let text = if may_repeat {
                "Send them, and run again? With n, the job runs without them."
            } else {
                "Send them from now on? With n, jobs run without them."
            };
            let heading = format!(
                "{:?} stays on your machine, because {}. The job may need these:",
                from_current(&first.local),
                why(first)
            );
            if question.settle(&heading, text)? {
                if !may_repeat {
                    note("Run the command again.");
                }
                return Ok(may_repeat);
            }
        }

        for line in self.advice(first, &read) {
            note(line);
        }
        Ok(false)
    }

    fn read_by(&self, client: &ApiClient, task: &Hash) -> Result<BTreeSet<&Omitted>> {
        let mut read = BTreeSet::new();
        if self.placeholders.0.is_empty() {
            return Ok(read);
        }

        let query = PartsParams {
            status: Some(PartStatus::Failed),
            ..PartsParams::default()
        };
        for row in client.call(routes::TASK_PARTS.at(task).query(&query))? {
            // A host chooses the text, so it counts only if it names a placeholder.
            if let Some(Exit::NotSent(path)) = row.result.map(|result| result.exit)
                && let Some(placeholder) = self.placeholders.0.get(&path)
            {
                read.insert(&placeholder.omitted);
            }
        }
        Ok(read)
    }

    /// Returns `omitted`, and then the other paths that stay for the same reason. The part was ended
    /// at the first, so it may need them too. A likely secret brings no other.
    fn like(&self, omitted: &Omitted) -> Vec<PathBuf> {
        let placeholders = self.placeholders.0.values();
        let others: BTreeSet<_> = placeholders
            .filter(|it| it.hides_content() && it.omitted.reason == omitted.reason)
            .map(|it| &it.omitted.local)
            .filter(|path| **path != omitted.local && omitted.reason != Reason::Secret)
            .collect();
        [&omitted.local]
            .into_iter()
            .chain(others)
            .cloned()
            .collect()
    }

    fn advice(&self, first: &Omitted, read: &BTreeSet<&Omitted>) -> Vec<String> {
        let read = read.iter().take(SUGGESTED_MAX);
        let paths: Vec<_> = read.map(|it| from_current(&it.local)).collect();
        // Only --mount follows a link that leads out of the directory.
        let option = if first.local.is_symlink() {
            "--mount"
        } else {
            "--send"
        };

        let mut lines = vec![
            format!(
                "{:?} stays on your machine, because {}.",
                from_current(&first.local),
                why(first)
            ),
            format!("To send it: {}", command_with(&options(option, &paths))),
        ];
        let mut without = options("--leave-out", &paths);
        match (&first.reason, &self.project) {
            (Reason::Untracked, Some(_)) => lines.push(format!(
                "To send all files that git would add: {}",
                command_with(&CommandLine::new("--untracked send"))
            )),
            (Reason::Untracked, None) => lines.push(format!(
                "To send your project: {}",
                command_with(&CommandLine::new("--project"))
            )),
            // A build has many products, and makes them again if it finds none.
            (Reason::Ignored, _) if self.like(first).len() > 1 => {
                without = CommandLine::new("--untracked leave-out");
            }
            _ => {}
        }
        lines.push(format!("To run without it: {}", command_with(&without)));
        lines
    }
}

fn why(omitted: &Omitted) -> &str {
    match &omitted.reason {
        Reason::Ignored => "git ignores it",
        Reason::Secret => "it may be a secret",
        Reason::Repository => "it has the whole history",
        Reason::Unsupported(problem) => problem,
        _ => "you have not named it, and only --project sends what git tracks",
    }
}
