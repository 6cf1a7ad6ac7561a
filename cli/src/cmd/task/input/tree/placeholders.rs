//! Which local paths a native job gets placeholders for.
//!
//! A project has them for all that it omits. Any other job has them for the current directory, once
//! it gets a local file or its command mentions one.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, anyhow};
use mesh30k_client::blobs::{LocalEntry, LocalTree, Selection};
use mesh30k_client::manifest::{Manifest, Omitted, Placeholder, Placeholders, Reason, Scope};
use mesh30k_types::blob::{TimedEntry, TreeEntry};

use super::{Mounts, OUT, has_entry_below, is_below};
use crate::cmd::task::input::each::INPUT_DIR;
use crate::sending::locate;

impl Mounts {
    /// Records what `manifest` omits of the local directory `dir`, which the job has at `place`.
    pub(super) fn withhold(&mut self, place: &str, dir: &Path, manifest: &Manifest) {
        for (path, reason) in &manifest.omitted {
            let omitted = Omitted {
                local: dir.join(path),
                reason: reason.clone(),
            };
            self.withheld.insert(Path::new(place).join(path), omitted);
        }
    }

    /// Keeps the names in the directory of `--each` from the hosts, so that a part depends only on
    /// its own file.
    pub(crate) fn hide_each_dir(&mut self, dir: &Path) -> Result<()> {
        self.each_dir = Some(locate(dir)?);
        self.uses_local_files = true;
        Ok(())
    }

    /// Outside a project, records the entries of the current directory as omitted, if the job uses
    /// local files.
    pub(crate) fn list_current_dir(&mut self, selection: &Selection) -> Result<()> {
        if self.root.is_project || !self.uses_local_files() {
            return Ok(());
        }

        let top = self.root.top.clone();
        let mut manifest =
            Manifest::read(&top, Scope::Current, &self.decisions, &exact(selection))?;
        // The job has its own directories for output, and the mounts hide what is in their place.
        manifest.omitted.retain(|path, _| {
            !(path.starts_with(OUT)
                || selection.excluded.contains(&top.join(path))
                || self.withheld.contains_key(path)
                || self.replaces(path))
        });
        self.withhold("", &top, &manifest);
        Ok(())
    }

    /// Returns whether the job gets a local file, or its command mentions one.
    pub(crate) const fn uses_local_files(&self) -> bool {
        self.uses_local_files || !self.layers.is_empty()
    }

    /// Returns the placeholders for the omitted paths at which the job finds nothing else.
    pub(crate) fn placeholders(&self) -> Result<Placeholders> {
        let mut withheld = self.withheld.clone();
        let mut decisions = self.decisions.clone();
        let sent = self.merged();

        let mut each_dir = None;
        if let Some(dir) = &self.each_dir {
            let inputs = self.root.in_job(INPUT_DIR);
            withheld.retain(|path, it| !path.starts_with(&inputs) && it.local != *dir);
            decisions.excluded.insert(dir.clone());
            let name = dir.strip_prefix(&self.root.top).ok().and_then(Path::to_str);
            let is_hidden = |name: &&str| {
                !(name.is_empty()
                    || decisions.declines_rest
                    || is_below(name, &inputs)
                    || sent.contains_key(*name))
            };
            each_dir = name.filter(is_hidden).map(|name| (name.to_owned(), dir));
        }

        let Placeholders(mut placeholders) =
            Placeholders::of(&withheld, &decisions).map_err(|error| {
                anyhow!(
                    "{error}; if the job reads none of them, add `--untracked leave-out`, or else \
                     run it in a smaller directory"
                )
            })?;
        if let Some((name, dir)) = each_dir {
            let placeholder = Placeholder {
                entry: (TreeEntry::Unlisted, None),
                local: dir.clone(),
                omitted: Omitted {
                    local: dir.clone(),
                    reason: Reason::Unsupported("--each gives each part only its own file".into()),
                },
            };
            placeholders.insert(name, placeholder);
        }

        placeholders.retain(|name, it| !is_shadowed(name, &it.entry.0, &sent));
        Ok(Placeholders(placeholders))
    }

    /// Returns the entries of the lowest mount: the placeholders, and the directory in which the job
    /// starts.
    pub(super) fn background(&self, placeholders: &Placeholders) -> BTreeMap<String, TimedEntry> {
        let entries = placeholders.0.iter();
        let mut entries: BTreeMap<_, _> = entries
            .map(|(name, placeholder)| (name.clone(), placeholder.entry.clone()))
            .collect();
        if !self.root.start.is_empty() {
            entries
                .entry(self.root.start.clone())
                .or_insert((TreeEntry::Directory, None));
        }
        entries
    }
}

/// Returns the rules for the directories that a native job gets in their own place.
pub(super) fn exact(selection: &Selection) -> Selection {
    Selection {
        is_exact: true,
        skips_unsupported: true,
        ..selection.clone()
    }
}

/// Returns whether a placeholder has to give way to the entries that are sent.
fn is_shadowed(name: &str, entry: &TreeEntry, sent: &LocalTree) -> bool {
    let mut parents = Path::new(name).ancestors().skip(1).filter_map(Path::to_str);
    let is_file = |path: &str| {
        matches!(
            sent.get(path),
            Some(LocalEntry::File(_) | LocalEntry::Link { .. })
        )
    };
    sent.contains_key(name)
        || parents.any(is_file)
        || (!entry.is_directory() && has_entry_below(sent, name))
}
