//! Compares the protected files with their copies, and repairs either side.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use mesh30k_text::{CommandLine, decode};
use serde::de::IgnoredAny;

use super::{
    DIR, Kind, PROTECTED, SEPARATOR, copy_path, is_external, kind_of, read_copy, write_copy,
};
use crate::files::{Access, AtomicFile, directory_of, if_present, set_aside};

/// JSON files that have no spare copy, because deleting them is the way to reset them. Each comes
/// with a description of what a reset does.
const RESETTABLE: [(&str, &str); 3] = [
    ("machine.json", "the node now belongs to this machine"),
    ("attached/owner.token", "the node has a new owner token"),
    ("attached/logins.json", "all dashboard logins have ended"),
];

/// Something that [`repair`] did or found. It displays as a sentence for the owner.
#[derive(Debug)]
pub enum Repair {
    /// A missing or damaged file was restored from its copy.
    Restored { path: PathBuf },
    /// A damaged file was moved aside, and the node creates a new one.
    Reset { path: PathBuf, effect: &'static str },
    /// A file that the owner edits has lost its last lines or is gone, perhaps on purpose.
    Shortened { path: PathBuf, previous: PathBuf },
    /// A copy cannot be written, for example because the disk is full.
    Unprotected { path: PathBuf, error: io::Error },
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restored { path } => {
                write!(
                    f,
                    "{} was missing or damaged, and was restored from its spare copy",
                    path.display()
                )
            }
            Self::Reset { path, effect } => {
                write!(f, "{} was damaged, so {effect}", path.display())
            }
            Self::Shortened { path, previous } => write!(
                f,
                "{} was shortened or deleted; if you did not do that, run `{}` and restart the node",
                path.display(),
                CommandLine::new("mv").path(previous).path(path)
            ),
            Self::Unprotected { path, error } => write!(
                f,
                "cannot write a spare copy of {}: {error}",
                path.display()
            ),
        }
    }
}

/// A file cannot be checked or restored.
#[derive(Debug, thiserror::Error)]
#[error("cannot check or repair {path}")]
pub struct RepairError {
    path: PathBuf,
    source: io::Error,
}

/// Repairs the protected files of the data directory `dir`, which the caller has locked, and starts
/// keeping copies. A damaged file is set aside.
pub fn repair(dir: &Path) -> Result<Vec<Repair>, RepairError> {
    let names = protected_names(dir).map_err(|source| RepairError {
        path: dir.to_owned(),
        source,
    })?;

    let mut repairs = Vec::new();
    for name in names {
        let Some(kind) = kind_of(&name) else { continue };
        let path = dir.join(&name);
        let repaired = repair_file(&path, &copy_path(dir, &name), kind);
        repairs.extend(repaired.map_err(|source| RepairError { path, source })?);
    }

    for (name, effect) in RESETTABLE {
        let path = dir.join(name);
        if reset_if_damaged(&path).map_err(|source| RepairError {
            path: path.clone(),
            source,
        })? {
            repairs.push(Repair::Reset { path, effect });
        }
    }
    Ok(repairs)
}

/// Returns the content that [`repair`] would restore, by relative path. Changes nothing, so the
/// node may be running.
pub fn replacements(dir: &Path) -> io::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut contents = BTreeMap::new();
    for entry in if_present(fs::read_dir(dir.join(DIR)))?
        .into_iter()
        .flatten()
    {
        let name = entry?.file_name().to_string_lossy().replace(SEPARATOR, "/");
        let Some(kind) = kind_of(&name) else { continue };
        let path = dir.join(&name);
        let copy = copy_path(dir, &name);

        // Read the file before its copy. A writer changes the copy first, so the copy is then never
        // older than the file.
        let found = if_present(fs::read(&path))?;
        let Some(saved) = read_copy(&copy) else {
            continue;
        };
        if found.as_ref() != Some(&saved)
            && is_damaged(kind, found.as_deref(), &saved)
            && !is_external(&path, &copy)?
        {
            contents.insert(PathBuf::from(name), saved);
        }
    }
    Ok(contents)
}

/// Returns the relative paths of all files that may be protected, including those of which only a
/// copy is left.
fn protected_names(dir: &Path) -> io::Result<BTreeSet<String>> {
    make_dir(&dir.join(DIR))?;
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(dir.join(DIR))? {
        names.insert(entry?.file_name().to_string_lossy().replace(SEPARATOR, "/"));
    }
    for (pattern, _) in PROTECTED {
        let Some((folder, _)) = pattern.split_once('*') else {
            names.insert(pattern.to_owned());
            continue;
        };
        for entry in if_present(fs::read_dir(dir.join(folder)))?
            .into_iter()
            .flatten()
        {
            names.insert(format!("{folder}{}", entry?.file_name().to_string_lossy()));
        }
    }
    Ok(names)
}

fn repair_file(path: &Path, copy: &Path, kind: Kind) -> io::Result<Option<Repair>> {
    if is_external(path, copy)? {
        if_present(fs::remove_file(copy))?;
        return Ok(None);
    }

    let found = if_present(fs::read(path))?;
    let saved = read_copy(copy);
    if found == saved {
        return Ok(None);
    }

    let mut repair = None;
    if let Some(saved) = &saved {
        if is_damaged(kind, found.as_deref(), saved) {
            if_present(set_aside(path))?;
            make_dir(directory_of(path))?;
            AtomicFile::with(path, saved, Access::Owner)?.replace()?;
            return Ok(Some(Repair::Restored {
                path: path.to_owned(),
            }));
        }

        if matches!(kind, Kind::Edited { .. })
            && found.as_ref().is_none_or(|found| saved.starts_with(found))
        {
            let previous = copy.with_added_extension("previous");
            AtomicFile::with(&previous, saved, Access::Owner)?.replace()?;
            repair = Some(Repair::Shortened {
                path: path.to_owned(),
                previous,
            });
        }
    }

    // The file was not restored, so update the copy to match it.
    let updated = match found {
        // The owner must fix this file, and a copy of the damage would undo that.
        Some(found) if !is_well_formed(kind, &found) => Ok(()),
        Some(found) => write_copy(copy, &found),
        None => fs::remove_file(copy),
    };
    Ok(repair.or_else(|| {
        updated.err().map(|error| Repair::Unprotected {
            path: path.to_owned(),
            error,
        })
    }))
}

/// Returns whether a file is damaged, given that its content `found` differs from its copy `saved`.
fn is_damaged(kind: Kind, found: Option<&[u8]>, saved: &[u8]) -> bool {
    match (kind, found) {
        (Kind::Exact | Kind::Key, _) | (Kind::Json, None) => true,
        (Kind::OptionalJson, None) => false,
        (Kind::Json | Kind::OptionalJson, Some(found)) => !is_well_formed(kind, found),
        (Kind::Edited { may_be_deleted }, None | Some([])) => !may_be_deleted,
        (Kind::Edited { .. }, Some(found)) => is_cut_within_line(found, saved),
    }
}

fn is_cut_within_line(found: &[u8], saved: &[u8]) -> bool {
    if !saved.starts_with(found) {
        return false;
    }

    match (decode(found), decode(saved)) {
        (Ok(found), Ok(saved)) => {
            let cut = saved.get(found.len()..).unwrap_or_default();
            !found.ends_with('\n') && !cut.starts_with(['\r', '\n'])
        }
        // The cut went through a character.
        (Err(_), Ok(_)) => true,
        // The node cannot use the copy.
        (_, Err(_)) => false,
    }
}

fn is_well_formed(kind: Kind, bytes: &[u8]) -> bool {
    match kind {
        Kind::Key => {
            bytes.trim_ascii().len() == 64 && bytes.trim_ascii().iter().all(u8::is_ascii_hexdigit)
        }
        Kind::Json | Kind::OptionalJson => {
            decode(bytes).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(&text).is_ok())
        }
        Kind::Exact | Kind::Edited { .. } => true,
    }
}

fn reset_if_damaged(path: &Path) -> io::Result<bool> {
    let is_damaged =
        if_present(fs::read(path))?.is_some_and(|found| !is_well_formed(Kind::Json, &found));
    if is_damaged {
        set_aside(path)?;
    }
    Ok(is_damaged)
}

fn make_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
