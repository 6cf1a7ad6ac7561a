//! What stays at home when a directory is sent to a job, and the notices that name it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use mesh30k_client::blobs::Candidate;
use mesh30k_native::has_secret_name;
use mesh30k_platform::files::confined::is_hidden;
use regex::bytes::Regex;
use serde::{Deserialize, Serialize};

use crate::output::note;

/// What no job misses.
const CACHES: &str = "__pycache__ .pytest_cache .mypy_cache .ruff_cache .ipynb_checkpoints \
    .DS_Store .replaced";
/// Version control, test environments, and the incomplete results of earlier tasks.
const TOOL_DIRS: &str = ".git .hg .svn .jj .tox .nox .pixi .failed .stopped";
/// A larger file is not searched for a private key.
const KEY_BYTES_MAX: u64 = 16 << 10;
/// The first line of a private key, with optional headers, and the start of its content. A program
/// or a manual that only mentions that line does not match.
const KEY_PATTERN: &str = r"-----BEGIN[A-Z0-9 ]* PRIVATE KEY[A-Z ]*-----(\r?\n[A-Za-z-]+: [ -~]*)*(\s|\\[nr])*[A-Za-z0-9+/]{40}";
/// Maximum number of names in a notice.
const NAMES_MAX: usize = 12;
/// More files than this with one directory and one extension are named by a pattern.
const SIBLINGS_MAX: usize = 3;

/// `None` if the pattern is invalid, which a test rules out.
static PRIVATE_KEY: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(KEY_PATTERN).ok());
static HOME: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::home_dir()?.canonicalize().ok());

/// Why a path stays at home.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::cmd::task) enum Reason {
    Ignored,
    Secret,
    /// One of [`TOOL_DIRS`], or a virtual environment, which works only on this machine.
    Tool,
    Cache,
    Output,
    /// A tree cannot hold it. The text says why, and what to do.
    Unsupported(String),
}

/// The paths that stay at home, as the user would write them.
pub(in crate::cmd::task) type Omissions = BTreeMap<PathBuf, Reason>;

/// Returns why an entry stays at home, whatever git says about it.
pub(super) fn reason(entry: &Candidate<'_>) -> Option<Reason> {
    let is_among = |names: &str| names.split(' ').any(|name| entry.location.ends_with(name));
    if is_among(CACHES) {
        Some(Reason::Cache)
    } else if is_among(TOOL_DIRS) || entry.is_dir && is_environment(entry.location) {
        Some(Reason::Tool)
    } else {
        is_secret(entry.location, entry.root).then_some(Reason::Secret)
    }
}

/// Returns the file at the canonical `path`, or its first parent below `root`, that has a [`reason`]
/// to stay at home.
pub(in crate::cmd::task) fn first_omitted(path: &Path, root: &Path) -> Option<(PathBuf, Reason)> {
    let below_root: Vec<_> = path
        .ancestors()
        .take_while(|it| !root.starts_with(it))
        .collect();
    below_root.into_iter().rev().find_map(|location| {
        let entry = Candidate {
            path: location,
            location,
            root,
            is_dir: location != path,
        };
        Some((location.to_owned(), reason(&entry)?))
    })
}

/// Returns whether `dir` is a virtual or conda environment.
pub(in crate::cmd::task) fn is_environment(dir: &Path) -> bool {
    dir.join("pyvenv.cfg").is_file() || dir.join("conda-meta").is_dir()
}

/// Returns whether the absolute `path` looks like a secret, or lies in one. The user has chosen
/// `root` and its parents.
pub(super) fn is_secret(path: &Path, root: &Path) -> bool {
    path.ancestors()
        .take_while(|path| !root.starts_with(path))
        .any(|path| has_secret_name(path) || is_setting(path, root))
        || has_private_key(path)
}

/// Programs keep logins under too many names among the hidden entries of the home directory.
fn is_setting(path: &Path, root: &Path) -> bool {
    HOME.as_deref()
        .is_some_and(|home| home.starts_with(root) && path.parent() == Some(home))
        && path.file_name().is_some_and(is_hidden)
}

/// Recognises PEM keys and the key files of cloud service accounts, which can have any name.
fn has_private_key(path: &Path) -> bool {
    let is_small = path
        .symlink_metadata()
        .is_ok_and(|file| file.is_file() && file.len() <= KEY_BYTES_MAX);
    is_small
        && fs::read(path).is_ok_and(|content| {
            PRIVATE_KEY
                .as_ref()
                .is_none_or(|key| key.is_match(&content))
        })
}

/// Prints one line for all that the `advice` would send, and one for each other problem.
pub(in crate::cmd::task) fn note_omissions(omissions: &Omissions, advice: &str) {
    let mut by_reason: BTreeMap<&Reason, Vec<&Path>> = BTreeMap::new();
    for (path, reason) in omissions {
        by_reason.entry(reason).or_default().push(path);
    }

    let mut lines = Vec::new();
    let mut mountable = Vec::new();
    for (reason, paths) in by_reason {
        let names = names(&paths);
        match reason {
            Reason::Ignored => mountable.push(format!("{names} (ignored by git)")),
            Reason::Secret => mountable.push(format!("{names} (may be secret)")),
            Reason::Tool => mountable.push(format!("{names} (state of a local tool)")),
            Reason::Cache => {}
            Reason::Output => lines.push(format!("skipping {names}, because output goes there")),
            Reason::Unsupported(problem) => {
                lines.push(format!("warning: not sent: {names}: {problem}"))
            }
        }
    }

    if !mountable.is_empty() {
        lines.push(format!(
            "warning: not sent: {}; if the job reads one, {advice}",
            mountable.join("; ")
        ));
    }
    for line in lines {
        note(line);
    }
}

/// Names `paths` on one line. Those near the top come first, and hidden ones last.
fn names(paths: &[&Path]) -> String {
    let mut groups: BTreeMap<PathBuf, Vec<&Path>> = BTreeMap::new();
    for path in paths {
        let pattern = path
            .with_file_name("*")
            .with_extension(path.extension().unwrap_or_default());
        groups.entry(pattern).or_default().push(path);
    }

    let mut names = BTreeSet::new();
    for (pattern, siblings) in &groups {
        let is_grouped = siblings.len() > SIBLINGS_MAX && pattern != Path::new("*");
        let shown = if is_grouped {
            vec![pattern.as_path()]
        } else {
            siblings.clone()
        };
        names.extend(
            shown
                .into_iter()
                .map(|path| (path.iter().any(is_hidden), path.iter().count(), path)),
        );
    }
    super::summary(names.into_iter().map(|(.., path)| path), NAMES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_stay_and_other_hidden_files_travel() {
        let stays =
            |name: &str| is_secret(&Path::new("/secrets").join(name), Path::new("/secrets"));
        for name in [
            ".env",
            "a/.env.local",
            ".Renviron",
            ".git/config",
            ".aws/config",
            "tls/server.KEY",
            ".hf_token",
            ".cache/huggingface/stored_tokens",
        ] {
            assert!(stays(name), "{name}");
        }
        for name in [
            ".env.example",
            "a.zarr/.zarray",
            ".coveragerc",
            "config",
            "secrets.py",
            "id_rsa.pub",
        ] {
            assert!(!stays(name), "{name}");
        }
    }

    #[test]
    fn private_key_is_recognised_under_any_name() {
        let dir = tempfile::tempdir().unwrap();
        let content = "A".repeat(64);
        for (name, label, rest, expected) in [
            ("deploy", "OPENSSH PRIVATE KEY", "\n", true),
            ("deploy.priv", "PRIVATE KEY", "\r\n", true),
            ("account.json", "PRIVATE KEY", "\\n", true),
            (
                "old.txt",
                "RSA PRIVATE KEY",
                "\nProc-Type: 4,ENCRYPTED\n\n",
                true,
            ),
            ("ca.pem", "CERTIFICATE", "\n", false),
            ("parser.py", "PRIVATE KEY", "'\n", false),
        ] {
            let text = format!("-----BEGIN {label}-----{rest}{content}");
            fs::write(dir.path().join(name), text).unwrap();
            assert_eq!(
                is_secret(&dir.path().join(name), dir.path()),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn python_sdk_has_the_same_rules() {
        let source = include_str!("../../../../../sdk/mesh30k/_mounts.py");
        assert!(
            [mesh30k_native::SECRET_NAMES, CACHES, TOOL_DIRS, KEY_PATTERN]
                .iter()
                .all(|list| source.contains(&format!("\"{list}\"")))
        );
    }

    #[test]
    fn many_similar_files_do_not_hide_another_path() {
        let objects: Vec<_> = (0..100).map(|number| format!("src/{number}.o")).collect();
        let paths: Vec<_> = objects
            .iter()
            .map(Path::new)
            .chain([".idea", "tables"].map(Path::new))
            .collect();
        assert_eq!(names(&paths), r#""tables", "src/*.o", ".idea""#);
    }
}
