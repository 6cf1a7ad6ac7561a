//! The symbolic links and empty directories of a result. They are created last, because a collision
//! can move files.
//!
//! Each link points directly at something that this task has saved. So a link cannot leave the
//! directory, form a chain or a loop, or point at one of the user's files. Any other link is saved
//! as a text file, as git does on a file system without links.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use mesh30k_types::blob::{check_path, is_inner_link};
use mesh30k_types::output::LINK_SUFFIX;

use super::{Ending, Notice, Origin, OutputDir, Saved};

/// Maximum length of a chain of links, as in `libz.so -> libz.so.1 -> libz.so.1.3`.
const HOPS_MAX: usize = 8;

/// A link, or an empty directory if it has no text.
pub(super) struct Deferred {
    origin: Origin,
    /// Ends with a slash for a directory.
    path: String,
    /// The link's target, as the job has written it.
    text: Option<String>,
    /// The path of the same part to which the link leads, if there is one.
    target: Option<String>,
}

/// Returns the path to which the link at `path` finally leads, unless that is outside the archive.
pub(in crate::cmd::task) fn resolve_link(
    links: &BTreeMap<String, String>,
    path: &str,
) -> Option<String> {
    let mut path = path.to_owned();
    for _ in 0..=HOPS_MAX {
        let Some(target) = links.get(&path) else {
            return check_path(&path).is_ok().then_some(path);
        };
        if !is_inner_link(&path, target) {
            return None;
        }
        let mut names: Vec<_> = path.split('/').collect();
        names.pop();
        for name in target.split('/') {
            match name {
                "" | "." => {}
                ".." => _ = names.pop(),
                _ => names.push(name),
            }
        }
        path = names.join("/");
    }
    None
}

/// Returns the text of a link at `path` that leads to `target`. Both are relative to one directory.
pub(super) fn link_text(path: &str, target: &str) -> PathBuf {
    let parents = path.matches('/').count();
    let shared = path
        .split('/')
        .take(parents)
        .zip(target.split('/'))
        .take_while(|(left, right)| left == right)
        .count();
    std::iter::repeat_n("..", parents - shared)
        .chain(target.split('/').skip(shared))
        .collect()
}

impl OutputDir {
    /// Notes a link for [`Self::create_deferred`].
    pub(in crate::cmd::task) fn defer_link(
        &mut self,
        origin: &Origin,
        path: &str,
        text: &str,
        target: Option<&str>,
    ) {
        self.deferred.push(Deferred {
            origin: origin.clone(),
            path: path.to_owned(),
            text: Some(text.to_owned()),
            target: target.map(str::to_owned),
        });
    }

    /// Notes an empty directory for [`Self::create_deferred`].
    pub(in crate::cmd::task) fn defer_directory(&mut self, origin: &Origin, path: &str) {
        self.deferred.push(Deferred {
            origin: origin.clone(),
            path: format!("{path}/"),
            text: None,
            target: None,
        });
    }

    /// Creates the links and empty directories. [`Self::refusal`] names those that are missing.
    pub(in crate::cmd::task) fn create_deferred(&mut self) {
        let deferred = std::mem::take(&mut self.deferred);
        let mut writers = BTreeMap::<String, usize>::new();
        for Deferred { origin, path, .. } in deferred
            .iter()
            .filter(|it| it.origin.ending == Ending::Succeeded)
        {
            *writers.entry(self.places(origin, path).shared).or_default() += 1;
        }
        for Deferred {
            origin,
            path,
            text,
            target,
        } in deferred
        {
            let places = self.places(&origin, &path);
            let is_contested = text.is_some() && writers.get(&places.shared) != Some(&1);
            let is_taken = text.is_some() && !self.colliding(&places.shared).is_empty();
            let is_separate =
                origin.ending != Ending::Succeeded || !places.may_share || is_contested || is_taken;
            let place = if is_separate {
                places.own
            } else {
                places.shared
            };
            let is_created = match &target {
                Some(target) => self
                    .saved_place(&origin, target)
                    .or_else(|| self.saved_place(&origin, &format!("{target}/")))
                    .is_some_and(|target| self.link(&place, &target).is_ok()),
                None => text.is_none() && self.create_directory(&place).is_ok(),
            };
            if is_created {
                if places.is_renamed {
                    self.note(Notice::Renamed, &place);
                }
            } else if text.is_none_or(|text| self.save_as_text(&origin, &path, &text).is_err()) {
                self.note(Notice::NotCreated, &place);
                self.unsaved_parts.insert(origin.part);
            }
        }
    }

    fn save_as_text(&mut self, origin: &Origin, path: &str, text: &str) -> Result<()> {
        let name = format!("{path}{LINK_SUFFIX}");
        self.save(origin, &name, false, |file| file.write_all(text.as_bytes()))?;
        self.note(Notice::LinkAsText, &name);
        Ok(())
    }

    /// Returns where a file or a directory of this part was saved.
    fn saved_place(&self, origin: &Origin, path: &str) -> Option<String> {
        let places = self.places(origin, path);
        let shared = (origin.ending == Ending::Succeeded).then_some(places.shared);
        [places.own].into_iter().chain(shared).find(|place| {
            let prefix = format!("{place}/");
            let mut below = self.saved.range(prefix.clone()..);
            self.saved.get(place) == Some(&Saved::File)
                || below
                    .next()
                    .is_some_and(|(path, _)| path.starts_with(&prefix))
        })
    }

    pub(super) fn create_directory(&mut self, path: &str) -> Result<()> {
        self.root.create_directory(path.as_ref())?;
        self.saved.insert(path.to_owned(), Saved::Directory);
        Ok(())
    }

    /// Creates a link. It replaces only a link that an earlier task could have created.
    pub(super) fn link(&mut self, path: &str, target: &str) -> Result<()> {
        ensure!(
            !Path::new(path).starts_with(target),
            "the link {path:?} is not safe"
        );
        let text = link_text(path, target);
        let _lock = self.lock();
        match self.root.read_link(path.as_ref()) {
            Ok(old) if old == text => {}
            Ok(old) if old.to_str().is_some_and(|old| is_inner_link(path, old)) => {
                self.set_aside(path, None)?;
                self.root.symlink(path.as_ref(), &text)?;
            }
            _ => self.root.symlink(path.as_ref(), &text)?,
        }
        self.saved
            .insert(path.to_owned(), Saved::Link(target.to_owned()));
        Ok(())
    }
}
