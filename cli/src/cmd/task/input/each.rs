//! `--each`: one part for each file of a directory.
//!
//! A part contains only its own file, so a host sees no other file, and a change to one file leaves
//! the cached results of the others valid.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mesh30k_agents_core::INPUT_BYTES_MAX;
use mesh30k_api::tasks::{PARTS_MAX, PartSpec};
use mesh30k_client::ApiClient;
use mesh30k_client::blobs::{LocalEntry, LocalTree, Selection};
use mesh30k_client::manifest::{Decisions, Manifest, Reason, Scope};
use mesh30k_types::blob::Tree;
use mesh30k_types::job::Mount;

use super::hazards::Draft;
use super::source::Kind;
use super::template::{CommandLine, Placeholder, Values};
use super::tree::{self, Root};
use crate::cmd::task::record::sent_files::SentFiles;
use crate::sending::refuse_omissions;

/// The directory in which a part finds its file. It also keeps a name with a leading dash from
/// acting as an option.
pub(super) const INPUT_DIR: &str = "in";
/// Files in which a tool describes their directory.
const MARKERS: [&str; 5] = [
    ".gitattributes",
    ".gitignore",
    ".gitkeep",
    ".keep",
    ".snakemake_timestamp",
];

/// Lists the files below `dir`, and checks that this kind of program can take them.
pub(super) fn list(
    dir: &Path,
    kind: Kind,
    selection: &Selection,
    decisions: &Decisions,
) -> Result<LocalTree> {
    let shown = dir.display();
    let canonical = fs::canonicalize(dir).with_context(|| format!("cannot list {shown}"))?;
    if selection.excluded.contains(&canonical) {
        bail!(
            "--each and --out are both {shown}, so results could replace their inputs; choose \
             another --out"
        );
    }

    let manifest = Manifest::read(dir, Scope::Named, decisions, selection)?;
    refuse_omissions(dir, &manifest, |reason| *reason == Reason::Secret)?;
    let mut files = manifest.sent;
    files.retain(|name, entry| matches!(entry, LocalEntry::File(_)) && !is_metadata(name));
    if files.is_empty() {
        bail!("{shown} contains no files");
    }
    if files.len() > PARTS_MAX {
        bail!(
            "{shown} has {} files, but a task has at most {PARTS_MAX} parts; submit several tasks",
            files.len()
        );
    }

    if kind == Kind::Agent {
        for name in files.keys() {
            check_agent_input(&dir.join(name))?;
        }
    }
    Ok(files)
}

/// Returns whether a file gets no part: a marker, the attributes that macOS stores beside a file,
/// or Vim's swap file.
fn is_metadata(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    let is_swap = name.starts_with('.')
        && Path::new(name)
            .extension()
            .is_some_and(|extension| extension == "swp");
    MARKERS.contains(&name) || name.starts_with("._") || is_swap
}

/// Fails if a file is too large for an attached agent.
pub(super) fn check_agent_input(path: &Path) -> Result<()> {
    let shown = path.display();
    let bytes = fs::metadata(path)
        .with_context(|| format!("cannot read {shown}"))?
        .len();
    if bytes > INPUT_BYTES_MAX as u64 {
        bail!(
            "{shown} has {bytes} bytes, but an attached agent takes at most {INPUT_BYTES_MAX}; a \
             native job has no such limit: mesh30k run [OPTIONS] -- COMMAND"
        );
    }
    Ok(())
}

/// Returns the part of each file, in the order of their paths.
pub(super) fn drafts(files: &LocalTree, kind: Kind) -> Vec<Draft> {
    let root = if kind == Kind::Native { "" } else { "/" };
    let drafts = files.keys().enumerate().map(|(index, file)| {
        let name = Path::new(file)
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let values = Values {
            path: format!("{root}{INPUT_DIR}/{file}"),
            name,
            index: index.to_string(),
            cells: Vec::new(),
        };
        Draft {
            name: file.clone(),
            values,
        }
    });
    drafts.collect()
}

/// Stores the files in the node, and returns their parts.
pub(super) fn store(
    client: &ApiClient,
    files: &LocalTree,
    kind: Kind,
    line: &CommandLine,
    root: &Root,
    sent: &mut SentFiles,
) -> Result<Vec<PartSpec>> {
    let takes_path = line.uses(Placeholder::Path);
    let is_mounted = kind == Kind::Wasm || takes_path || line.uses(Placeholder::Name);
    let empty = client.put_blob_bytes(&[])?;
    let entries = tree::store_files(client, files, kind, sent)?;

    let mut parts = Vec::new();
    let mut listings = Vec::new();
    for (Draft { name, values }, (entry, time)) in
        drafts(files, kind).into_iter().zip(entries.into_values())
    {
        if is_mounted {
            listings.push(
                Tree::with_times(&BTreeMap::from([(name.clone(), (entry.clone(), time))]))?
                    .to_bytes(),
            );
        }

        let stdin = if takes_path {
            empty
        } else {
            entry.content().unwrap_or(empty)
        };
        parts.push(PartSpec {
            values: vec![name.clone()],
            name,
            stdin,
            args: line.expand(&values),
            mounts: Vec::new(),
        });
    }

    for (part, tree) in parts.iter_mut().zip(client.put_blob_batch(&listings)?) {
        part.mounts.push(Mount {
            path: format!("/{}", root.in_job(INPUT_DIR)),
            tree,
        });
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_sorted_and_outer_links_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("b/empty")).unwrap();
        for name in ["c", "b/x.y.jpg", "-a", ".gitkeep", "b/._x.y.jpg", ".c.swp"] {
            fs::write(dir.path().join(name), name).unwrap();
        }
        for name in [".DS_Store", "Thumbs.db", "b/desktop.ini"] {
            fs::write(dir.path().join(name), name).unwrap();
        }
        let files = || {
            list(
                dir.path(),
                Kind::Native,
                &Selection::default(),
                &Decisions::default(),
            )
        };
        let native = drafts(&files().unwrap(), Kind::Native);
        assert_eq!(
            native
                .iter()
                .map(|part| &part.values.path)
                .collect::<Vec<_>>(),
            ["in/-a", "in/b/x.y.jpg", "in/c"]
        );
        let Values {
            path, name, index, ..
        } = &drafts(&files().unwrap(), Kind::Wasm)[1].values;
        assert_eq!([path, name, index], ["/in/b/x.y.jpg", "x.y", "1"]);
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("b/link")).unwrap();
        assert!(files().unwrap_err().to_string().contains("--follow-links"));
    }

    #[test]
    fn input_with_the_name_of_a_secret_needs_a_decision() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().canonicalize().unwrap().join("chemistry.key");
        fs::write(&key, "C").unwrap();
        let mut decisions = Decisions::default();
        let files = |decisions: &Decisions| {
            list(dir.path(), Kind::Native, &Selection::default(), decisions)
        };

        let error = files(&decisions).unwrap_err().to_string();
        assert!(error.contains("chemistry.key"), "{error}");
        decisions.approved.insert(key);
        assert!(files(&decisions).unwrap().keys().eq(["chemistry.key"]));
    }

    #[test]
    fn refusals_name_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("video.bin"), vec![0; INPUT_BYTES_MAX + 1]).unwrap();
        assert!(
            list(
                dir.path(),
                Kind::Agent,
                &Selection::default(),
                &Decisions::default()
            )
            .unwrap_err()
            .to_string()
            .contains("video.bin")
        );
        let in_place = Selection {
            excluded: vec![dir.path().canonicalize().unwrap()],
            ..Selection::default()
        };
        assert!(
            list(dir.path(), Kind::Native, &in_place, &Decisions::default())
                .unwrap_err()
                .to_string()
                .contains("--out")
        );
    }
}
