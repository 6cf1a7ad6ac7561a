//! Confines file access to the directories that the user allows.
//!
//! A path is resolved and checked first. It is then opened through a [`ConfinedDir`], so a link
//! that appears after the check cannot redirect the access.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use mesh30k_api::tokens::OWNER_TOKEN_FILE;
use mesh30k_client::manifest;
use mesh30k_platform::files::confined::{ConfinedDir, ConfinedError, Rules, is_hidden};

use crate::error::ToolError;

/// A directory that contains one of these files is a node's data directory.
const NODE_FILES: [&str; 2] = [OWNER_TOKEN_FILE, "keys/account.key"];
/// The first bytes of a node's backup. It contains the node's keys, and may have any name.
const BACKUP_MAGIC: &[u8] = b"mesh30k backup ";
const RULES: Rules = Rules {
    allows_hidden: false,
    is_durable: false,
};

/// The local files that tools may use.
///
/// Hidden files, the likely secrets of the [`manifest`], and the data directory of any node are always
/// refused.
#[derive(Clone, Debug, Default)]
pub struct Directories {
    /// Directories whose files may be read, and in which new files may be created. Relative paths
    /// start in the first.
    pub allowed: Vec<PathBuf>,
    /// Files and directories that are refused even in an allowed directory.
    pub secret: Vec<PathBuf>,
}

/// A path that passed the checks. It may not exist.
pub(super) struct Confined {
    root: PathBuf,
    below: PathBuf,
}

impl Directories {
    pub(super) fn confine(&self, path: &Path) -> Result<Confined, ToolError> {
        let refuse = |reason: &str| {
            ToolError::new(format!(
                "cannot use {:.200}: {reason}",
                path.to_string_lossy()
            ))
        };
        let hint =
            "ask your user to start the server on stdio as `mesh30k node mcp --allow-dir DIR`";
        let none = || {
            refuse(&format!(
                "this server may not use local files; put the content in the call, or {hint}"
            ))
        };

        let first = self.allowed.first().ok_or_else(none)?;
        let real = resolve(&first.join(path));

        // Choose the innermost allowed root, so that the user can allow a hidden directory inside
        // another allowed one.
        let roots = self
            .allowed
            .iter()
            .filter_map(|root| root.canonicalize().ok());
        let inside =
            roots.filter_map(|root| Some((real.strip_prefix(&root).ok()?.to_owned(), root)));
        let Some((below, root)) = inside.min_by_key(|(below, _)| below.as_os_str().len()) else {
            let allowed: Vec<_> = self
                .allowed
                .iter()
                .map(|root| root.to_string_lossy())
                .collect();
            return Err(refuse(&format!(
                "it is outside the allowed directories ({}); {hint}",
                allowed.join(", ")
            )));
        };

        if self.is_secret(&real) || manifest::is_secret(&real, &root) {
            return Err(refuse(
                "likely secrets and a node's data directory are never allowed",
            ));
        }
        if below.iter().any(is_hidden) {
            return Err(refuse(
                "hidden files and directories are never allowed, nor is `..` after a missing \
                 directory",
            ));
        }

        Ok(Confined { root, below })
    }

    /// Returns whether a resolved path may hold a node's keys or tokens.
    fn is_secret(&self, real: &Path) -> bool {
        self.secret
            .iter()
            .any(|secret| real.starts_with(resolve(secret)))
            || real
                .ancestors()
                .any(|directory| NODE_FILES.iter().any(|file| directory.join(file).exists()))
    }

    /// Like [`Self::confine`], for a directory that may not exist yet.
    pub(super) fn confine_directory(&self, path: &Path) -> Result<Confined, ToolError> {
        let confined = self.confine(path)?;
        if confined.path().ancestors().any(Path::is_file) {
            return Err(ToolError::new(format!(
                "cannot save files in {}: it is not a directory",
                path.display()
            )));
        }
        Ok(confined)
    }
}

impl Confined {
    pub(super) fn path(&self) -> PathBuf {
        self.root.join(&self.below).components().collect()
    }

    /// Reads a regular file, but no more than `bytes_max` + 1 bytes of it.
    pub(super) fn read(&self, bytes_max: usize) -> Result<Vec<u8>, ConfinedError> {
        let file = self.open_root()?.file(&self.below)?;
        let mut bytes = Vec::new();
        file.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.starts_with(BACKUP_MAGIC) {
            return Err(std::io::Error::other(
                "a node's backup contains its keys, and is never allowed",
            )
            .into());
        }
        Ok(bytes)
    }

    /// Returns all entries of a directory, but no more than `count_max` + 1. Each must be confined
    /// before use.
    pub(super) fn list(&self, count_max: usize) -> Result<Vec<PathBuf>, ConfinedError> {
        let rules = Rules {
            allows_hidden: true,
            ..RULES
        };
        let directory = ConfinedDir::open_canonical(&self.root, rules)?.directory(&self.below)?;
        directory
            .names()?
            .take(count_max + 1)
            .map(|name| name.map(PathBuf::from))
            .collect()
    }

    /// Creates the file and its parent directories. Never replaces a file: if one exists, it must
    /// have this content.
    pub(super) fn create(&self, bytes: &[u8]) -> Result<(), ConfinedError> {
        match self.open_root()?.create(&self.below, bytes) {
            Err(ConfinedError::Exists(_))
                if self.read(bytes.len()).is_ok_and(|found| found == bytes) =>
            {
                Ok(())
            }
            outcome => outcome,
        }
    }

    fn open_root(&self) -> Result<ConfinedDir, ConfinedError> {
        ConfinedDir::open_canonical(&self.root, RULES)
    }
}

/// Resolves symbolic links and `..` in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved = |start: &Path| {
        Some(
            start
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(start).ok()?)
                .components()
                .collect(),
        )
    };
    path.ancestors()
        .find_map(resolved)
        .unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    /// Allows `project`, and fills it and its parent with files that must stay private.
    fn setup(home: &Path) -> Directories {
        let private = [
            "outside",
            "project2/a",
            "project/.ssh/id",
            "project/node/owner.token",
            "project/node/db",
            "project/store/a",
        ];
        for file in private.into_iter().chain([
            "project/a.key",
            "project/credentials.json",
            "project/sub/plain",
        ]) {
            fs::create_dir_all(home.join(file).parent().unwrap()).unwrap();
            fs::write(home.join(file), file).unwrap();
        }
        for (link, target) in [
            ("up", ".."),
            ("db", "node/db"),
            ("alias", "sub/plain"),
            ("dangling", "../new"),
        ] {
            symlink(target, home.join("project").join(link)).unwrap();
        }
        Directories {
            allowed: vec![home.join("project")],
            secret: vec![home.join("project/up/project/store")],
        }
    }

    #[test]
    fn nothing_outside_or_secret_is_read_or_written() {
        let home = tempfile::tempdir().unwrap();
        let directories = setup(home.path());
        let confine = |path: &str| directories.confine(path.as_ref());
        for path in [
            "sub/plain",
            "alias",
            "sub/../sub/./plain",
            home.path().join("project/alias").to_str().unwrap(),
        ] {
            assert_eq!(
                confine(path).unwrap().read(99).unwrap(),
                b"project/sub/plain"
            );
        }
        let escapes = [
            "../outside",
            "/etc/passwd",
            "up/outside",
            "up/new",
            "../project2/a",
            "missing/../../outside",
        ];
        for path in escapes.into_iter().chain([
            ".ssh/id",
            ".git/new",
            "node/db",
            "node/new",
            "db",
            "store/a",
            "a.key",
            "credentials.json",
        ]) {
            assert!(confine(path).is_err(), "{path}");
        }
        for path in ["dangling", "dangling/a"] {
            assert!(
                confine(path).unwrap().create(b"x").is_err() && !home.path().join("new").exists(),
                "{path}"
            );
        }
        assert!(
            Directories::default()
                .confine(&home.path().join("outside"))
                .is_err()
        );
    }

    #[test]
    fn link_that_appears_after_the_check_is_not_followed() {
        let home = tempfile::tempdir().unwrap();
        let directories = setup(home.path());
        let [old, new] =
            ["later/outside", "later/new"].map(|path| directories.confine(path.as_ref()).unwrap());
        symlink("..", home.path().join("project/later")).unwrap();
        assert!(old.read(99).is_err() && new.create(b"x").is_err());
    }

    #[test]
    fn files_are_never_overwritten() {
        let home = tempfile::tempdir().unwrap();
        let file = setup(home.path()).confine("out/deep/a".as_ref()).unwrap();
        assert_eq!(
            [&b"one"[..], b"one", b"on", b"one!"].map(|bytes| file.create(bytes).is_ok()),
            [true, true, false, false]
        );
        assert_eq!(file.read(99).unwrap(), b"one");
    }

    #[test]
    fn backup_is_refused_under_any_name() {
        let home = tempfile::tempdir().unwrap();
        let directories = setup(home.path());
        fs::write(home.path().join("project/monday"), "mesh30k backup 2\nkeys").unwrap();
        assert!(
            directories
                .confine(Path::new("monday"))
                .unwrap()
                .read(99)
                .is_err()
        );
    }
}
