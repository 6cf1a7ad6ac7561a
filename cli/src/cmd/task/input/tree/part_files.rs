//! The files that only some parts get: those that an argument with a placeholder names, such as
//! `reads/{sample}.fq`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use mesh30k_api::tasks::PartSpec;
use mesh30k_client::ApiClient;
use mesh30k_client::blobs::{LocalEntry, LocalTree, Selection};
use mesh30k_client::manifest::{Manifest, Scope};
use mesh30k_terminal::count;
use mesh30k_types::blob::Tree;
use mesh30k_types::job::Mount;

use super::named::{Reference, ends_word};
use super::{Mounts, OUT, SHOWN_MAX, is_below, relative, store_files, summary};
use crate::cmd::task::input::hazards::{Draft, option_value};
use crate::cmd::task::input::source::Kind;
use crate::cmd::task::input::template::{Placeholder, Template};
use crate::cmd::task::record::sent_files::SentFiles;

/// Where to look for the files of parts.
pub(in crate::cmd::task) struct Search<'a> {
    pub(in crate::cmd::task) selection: &'a Selection,
    /// Whether earlier tasks may still write a missing file.
    pub(in crate::cmd::task) has_dependencies: bool,
}

/// The files of all parts.
#[derive(Debug, Default)]
pub(in crate::cmd::task) struct PartFiles {
    files: LocalTree,
    /// The files and directories that each part names.
    names: Vec<BTreeSet<String>>,
    pub(in crate::cmd::task) notices: BTreeSet<String>,
}

/// What a part's word refers to.
enum Found {
    Nothing,
    /// All parts have it anyway.
    Shared,
    /// It has a placeholder.
    Unsent,
    Outside,
    /// The part gets it under this path.
    Own(String),
}

impl Search<'_> {
    /// Finds the files that `mounts` lacks. Fails if a part lacks an input that the others have.
    pub(in crate::cmd::task) fn find(
        &self,
        mounts: &mut Mounts,
        args: &[String],
        columns: &[String],
        parts: &[Draft],
    ) -> Result<PartFiles> {
        let mut own = PartFiles {
            names: vec![BTreeSet::new(); parts.len()],
            ..PartFiles::default()
        };
        let words = words(args, columns);
        if words.is_empty() {
            return Ok(own);
        }
        let mounted = mounts.merged();
        let mut known = BTreeMap::<String, Found>::new();
        let top = mounts.root.top.clone();
        for (word, is_redirected) in words {
            let mut missing = Vec::new();
            let mut example = None;
            for (part, names) in parts.iter().zip(&mut own.names) {
                // An empty value stands for an optional file. `data/{x}` must not send all of
                // `data/` then.
                let written = word.expand(&part.values);
                let path = mounts.root.resolve(&written);
                if word
                    .placeholders()
                    .any(|used| part.values.get(used).is_empty())
                    && !top.join(&path).is_file()
                {
                    continue;
                }
                if !known.contains_key(&path) {
                    known.insert(
                        path.clone(),
                        self.look_up(&written, mounts, &mounted, &mut own.files)?,
                    );
                }
                match &known[&path] {
                    Found::Nothing if written.contains(['.', '/']) => {
                        missing.push((&part.name, written))
                    }
                    Found::Nothing | Found::Shared => {}
                    Found::Unsent => mounts.note_mention(&written),
                    Found::Outside => mounts.check_outside(&written)?,
                    Found::Own(_) if written.starts_with('-') => {
                        bail!("the file name {written:?} would act as an option; add the prefix ./")
                    }
                    Found::Own(name) => {
                        names.insert(name.clone());
                        example.get_or_insert(written);
                    }
                }
            }
            let Some(example) = example else {
                // A pattern such as `reads/{sample}_*.fq` names no file, but needs its directory.
                mounts.note_mention(word.prefix());
                continue;
            };
            let Some((name, path)) = missing
                .first()
                .filter(|_| !is_redirected && !self.has_dependencies)
            else {
                continue;
            };
            let problem = format!(
                "{path:?} of the part {name:?} does not exist, unlike {example:?}; this concerns \
                 {}",
                count(missing.len(), "part")
            );
            // The others may be the results of an earlier run.
            if !mounts.root.is_project
                && !self
                    .selection
                    .excluded
                    .iter()
                    .any(|dir| top.join(path).starts_with(dir))
            {
                bail!("{problem}. If that is intended, send the existing files with --mount");
            }
            own.notices.insert(format!("warning: {problem}"));
        }
        if !own.files.is_empty() {
            own.notices.insert(format!(
                "sending {}, each to the parts that name it",
                summary(own.files.keys(), SHOWN_MAX)
            ));
        }
        mounts.uses_local_files |= !own.files.is_empty();
        Ok(own)
    }

    /// Adds what `word` names to `files`, if it may be sent.
    fn look_up(
        &self,
        word: &str,
        mounts: &mut Mounts,
        mounted: &LocalTree,
        files: &mut LocalTree,
    ) -> Result<Found> {
        let path = mounts.root.resolve(word);
        let local = mounts.root.top.join(&path);
        // Most words are not paths, so any error means only that there is nothing to send.
        let Ok(target) = local.canonicalize() else {
            return Ok(Found::Nothing);
        };

        let otherwise = match mounts.reference(&path, mounted) {
            Some(Reference::File(name)) => {
                files.insert(name.clone(), LocalEntry::File(local));
                return Ok(Found::Own(name));
            }
            Some(Reference::Unsent) => Found::Unsent,
            Some(Reference::Outside) => return Ok(Found::Outside),
            // A project's directory may have ignored files.
            None if mounts.root.is_project && target.is_dir() && target == local => Found::Shared,
            None => return Ok(Found::Shared),
        };

        // `--mount` could give a directory or the target of an outer link only to all parts. A word
        // without a slash, such as `train`, may equal the name of a directory by chance.
        let is_allowed = (self.selection.follows_links || target.starts_with(&mounts.root.top))
            && !mounts.stays(&local, &target)
            && (target.is_file() || target.is_dir() && word.contains('/'));
        let is_input =
            |name: &String| !name.is_empty() && (mounts.root.is_project || !is_below(name, OUT));
        let Some(name) = relative(&path).filter(|name| is_allowed && is_input(name)) else {
            return Ok(otherwise);
        };

        if target.is_file() {
            files.insert(name.clone(), LocalEntry::File(local));
            return Ok(Found::Own(name));
        }

        let selection = Selection {
            is_exact: true,
            ..self.selection.clone()
        };
        let manifest = Manifest::read(&local, Scope::Named, &mounts.decisions, &selection)?;
        mounts.withhold(&name, &target, &manifest);

        let inside = manifest
            .sent
            .into_iter()
            .map(|(path, entry)| (format!("{name}/{path}"), entry));
        files.extend(inside.filter(|(path, _)| !mounted.contains_key(path)));
        files.insert(name.clone(), LocalEntry::Directory { modified_ns: None });
        Ok(Found::Own(name))
    }
}

/// Returns the arguments with placeholders and the words in them, each with whether a shell writes
/// to it.
fn words(args: &[String], columns: &[String]) -> Vec<(Template, bool)> {
    let mut words = Vec::new();
    for arg in args {
        let whole =
            [arg, option_value(arg)].map(|text| (Template::with_columns(text, columns), false));
        for word in Template::with_columns(arg, columns)
            .words(ends_word)
            .into_iter()
            .chain(whole)
        {
            // With `--each DIR`, `{}` is a path on the host.
            let is_local = !word.0.is_constant()
                && word.0.placeholders().all(|used| used != Placeholder::Path);
            if is_local && !words.contains(&word) {
                words.push(word);
            }
        }
    }
    words
}

impl PartFiles {
    /// Returns the files that some part gets.
    pub(in crate::cmd::task) const fn files(&self) -> &LocalTree {
        &self.files
    }

    /// Stores the files in the node, and gives each part a mount with its own.
    pub(in crate::cmd::task) fn store(
        &self,
        client: &ApiClient,
        parts: &mut [PartSpec],
        sent: &mut SentFiles,
    ) -> Result<()> {
        if self.files.is_empty() {
            return Ok(());
        }
        let stored = store_files(client, &self.files, Kind::Native, sent)?;
        let distinct: BTreeSet<_> = self
            .names
            .iter()
            .filter(|names| !names.is_empty())
            .collect();
        let mut listings = Vec::new();
        for names in &distinct {
            // `0` is the character after the slash.
            let inside = names
                .iter()
                .flat_map(|name| stored.range(format!("{name}/")..format!("{name}0")));
            let entries = names
                .iter()
                .filter_map(|name| stored.get_key_value(name))
                .chain(inside);
            listings.push(
                Tree::with_times(
                    &entries
                        .map(|(path, entry)| (path.clone(), entry.clone()))
                        .collect(),
                )?
                .to_bytes(),
            );
        }
        let trees: BTreeMap<_, _> = distinct
            .into_iter()
            .zip(client.put_blob_batch(&listings)?)
            .collect();
        for (part, names) in parts.iter_mut().zip(&self.names) {
            part.mounts.extend(trees.get(names).map(|tree| Mount {
                path: "/".to_owned(),
                tree: *tree,
            }));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::cmd::task::input::template::Values;
    use crate::cmd::task::input::tree::Root;

    /// Returns the names of each part's files, and whether the job gets placeholders.
    fn find(arg: &str, values: &[&str]) -> Result<(Vec<String>, bool)> {
        let home = tempfile::tempdir()?;
        let current = home.path().canonicalize()?.join("project");
        for name in ["r/a.fq", "r/b c.fq", "d/a/x", ".env", "../outside"] {
            fs::create_dir_all(current.join(name).parent().unwrap())?;
            fs::write(current.join(name), name)?;
        }
        std::os::unix::fs::symlink("../outside", current.join("link"))?;
        let draft = |value: &&str| Draft {
            name: (*value).to_owned(),
            values: Values {
                cells: vec![(*value).to_owned()],
                ..Values::default()
            },
        };
        let parts: Vec<_> = values.iter().map(draft).collect();
        let search = Search {
            selection: &Selection::default(),
            has_dependencies: false,
        };
        let mut mounts = Mounts {
            root: Root::at(current, false, None)?,
            ..Mounts::default()
        };
        let found = search.find(&mut mounts, &[arg.to_owned()], &["s".to_owned()], &parts)?;
        Ok((
            found.names.into_iter().map(String::from_iter).collect(),
            mounts.uses_local_files(),
        ))
    }

    #[test]
    fn each_part_gets_only_what_it_names() {
        for arg in [
            "r/{s}.fq",
            "--in=./r/{s}.fq",
            "wc <'r/{s}.fq' >out/{s}",
            "r/{s}.fq,x",
        ] {
            let (names, _) = find(arg, &["a", "b c"]).unwrap();
            assert_eq!(names, ["r/a.fq", "r/b c.fq"], "{arg}");
        }
        assert_eq!(find("d/{s}", &["a", ""]).unwrap().0, ["d/a", ""]);
    }

    #[test]
    fn table_cannot_send_secrets_or_outer_files() {
        for (arg, value) in [
            ("{s}", ".env"),
            ("{s}", "link"),
            ("{s}", "d"),
            ("r/{s}*", "a"),
        ] {
            let (names, has_placeholders) = find(arg, &[value]).unwrap();
            assert!(names == [""] && has_placeholders, "{value}");
        }
        let error = find("r/{s}", &["../../outside"]).unwrap_err();
        assert!(error.to_string().contains("--mount"), "{error}");
    }

    #[test]
    fn missing_input_of_one_part_is_refused() {
        assert!(
            find("r/{s}.fq", &["a", "z"])
                .unwrap_err()
                .to_string()
                .contains("\"r/z.fq\"")
        );
        find("sort > r/{s}.fq", &["a", "z"]).unwrap();
    }
}
