//! The manifest: the one rule that decides which local files leave this machine.
//!
//! A file leaves only if git tracks it, or if the user has named or approved it or its directory.
//! A likely secret must be named itself. Everything else is *omitted*, with a [`Reason`].
//!
//! A program that misses a file often continues with another result. So a native job gets a
//! [`Placeholder`] for what is omitted, and fails if it reads one. Whoever cannot send placeholders
//! must refuse an omission that the user has not decided.

mod git;
mod kinds;
mod placeholders;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use self::git::Git;
pub use self::git::{ignored_files, repository_top};
pub use self::kinds::{
    RECORDS_DIR, first_omitted, is_environment, is_local_state, is_secret, is_secret_content,
};
pub use self::placeholders::{Omitted, Placeholder, Placeholders, TooManyPlaceholders};
use crate::ClientError;
use crate::blobs::{Candidate, Directory, FileCache, LocalTree, Selection, file_error};

/// Why a path stays on this machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    /// Git does not track it, and the user has neither named nor approved it.
    Untracked,
    /// Like [`Self::Untracked`], but git's ignore rules match it.
    Ignored,
    Secret,
    /// A `.git`, which has the whole history.
    Repository,
    /// A tree cannot hold it. The text says why, and what to do.
    Unsupported(String),
    /// The state of a local tool, such as a virtual environment, which works only on this machine.
    Tool,
    Cache,
    /// It is among [`Selection::excluded`].
    Output,
    /// The user has decided that it stays.
    Declined,
}

impl Reason {
    /// Returns whether a program may miss the path, without the user having accepted that.
    pub const fn needs_decision(&self) -> bool {
        !matches!(
            self,
            Self::Tool | Self::Cache | Self::Output | Self::Declined
        )
    }

    /// Returns the reason as one word.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Untracked => "untracked",
            Self::Ignored => "ignored",
            Self::Secret => "secret",
            Self::Repository => "repository",
            Self::Unsupported(_) => "unsupported",
            Self::Tool => "tool",
            Self::Cache => "cache",
            Self::Output => "output",
            Self::Declined => "declined",
        }
    }
}

/// The topmost paths that stay on this machine.
pub type Omissions = BTreeMap<PathBuf, Reason>;

/// What the user has decided. Each path is absolute, and its parent is canonical.
#[derive(Clone, Debug, Default)]
pub struct Decisions {
    /// These are sent. A directory brings its untracked files, but no likely secret. It brings
    /// ignored files only if it is ignored itself.
    pub approved: BTreeSet<PathBuf>,
    /// These stay, even if git tracks them.
    pub excluded: BTreeSet<PathBuf>,
    /// These stay for as long as they would need a decision.
    pub declined: BTreeSet<PathBuf>,
    /// Whether a project sends all files that git would add.
    pub approves_untracked: bool,
    /// Whether everything that would need a decision is declined.
    pub declines_rest: bool,
}

/// How the user has chosen a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// By its name, which covers its content.
    Named,
    /// As a project, whose tracked files are sent. Outside git, nothing is tracked.
    Project,
    /// Not at all. It is only the current directory.
    Current,
}

/// What is sent of one directory, and what is not. Paths are relative to it.
#[derive(Debug, Default)]
pub struct Manifest {
    pub sent: LocalTree,
    pub omitted: Omissions,
}

impl Manifest {
    /// Lists `dir`. It does not enter an omitted directory.
    ///
    /// # Errors
    /// Same as [`Directory::read`].
    pub fn read(
        dir: &Path,
        scope: Scope,
        decisions: &Decisions,
        selection: &Selection,
    ) -> Result<Self, ClientError> {
        let root = fs::canonicalize(dir).map_err(file_error(dir))?;
        let mut rule = Rule {
            decisions,
            git: Git::new(&root),
            cache: &selection.cache,
        };
        let relative = |path: &Path| path.strip_prefix(dir).unwrap_or(path).to_owned();

        let mut omitted = Omissions::new();
        let Directory {
            entries,
            unsupported,
            excluded,
        } = Directory::read_filtered(dir, selection, &mut |entry| {
            // The link to it has passed already, and git knows nothing of a target outside the files.
            let is_link_target = entry.location != root.join(relative(entry.path));
            let scope = if is_link_target { Scope::Named } else { scope };
            let Some(reason) = rule.judge(entry, scope) else {
                return true;
            };
            omitted.insert(relative(entry.path), reason);
            false
        })?;

        for (path, problem) in unsupported {
            let reason = if decisions.declines(&root.join(relative(&path))) {
                Reason::Declined
            } else {
                Reason::Unsupported(problem)
            };
            omitted.insert(relative(&path), reason);
        }
        omitted.extend(excluded.iter().map(|path| (relative(path), Reason::Output)));
        Ok(Self {
            sent: entries,
            omitted,
        })
    }
}

impl Decisions {
    fn declines(&self, path: &Path) -> bool {
        self.declines_rest || self.declined.contains(path)
    }

    /// Returns the nearest approved directory above the entry, within the listed one.
    fn approved_parent<'a>(&self, entry: &Candidate<'a>) -> Option<&'a Path> {
        let parents = entry.location.ancestors().skip(1);
        parents
            .take_while(|dir| dir.starts_with(entry.root))
            .find(|dir| self.approved.contains(*dir))
    }
}

/// Returns whether `paths` has `dir`, or a path below it.
fn has_below(paths: &BTreeSet<PathBuf>, dir: &Path) -> bool {
    let mut following = paths.range::<Path, _>((Bound::Included(dir), Bound::Unbounded));
    following.next().is_some_and(|path| path.starts_with(dir))
}

struct Rule<'a> {
    decisions: &'a Decisions,
    git: Git,
    cache: &'a FileCache,
}

impl Rule<'_> {
    /// Returns why an entry is omitted, or `None` if it is sent.
    fn judge(&mut self, entry: &Candidate<'_>, scope: Scope) -> Option<Reason> {
        if self.decisions.excluded.contains(entry.location) {
            return Some(Reason::Declined);
        }
        // A directory is entered for the sake of an approved path, but its other entries are judged
        // one by one.
        if has_below(&self.decisions.approved, entry.location) {
            return None;
        }

        let reason = self.undecided(entry, scope)?;
        if reason.needs_decision() && self.decisions.declines(entry.location) {
            return Some(Reason::Declined);
        }
        Some(reason)
    }

    fn undecided(&mut self, entry: &Candidate<'_>, scope: Scope) -> Option<Reason> {
        let approved = self.decisions.approved_parent(entry);
        let is_tracked = scope == Scope::Project && self.git.tracks(entry.location);
        match kinds::reason(entry, approved.unwrap_or(entry.root), self.cache) {
            Some(Reason::Cache | Reason::Tool) if is_tracked => return None,
            Some(reason) => return Some(reason),
            None => {}
        }

        match scope {
            Scope::Named => None,
            Scope::Current => approved.is_none().then_some(Reason::Untracked),
            Scope::Project if is_tracked => None,
            Scope::Project => self.judge_untracked(entry, approved),
        }
    }

    fn judge_untracked(
        &mut self,
        entry: &Candidate<'_>,
        approved: Option<&Path>,
    ) -> Option<Reason> {
        // An editable install leaves this. The job's environment has its own copy.
        if entry
            .location
            .extension()
            .is_some_and(|it| it == "egg-info")
        {
            return Some(Reason::Cache);
        }

        if self.git.ignores(entry.location, entry.is_dir) {
            let is_approved = approved.is_some_and(|dir| self.git.ignores(dir, true));
            return (!is_approved).then_some(Reason::Ignored);
        }
        if approved.is_some() || self.decisions.approves_untracked {
            return None;
        }

        // Like `git status`, pass over a directory that has only ignored files.
        if entry.is_dir && !self.git.would_add_below(entry.location) {
            return Some(Reason::Ignored);
        }
        Some(Reason::Untracked)
    }
}
