//! Finds the local files that a job gets, and settles those and the variables that need a decision.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, bail};
use mesh30k_client::blobs::{LocalEntry, Selection};
use mesh30k_client::manifest::{Decisions, Placeholders, Reason, repository_top};

use super::Request;
use super::answers::Answers;
use super::consent::{Question, command_with};
use super::variables::Code;
use crate::cmd::task::input::Division;
use crate::cmd::task::input::source::Kind;
use crate::cmd::task::input::tree::{Mounts, PartFiles, Root, Search};
use crate::sending::{locate, options};

/// Everything that decides a job's files, besides its command line and the user's decisions.
pub(super) struct Finder<'a> {
    pub(super) request: &'a Request,
    pub(super) kind: Kind,
    pub(super) root: &'a Root,
    pub(super) division: &'a Division,
    pub(super) selection: &'a Selection,
    /// The topmost directory that this command has created for `--out`.
    pub(super) created_dir: Option<&'a Path>,
}

pub(super) struct LocalFiles {
    pub(super) mounts: Mounts,
    pub(super) part_files: PartFiles,
    pub(super) notices: Vec<String>,
}

impl Finder<'_> {
    pub(super) fn find(&self, decisions: &Decisions) -> Result<LocalFiles> {
        let Request {
            args, job, input, ..
        } = self.request;
        let (mount_args, mut notices) = job.mounts(args);
        let mut mounts =
            Mounts::read(self.root, &mount_args, self.kind, self.selection, decisions)?;
        if Kind::JOBS.contains(&self.kind) {
            notices.extend(mounts.add_named(self.kind, args)?);
        }

        let mut part_files = PartFiles::default();
        if self.kind == Kind::Native {
            let search = Search {
                selection: self.selection,
                has_dependencies: !self.request.after.is_empty(),
            };
            let drafts = self.division.drafts(self.kind);
            part_files = search.find(&mut mounts, args, self.division.columns(), &drafts)?;
            notices.extend(part_files.notices.iter().cloned());

            if let Some(dir) = input.each_dir() {
                mounts.hide_each_dir(dir)?;
            }
            mounts.list_current_dir(self.selection)?;
            match (self.created_dir, self.selection.excluded.first()) {
                // A project's script may create this directory itself, or take it for a sign that
                // its work is done.
                (Some(dir), _) if job.project => mounts.remove_dir(dir),
                (_, Some(dir)) => mounts.add_output_dir(dir, args),
                (_, None) => {}
            }
        }
        Ok(LocalFiles {
            mounts,
            part_files,
            notices,
        })
    }

    /// Asks one question about the untracked files of a project and the `unsent` variables that the
    /// job may read, and updates `files`. Returns the variables that the user has approved.
    ///
    /// Without an answer, the files stay here. Nothing can watch a variable, so that is an error.
    pub(super) fn settle(
        &self,
        files: &mut LocalFiles,
        mut decisions: Decisions,
        unsent: BTreeSet<String>,
    ) -> Result<Vec<String>> {
        let top = repository_top(&self.root.top);
        let mut answers = Answers::load(&top)?;

        // The code in untracked files counts too, so that a yes leads to no second question.
        let untracked = self.untracked(files)?;
        let possible = self.variables(files, &untracked, unsent.clone());
        let paths = untracked.0.values().map(|it| it.omitted.local.clone());
        let question = Question {
            top: &top,
            files: Vec::from_iter(BTreeSet::from_iter(paths)),
            variables: possible.clone(),
        };
        let heading = "The job may need these, but gets only what git tracks or you name:";
        if question
            .without(&answers)
            .settle(heading, "Send them? Its hosts can read them.")?
        {
            answers = Answers::load(&top)?;
            if self.root.is_project {
                answers.add_to(&mut decisions);
                *files = self.find(&decisions)?;
            }
        }

        let mut variables = possible;
        if !untracked.0.is_empty() {
            variables = self.variables(files, &Placeholders::default(), unsent);
        }
        let (decided, undecided): (Vec<_>, Vec<_>) = variables
            .into_iter()
            .partition(|name| answers.variables.contains_key(name));
        if !undecided.is_empty() {
            bail!(
                "the job may read {} from your shell, but gets a variable only if you agree\n\
                 To send the value: {}\n\
                 To run without it: {}",
                undecided.join(", "),
                command_with(&options("--env", &undecided)),
                command_with(&options("--no-env", &undecided)),
            );
        }
        let is_approved = |name: &String| answers.variables.get(name) == Some(&true);
        Ok(decided.into_iter().filter(is_approved).collect())
    }

    /// Returns the placeholders for the untracked files about which to ask.
    fn untracked(&self, files: &LocalFiles) -> Result<Placeholders> {
        if !self.root.is_project {
            return Ok(Placeholders::default());
        }

        // Earlier results are seldom an input, and each part gets its own file of `--each`.
        let results = self.selection.excluded.first();
        let results = results.filter(|dir| !self.root.current().starts_with(dir));
        let inputs = self.request.input.each_dir().map(locate).transpose()?;
        let inputs = inputs.filter(|dir| !self.root.current().starts_with(dir));

        let mut placeholders = files.mounts.placeholders()?;
        placeholders.0.retain(|name, placeholder| {
            placeholder.omitted.reason == Reason::Untracked
                && placeholder.hides_content()
                && !files.part_files.files().contains_key(name)
                && !results
                    .into_iter()
                    .chain(&inputs)
                    .any(|dir| placeholder.local.starts_with(dir))
        });
        Ok(placeholders)
    }

    /// Returns those of the `unsent` variables that the job may read, if it also gets `untracked`.
    fn variables(
        &self,
        files: &LocalFiles,
        untracked: &Placeholders,
        unsent: BTreeSet<String>,
    ) -> Vec<String> {
        let shared = files.mounts.merged();
        let mut local_files = Vec::new();
        for (name, entry) in shared.iter().chain(files.part_files.files()) {
            if let LocalEntry::File(path) = entry {
                local_files.push((Path::new(name), path.as_path()));
            }
        }
        for (name, placeholder) in &untracked.0 {
            local_files.push((Path::new(name), placeholder.local.as_path()));
        }

        let code = Code {
            args: &self.request.args,
            current: &self.root.current(),
            files: local_files,
            is_project: self.root.is_project,
            cache: &self.selection.cache,
        };
        code.variables(unsent)
    }
}
