//! The local directory that a job has as its top directory.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result};
use mesh30k_client::manifest::repository_top;

use super::relative;

/// The top of a project's repository, or else the current directory. Paths in a job are relative
/// to it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Root {
    /// A canonical path.
    pub(crate) top: PathBuf,
    /// The way from `top` to the current directory, where the job starts. Empty if they are equal.
    pub(crate) start: String,
    /// In a project, `out` is an ordinary name, and absolute paths hold in the job too.
    pub(crate) is_project: bool,
    /// The path by which the shell knows a project's current directory, if that leads through a link.
    pub(super) alias: Option<PathBuf>,
}

impl Root {
    pub(crate) fn find(is_project: bool) -> Result<Self> {
        let current = fs::canonicalize(".").context("cannot find the current directory")?;
        let shell_path = env::var_os("PWD").map(PathBuf::from);
        Self::at(current, is_project, shell_path)
    }

    pub(super) fn at(
        current: PathBuf,
        is_project: bool,
        shell_path: Option<PathBuf>,
    ) -> Result<Self> {
        if !is_project {
            return Ok(Self {
                top: current,
                ..Self::default()
            });
        }

        let top = repository_top(&current);
        let start = current.strip_prefix(&top)?.to_str().and_then(relative);
        let start = start.context(
            "a job cannot start here, because the path is not UTF-8 or has a backslash; rename the \
             directory",
        )?;
        let alias = shell_path.filter(|path| {
            let is_same = path.canonicalize().is_ok_and(|real| real == current);
            path.is_absolute() && is_same && *path != current
        });
        Ok(Self {
            top,
            start,
            is_project,
            alias,
        })
    }

    pub(crate) fn current(&self) -> PathBuf {
        self.top.join(&self.start).components().collect()
    }

    /// Returns the path in the job for a normal path below the current directory.
    pub(crate) fn in_job(&self, path: &str) -> String {
        let parts = [self.start.as_str(), path];
        Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("/")
    }

    /// Returns the way from the top directory to what a word of the command names. An absolute path
    /// stays as it is, unless it is in a project.
    pub(super) fn resolve(&self, word: &str) -> String {
        let mut path = Path::new(word);
        if let Some(inner) = self.alias.iter().find_map(|it| path.strip_prefix(it).ok()) {
            path = inner;
        } else if self.is_project
            && let Ok(inner) = path.strip_prefix(&self.top)
        {
            return inner.to_string_lossy().into_owned();
        }

        // Only a leading `..` is resolved, because a name before it could be a link.
        let mut dir = Path::new(&self.start);
        while let Some((parent, rest)) = dir.parent().zip(path.strip_prefix("..").ok()) {
            dir = parent;
            path = rest;
        }
        dir.join(path).to_string_lossy().into_owned()
    }
}
