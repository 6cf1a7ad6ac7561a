//! The kinds of files that stay on this machine even in a directory that is sent: likely secrets,
//! caches, and the state of local tools.

use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::confined::is_hidden;
use mesh30k_platform::files::secret_names::has_secret_name;
use mesh30k_types::blob::BlobRef;
use regex::bytes::Regex;

use super::Reason;
use crate::blobs::{Candidate, FileCache};

/// What no program misses.
const CACHES: &str = "__pycache__ .pytest_cache .mypy_cache .ruff_cache .ipynb_checkpoints .DS_Store \
     Thumbs.db ehthumbs.db desktop.ini Desktop.ini";
/// Marks a cache under any name; see <https://bford.info/cachedir/>.
const CACHE_TAG: &str = "CACHEDIR.TAG";
/// Version control, test environments, and the replaced or incomplete results of earlier tasks.
const TOOL_DIRS: &str = ".hg .svn .jj .tox .nox .pixi .failed .stopped .replaced";
/// The directory in which the CLI saves the records of tasks, beside their results. No program
/// misses it, so it counts as a cache.
pub const RECORDS_DIR: &str = ".mesh30k-records";
const REPOSITORY: &str = ".git";
/// A larger file is not searched for a private key.
const KEY_BYTES_MAX: u64 = 16 << 10;
/// The first line of a private key, with optional headers, and the start of its content. A program
/// or a manual that only mentions that line does not match.
const KEY_PATTERN: &str = r"-----BEGIN[A-Z0-9 ]* PRIVATE KEY[A-Z ]*-----(\r?\n[A-Za-z-]+: [ -~]*)*(\s|\\[nr])*[A-Za-z0-9+/]{40}";

/// `None` if the pattern is invalid, which a test rules out.
static PRIVATE_KEY: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(KEY_PATTERN).ok());
static KEY_QUESTION: LazyLock<Hash> = LazyLock::new(|| Hash::of(KEY_PATTERN.as_bytes()));
static HOME: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::home_dir()?.canonicalize().ok());

/// Returns why an entry stays, whatever git says about it. The user has chosen the directory
/// `chosen` and its parents.
pub(super) fn reason(entry: &Candidate<'_>, chosen: &Path, cache: &FileCache) -> Option<Reason> {
    let path = entry.location;
    if let Some(reason) = local_state(path, entry.is_dir) {
        Some(reason)
    } else if path.ends_with(REPOSITORY) {
        Some(Reason::Repository)
    } else if !is_in_secret(path, chosen) && !has_private_key(path, entry.metadata, cache) {
        None
    } else if chosen.ends_with(REPOSITORY) {
        // Git reads its configuration, but works without it.
        Some(Reason::Tool)
    } else {
        Some(Reason::Secret)
    }
}

/// Returns whether `path` is a cache or the state of a tool, and which.
pub(super) fn local_state(path: &Path, is_dir: bool) -> Option<Reason> {
    let own = path.file_name().unwrap_or_default().as_encoded_bytes();
    let is_among = |names: &str| {
        names
            .as_bytes()
            .split(|byte| *byte == b' ')
            .any(|name| name == own)
    };
    if is_among(TOOL_DIRS) || is_dir && is_environment(path) {
        Some(Reason::Tool)
    } else if is_among(CACHES) || is_among(RECORDS_DIR) || is_dir && path.join(CACHE_TAG).is_file()
    {
        Some(Reason::Cache)
    } else {
        None
    }
}

/// Returns whether `path` is a cache, a repository or the state of another tool. None of these is
/// an input of a program that takes a directory of data.
pub fn is_local_state(path: &Path) -> bool {
    path.ends_with(REPOSITORY) || local_state(path, path.is_dir()).is_some()
}

/// Returns whether the canonical directory `dir` is the home directory, or one of its parents.
pub(super) fn contains_home(dir: &Path) -> bool {
    HOME.as_deref().is_some_and(|home| home.starts_with(dir))
}

/// Returns the file at the canonical `path`, or its first parent below `root`, that stays on this
/// machine whatever git says about it.
pub fn first_omitted(path: &Path, root: &Path) -> Option<(PathBuf, Reason)> {
    let below_root: Vec<_> = path
        .ancestors()
        .take_while(|it| !root.starts_with(it))
        .collect();
    below_root.into_iter().rev().find_map(|location| {
        let metadata = location.symlink_metadata().ok();
        let entry = Candidate {
            path: location,
            location,
            root,
            is_dir: location != path,
            metadata: metadata.as_ref(),
        };
        Some((
            location.to_owned(),
            reason(&entry, root, &FileCache::default())?,
        ))
    })
}

/// Returns whether `dir` is a virtual or conda environment.
pub fn is_environment(dir: &Path) -> bool {
    dir.join("pyvenv.cfg").is_file() || dir.join("conda-meta").is_dir()
}

/// Returns whether the absolute `path` looks like a secret, or lies in one. The user has chosen
/// `root` and its parents.
pub fn is_secret(path: &Path, root: &Path) -> bool {
    is_in_secret(path, root)
        || has_private_key(
            path,
            path.symlink_metadata().ok().as_ref(),
            &FileCache::default(),
        )
}

/// Like [`is_secret`], for a file with this `content`. It reads the file only if `cache` does not
/// know that content.
pub fn is_secret_content(path: &Path, root: &Path, content: BlobRef, cache: &FileCache) -> bool {
    match cache.recall(*KEY_QUESTION, content.hash) {
        Some(key) => !key.is_empty() || is_in_secret(path, root),
        None => is_secret(path, root),
    }
}

fn is_in_secret(path: &Path, root: &Path) -> bool {
    path.ancestors()
        .take_while(|path| !root.starts_with(path))
        .any(|path| has_secret_name(path) || is_setting(path, root))
}

/// Programs keep logins under too many names among the hidden entries of the home directory.
fn is_setting(path: &Path, root: &Path) -> bool {
    HOME.as_deref()
        .is_some_and(|home| home.starts_with(root) && path.parent() == Some(home))
        && path.file_name().is_some_and(is_hidden)
}

/// Recognises PEM keys and the key files of cloud service accounts, which can have any name.
fn has_private_key(path: &Path, metadata: Option<&Metadata>, cache: &FileCache) -> bool {
    let Some(metadata) = metadata.filter(|file| file.is_file() && file.len() <= KEY_BYTES_MAX)
    else {
        return false;
    };
    // The answer is empty if there is no key.
    let answer = cache.examine(path, metadata, *KEY_QUESTION, |content| {
        let has_key = PRIVATE_KEY.as_ref().is_none_or(|key| key.is_match(content));
        Vec::from_iter(has_key.then_some(1))
    });
    answer.is_ok_and(|key| !key.is_empty())
}

#[cfg(test)]
mod tests {
    use std::fs;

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
}
