//! A node's data directory: its layout, and the lock that limits it to one process.
//!
//! No file in it contains the directory's path, so a stopped node's directory can be moved.
//!
//! ```text
//! DIR/lock          locked by the running process; contains its PID
//! DIR/mesh30k-format-N, DIR/mesh30k-format-N.spare
//!                   empty; N is the format version of all other files (see the node crate's `data_format`)
//! DIR/store_id      32 random bytes (hex), created once; registered on the ledger to detect a wiped disk
//! DIR/db/           RocksDB
//! DIR/db_made       empty marker, created with the database to detect its loss
//! DIR/store/        a second RocksDB database: tasks, runs of plans, conversations and the spending of tokens
//! DIR/store.synced  the number of the store's writes that are on disk, to detect their loss
//! DIR/keys/         the node's unencrypted keys
//! DIR/signlog       votes signed by this validator; never part of a backup
//! DIR/spare.d/      checksummed copies of the small, irreplaceable files, and of a private mesh's ledger state
//! DIR/branch.json   the recoveries of a private mesh that this node follows
//! DIR/blobs/        files named by their hash: programs, inputs, results and replicas
//! DIR/checkpoints/  encrypted checkpoints of attached agents, and replicas held for other nodes
//! DIR/tasks/        the secrets of open tasks, the trust in hosts and the pinned agent names
//! DIR/conflicts/    a voter's copy of each sector's conflict log, for the sector's next voters
//! DIR/compiled/     cache of compiled WebAssembly modules
//! DIR/rpc/          Unix sockets of models that are split over several members
//! ```

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use mesh30k_platform::files::{Access, spare};
use rustix::fs::{FlockOperation, flock};

use super::ownership::{OwnershipError, check_readable, refuse_root};

/// Name of the configuration file in a node's directory.
pub const CONFIG_FILE: &str = "node.toml";
/// Name of the genesis file, which is next to the configuration file by default.
pub const GENESIS_FILE: &str = "genesis.json";
/// Name of the network file that a node has joined with.
pub const NETWORK_FILE: &str = "network.json";
/// The file in the data directory that gets the output of a background node.
pub const LOG_FILE: &str = "node.log";
/// Each start moves [`LOG_FILE`] here, so that a restart does not erase the cause of a crash.
pub const PREVIOUS_LOG_FILE: &str = "node.log.1";
/// The folder in the founder's data directory that has one empty file for each unused validator
/// token.
pub const UNUSED_TOKENS_DIR: &str = "validator-tokens";
/// The folder in the data directory that has the tokens and the attached agents.
pub const ATTACHED_DIR: &str = "attached";
/// The copy of the ledger from which a member of a private mesh rebuilds a lost database.
pub const LEDGER_COPY_FILE: &str = "spare.d/ledger";
/// An empty file that a restore writes when the owner confirms that the mesh has no other member.
/// The node deletes it at its first start.
pub const ONLY_MEMBER_MARKER: &str = "spare.d/only-member";
/// Name of the file that identifies a node's directory. It is written once.
const STORE_ID_FILE: &str = "store_id";
/// A directory at the top of a file system, which only root may read.
const LOST_AND_FOUND: &str = "lost+found";
/// The subdirectories whose files a node reads when it starts.
const STATE_FOLDERS: [&str; 7] = [
    ATTACHED_DIR,
    "blobs",
    "db",
    "keys",
    "store",
    "tasks",
    spare::DIR,
];
/// The subdirectories that may exist before a node is created.
const PREPARED_FOLDERS: [&str; 4] = ["agents", "db", "keys", LOST_AND_FOUND];
/// Maximum number of bytes read from a lock or ID file.
const MAX_SMALL_FILE_BYTES: u64 = 256;
/// Subdirectories created when the data directory is opened.
const FOLDERS: [&str; 2] = ["db", "keys"];
/// Name of the marker file that is written once the database has been created.
pub const DATABASE_MARKER: &str = "db_made";

/// An error from opening a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process holds the lock.
    #[error("data directory {path} is in use by {}; stop that node or choose another with node.data_dir", pid.map_or_else(
        || "another process".to_owned(), |pid| format!("pid {pid}")))]
    InUse {
        path: PathBuf,
        /// PID of the lock holder, if the lock file contains it.
        pid: Option<u32>,
    },
    /// A new node would share its directory with other data.
    #[error(
        "{path} holds no node, but already has the subdirectory {name}. A node deletes files in its \
         subdirectories, so choose a new or empty directory"
    )]
    Occupied { path: PathBuf, name: String },
    /// The database exists, but the store ID is missing.
    #[error(
        "data directory {path} has a database but no store_id; restore store_id from a backup, or \
         start with an empty directory to register as a new node"
    )]
    StoreIdMissing { path: PathBuf },
    /// The store ID exists, but the database is missing.
    #[error(
        "data directory {path} has lost its database, and a node must not rejoin under its old ID \
         without its voting history; restore the old directory or a backup, or start with an empty \
         directory and join as a new node"
    )]
    DatabaseMissing { path: PathBuf },
    /// The store ID file is malformed.
    #[error("{path} is damaged: it must contain 64 hexadecimal digits; restore it from a backup")]
    StoreIdDamaged { path: PathBuf },
    /// The chain name is not a valid directory name.
    #[error(
        "chain name {name:?} is not a valid directory name: use 1 to 32 characters from a-z, 0-9 \
         and '-'"
    )]
    BadChainName { name: String },
    /// No default location is available, because neither `XDG_DATA_HOME` nor `HOME` is usable.
    #[error(
        "neither XDG_DATA_HOME nor HOME is set to an absolute path; set one of them, or pass --dir"
    )]
    NoHome,
    /// The operating system's random number generator failed.
    #[error("cannot generate a random store ID: {reason}")]
    NoRandomness { reason: String },
    #[error(transparent)]
    Ownership(#[from] OwnershipError),
    /// A file cannot be compared with its spare copy, or restored from it.
    #[error(transparent)]
    Repair(#[from] spare::RepairError),
    /// A file system operation failed.
    #[error("{action} {path} failed")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// Returns the user's data directory: `$XDG_DATA_HOME/mesh30k`, or else
/// `$HOME/.local/share/mesh30k`. The caller passes in both variables.
///
/// # Errors
/// [`DataDirError::NoHome`] if neither is an absolute path.
pub fn data_home(xdg_data_home: Option<&str>, home: Option<&str>) -> Result<PathBuf, DataDirError> {
    let absolute = |text: &str| Some(PathBuf::from(text)).filter(|path| path.is_absolute());
    let xdg = xdg_data_home.and_then(absolute);
    let base = xdg.or_else(|| {
        home.and_then(absolute)
            .map(|home| home.join(".local/share"))
    });
    base.map(|base| base.join("mesh30k"))
        .ok_or(DataDirError::NoHome)
}

/// Returns the key directory inside a node's data directory.
pub fn keys_of(data_dir: &Path) -> PathBuf {
    data_dir.join("keys")
}

/// Returns the default data directory for a chain. Each chain has a separate directory.
///
/// # Errors
/// [`DataDirError::BadChainName`] if the name is invalid, which prevents path traversal.
/// [`DataDirError::NoHome`] if there is no base directory.
pub fn default_path(
    chain: &str,
    xdg_data_home: Option<&str>,
    home: Option<&str>,
) -> Result<PathBuf, DataDirError> {
    if mesh30k_ledger::types::ChainId::new(chain).is_err() {
        return Err(DataDirError::BadChainName {
            name: chain.chars().take(64).collect(),
        });
    }
    Ok(data_home(xdg_data_home, home)?.join(chain))
}

/// Fails if `dir` holds a node whose files this user cannot read, or would make unusable.
pub fn check_access(dir: &Path) -> Result<(), OwnershipError> {
    let store_id = dir.join(STORE_ID_FILE);
    refuse_root(dir, &store_id)?;
    check_readable(&store_id)?;
    if !store_id.exists() {
        return Ok(());
    }

    let folders = STATE_FOLDERS.map(|name| dir.join(name));
    for folder in [dir.to_owned()].into_iter().chain(folders) {
        // Only permissions matter here. The code that uses a folder reports any other error.
        let Ok(entries) = fs::read_dir(folder) else {
            continue;
        };
        for entry in entries.flatten() {
            if entry.file_name() != LOST_AND_FOUND {
                check_readable(&entry.path())?;
            }
        }
    }
    Ok(())
}

/// Returns whether `dir` certainly holds no node: it has neither a store ID nor a spare copy of
/// one.
pub fn lacks_node(dir: &Path) -> bool {
    [dir, &dir.join(spare::DIR)]
        .iter()
        .all(|folder| matches!(folder.join(STORE_ID_FILE).try_exists(), Ok(false)))
}

/// Fails if `dir` holds no node but has unexpected subdirectories. A new node could mistake them
/// for its caches and delete the user's files.
pub fn check_unoccupied(dir: &Path) -> Result<(), DataDirError> {
    // Ignore the error here. It is reported when the directory is created.
    let Ok(entries) = fs::read_dir(dir) else {
        return Ok(());
    };
    if !lacks_node(dir) || dir.join(DATABASE_MARKER).exists() {
        return Ok(());
    }

    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_harmless = name.starts_with('.') || PREPARED_FOLDERS.contains(&name.as_str());
        if !is_harmless && entry.path().is_dir() {
            return Err(DataDirError::Occupied {
                path: dir.to_owned(),
                name,
            });
        }
    }
    Ok(())
}

/// An open, locked data directory. The lock is released on drop, or when the process exits for any
/// reason.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    store_id: [u8; 32],
    has_run: bool,
    _lock: DirLock,
}

impl DataDir {
    /// Opens and locks a data directory, creating any missing parts. This does not check the format
    /// version.
    ///
    /// # Errors
    /// [`DataDirError`] if the directory is in use, incomplete or inaccessible.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        check_access(path)?;
        make_folder(path)?;
        let lock = lock(path)?;
        let store_id = load_or_create_store_id(path)?;

        let marker = path.join(DATABASE_MARKER);
        let is_marked = marker.try_exists();
        let has_run = is_marked.map_err(|source| DataDirError::Io {
            action: "reading",
            path: marker,
            source,
        })?;
        if has_run && !has_database(path)? && !path.join(LEDGER_COPY_FILE).exists() {
            return Err(DataDirError::DatabaseMissing {
                path: path.to_owned(),
            });
        }

        for folder in FOLDERS {
            make_folder(&path.join(folder))?;
        }
        Ok(Self {
            path: path.to_owned(),
            store_id,
            has_run,
            _lock: lock,
        })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the random ID of this data directory.
    pub fn store_id(&self) -> [u8; 32] {
        self.store_id
    }

    /// Returns whether a node had run in this directory before it was opened. If so, a missing file
    /// is a lost file.
    pub fn has_run(&self) -> bool {
        self.has_run
    }

    /// Brings the spare copies up to date; see [`spare::repair`].
    pub fn protect(&self) -> Result<Vec<spare::Repair>, DataDirError> {
        Ok(spare::repair(&self.path)?)
    }

    /// Returns the database directory.
    pub fn db(&self) -> PathBuf {
        self.path.join("db")
    }

    /// Writes a marker that records the database's creation. [`Self::open`] uses it to detect a
    /// lost database.
    ///
    /// Call this after opening the database and before signing anything.
    pub fn mark_database_created(&self) -> Result<(), DataDirError> {
        let path = self.path.join(DATABASE_MARKER);
        if path.exists() {
            return Ok(());
        }
        let written = mesh30k_platform::files::replace(&path, &[], Access::Shared);
        written.map_err(|source| DataDirError::Io {
            action: "creating",
            path,
            source,
        })
    }

    /// Moves the closed database, its copy, the sign log and the halt report into the subdirectory
    /// `name`. Repeating the call completes an interrupted move.
    pub fn move_ledger_to(&self, name: &str, halt_report: &Path) -> Result<(), DataDirError> {
        let aside = self.path.join(name);
        make_folder(&aside)?;

        // The marker moves first. Otherwise a crash would look like the loss of the database.
        let ledger_copy = self.path.join(LEDGER_COPY_FILE);
        for path in [
            self.path.join(DATABASE_MARKER),
            ledger_copy,
            self.db(),
            self.sign_log(),
            halt_report.to_owned(),
        ] {
            let Some(target) = path.file_name().map(|file| aside.join(file)) else {
                continue;
            };
            if path.exists() && !target.exists() {
                fs::rename(&path, target).map_err(|source| DataDirError::Io {
                    action: "moving",
                    path,
                    source,
                })?;
            }
        }

        make_folder(&self.db())
    }

    /// Returns the directory of the node's keys.
    pub fn keys(&self) -> PathBuf {
        keys_of(&self.path)
    }

    /// Returns the path of the sign log, which the consensus layer creates.
    pub fn sign_log(&self) -> PathBuf {
        self.path.join("signlog")
    }

    /// Returns the path of the file that stores this node's service-level indicator (SLI) history.
    pub fn figures(&self) -> PathBuf {
        self.path.join("figures.json")
    }

    /// Returns the directory that stores a voter's copies of conflict logs.
    pub fn conflicts(&self) -> PathBuf {
        self.path.join("conflicts")
    }

    /// Returns the directory of the task service's files that are not in the store.
    pub fn tasks(&self) -> PathBuf {
        self.path.join("tasks")
    }

    /// Returns the directory that caches compiled WebAssembly modules.
    pub fn compiled(&self) -> PathBuf {
        self.path.join("compiled")
    }

    /// Returns the directory of the blob store.
    pub fn blobs(&self) -> PathBuf {
        self.path().join("blobs")
    }

    /// Returns the directory that stores attached agents and their access tokens.
    pub fn attached(&self) -> PathBuf {
        self.path().join(ATTACHED_DIR)
    }
}

/// The lock on a directory. Dropping it releases the lock.
#[derive(Debug)]
pub struct DirLock(File);

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing the file is not enough. A child that another thread is starting shares the file,
        // and so the lock, until it calls `exec`.
        let _ = self.0.unlock();
    }
}

/// Returns the PID of the process that holds a directory's lock, if any. Checking does not disturb
/// the lock.
pub fn holder(path: &Path) -> Option<u32> {
    let mut file = File::open(path.join("lock")).ok()?;
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => {
            drop(DirLock(file));
            None
        }
        Err(_) => read_pid(&mut file),
    }
}

fn make_folder(path: &Path) -> Result<(), DataDirError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|source| DataDirError::Io {
        action: "creating directory",
        path: path.to_owned(),
        source,
    })
}

/// Locks a directory until the returned lock is dropped or the process exits. It uses `flock`,
/// so a stale lock file from a crash is harmless.
///
/// # Errors
/// [`DataDirError::InUse`] or [`DataDirError::Io`].
pub fn lock(dir: &Path) -> Result<DirLock, DataDirError> {
    let path = dir.join("lock");
    let io = |action| {
        let path = path.clone();
        move |source| DataDirError::Io {
            action,
            path,
            source,
        }
    };

    let opened = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path);
    let mut file = opened.map_err(io("opening"))?;

    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            return Err(DataDirError::InUse {
                path: dir.to_owned(),
                pid: read_pid(&mut file),
            });
        }
        Err(errno) => return Err(io("locking")(errno.into())),
    }

    let written = file
        .set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| writeln!(file, "{}", std::process::id()));
    written.map_err(io("writing"))?;
    Ok(DirLock(file))
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.take(MAX_SMALL_FILE_BYTES)
        .read_to_string(&mut text)
        .ok()?;
    text.trim().parse().ok()
}

fn load_or_create_store_id(dir: &Path) -> Result<[u8; 32], DataDirError> {
    let path = dir.join(STORE_ID_FILE);
    let io = |action| {
        let path = path.clone();
        move |source| DataDirError::Io {
            action,
            path,
            source,
        }
    };

    match fs::read_to_string(&path) {
        Ok(text) => {
            let mut id = [0_u8; 32];
            let decoded = hex::decode_to_slice(text.trim(), &mut id);
            return decoded
                .map(|()| id)
                .map_err(|_| DataDirError::StoreIdDamaged { path });
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(DataDirError::StoreIdDamaged { path });
        }
        Err(error) => return Err(io("reading")(error)),
    }

    // A new id is created only if there is no database yet.
    if has_database(dir)? {
        return Err(DataDirError::StoreIdMissing {
            path: dir.to_owned(),
        });
    }

    let mut id = [0_u8; 32];
    getrandom::fill(&mut id).map_err(|error| DataDirError::NoRandomness {
        reason: error.to_string(),
    })?;
    mesh30k_platform::files::create(&path, hex::encode(id).as_bytes(), Access::Shared)
        .map_err(io("creating"))?;
    Ok(id)
}

/// Returns whether the database folder has any file. An unreadable folder is an error, because the
/// caller would otherwise give an existing database a new store id.
fn has_database(dir: &Path) -> Result<bool, DataDirError> {
    let path = dir.join("db");
    match fs::read_dir(&path) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(DataDirError::Io {
            action: "reading",
            path,
            source,
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn unreadable_database_gets_no_new_store_id() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("db"), "not a folder").unwrap();
        assert!(matches!(
            DataDir::open(dir.path()),
            Err(DataDirError::Io {
                action: "reading",
                ..
            })
        ));
        assert!(!dir.path().join("store_id").exists());
    }

    #[test]
    fn lock_reports_holder_and_releases_on_drop() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path()).unwrap();
        // A second file handle conflicts in the same way as a second process.
        let error = DataDir::open(dir.path()).unwrap_err();
        let pid = std::process::id();
        assert!(matches!(error, DataDirError::InUse { pid: Some(held), .. } if held == pid));
        let expected = format!(
            "data directory {} is in use by pid {pid};",
            dir.path().display()
        );
        assert!(error.to_string().starts_with(&expected), "{error}");
        assert_eq!(holder(dir.path()), Some(pid));
        let id = first.store_id();
        drop(first);
        assert_eq!(holder(dir.path()), None);
        assert_eq!(DataDir::open(dir.path()).unwrap().store_id(), id);
    }

    #[test]
    fn lock_is_released_while_a_child_shares_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(dir.path()).unwrap();
        // `dup` shares an open file in the same way as `fork`.
        let _inherited = held.0.try_clone().unwrap();
        drop(held);
        lock(dir.path()).unwrap();
    }

    #[test]
    fn lock_is_released_when_holder_dies() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("lock"), "").unwrap();
        // `flock` from util-linux takes the lock, and `cat` holds it until its input is closed.
        let script = "exec 9<>\"$0\"; flock -n 9 || exit 1; echo $$ >&9; echo held; exec cat";
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .arg(dir.path().join("lock"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut held = [0_u8; 5];
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut held)
            .unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(
            matches!(error, DataDirError::InUse { pid: Some(pid), .. } if pid == child.id()),
            "{error}"
        );
        child.kill().unwrap();
        child.wait().unwrap();
        // The dead process's lock file remains, but does not block opening.
        assert!(
            fs::read_to_string(dir.path().join("lock"))
                .unwrap()
                .contains(&child.id().to_string())
        );
        DataDir::open(dir.path()).unwrap();
    }

    #[test]
    fn store_id_is_never_regenerated_over_database() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path()).unwrap();
        let id = first.store_id();
        fs::write(first.db().join("CURRENT"), "x").unwrap();
        drop(first);
        assert_ne!(id, [0; 32]);
        fs::remove_file(dir.path().join("store_id")).unwrap();
        assert!(matches!(
            DataDir::open(dir.path()),
            Err(DataDirError::StoreIdMissing { .. })
        ));
        fs::write(dir.path().join("store_id"), "12345").unwrap();
        assert!(matches!(
            DataDir::open(dir.path()),
            Err(DataDirError::StoreIdDamaged { .. })
        ));
        let other = tempfile::tempdir().unwrap();
        assert_ne!(DataDir::open(other.path()).unwrap().store_id(), id);
    }

    #[test]
    fn rejects_directory_that_lost_its_database() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path()).unwrap();
        drop(first);
        // A directory that was created but never used has no database, and still opens.
        let second = DataDir::open(dir.path()).unwrap();
        fs::write(second.db().join("CURRENT"), "x").unwrap();
        second.mark_database_created().unwrap();
        drop(second);
        DataDir::open(dir.path()).unwrap();
        fs::remove_dir_all(dir.path().join("db")).unwrap();
        let refusal = DataDir::open(dir.path()).unwrap_err();
        assert!(
            matches!(refusal, DataDirError::DatabaseMissing { .. }),
            "{refusal}"
        );
        assert!(
            refusal.to_string().contains("join as a new node"),
            "{refusal}"
        );
    }

    #[test]
    fn default_directory_is_per_network() {
        let path = default_path("local-1", Some("/data"), Some("/home/x")).unwrap();
        assert_eq!(path, Path::new("/data/mesh30k/local-1"));
        let path = default_path("local-1", Some("relative"), Some("/home/x")).unwrap();
        assert_eq!(path, Path::new("/home/x/.local/share/mesh30k/local-1"));
        assert!(matches!(
            default_path("local-1", None, None),
            Err(DataDirError::NoHome)
        ));
        for bad in ["", "..", "../x", "a/b", ".hidden"] {
            assert!(
                matches!(
                    default_path(bad, Some("/d"), None),
                    Err(DataDirError::BadChainName { .. })
                ),
                "{bad}"
            );
        }
    }

    #[test]
    fn directories_are_created_private() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let open = DataDir::open(&dir.path().join("a/b")).unwrap();
        for folder in [open.path().to_owned(), open.db(), open.keys()] {
            assert_eq!(
                fs::metadata(&folder).unwrap().permissions().mode() & 0o777,
                0o700,
                "{}",
                folder.display()
            );
        }
        assert!(!open.sign_log().exists());
    }
}
