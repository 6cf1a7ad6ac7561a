//! `mesh30k node backup` and `restore`.
//!
//! A backup holds the data that cannot be recovered from the mesh. It excludes the validator key and voting state (ADR
//! 0060).

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path};

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_api::agents::SAVED_AGENTS_DIR;
use mesh30k_api::members::{MemberList, MemberRow};
use mesh30k_config::datadir::{self, CONFIG_FILE, GENESIS_FILE};
use mesh30k_config::{Config, Layers};
use mesh30k_files::{Access, TEMPORARY_SUFFIX};
use mesh30k_keys::identity::VALIDATOR_KEY_FILE;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks::checkpoints::{OWN_CHECKPOINT_DIR, REPLICA_DIR};
use serde_json::json;

use super::{keys_of, layers};

use crate::claim;
use crate::diagnosis::facts::client;
use crate::exit::{RefusedError, UsageError};
use crate::files::{create_bytes, read_if_present};
use crate::node_dir::{NETWORK_FILE, NodeDir};
use crate::output::note;
use crate::render::Output;

/// First line of a backup, identifying the file format. The BLAKE3 hash of the body follows, then the body itself. The
/// body maps file names to contents.
const HEAD: &[u8] = b"mesh30k backup 1\n";
const BYTES_MAX: usize = 1 << 30;
/// Files that are backed up if present. Spending tokens are left out, because a restore would undo revocations and
/// reset their spending counters. Blobs are too large, but their pins let a restored node fetch them from their replicas.
/// Plans and runs are left out, because a restore would revive revoked approvals and repeat effects.
const OPTIONAL: [&str; 6] =
    [NETWORK_FILE, "attached/agents.json", "blobs/pins.json", "evidence.json", "halted.json", "plans/policy.toml"];

const STORE_ID_FILE: &str = "store_id";
/// Entry that holds the path of the original data directory. It is used only to detect that the node still runs there.
const SOURCE: &str = "source";
/// Maximum number of members' addresses that a backup adds to the bootstrap list.
const CONTACTS_MAX: usize = 32;
const NO_LEDGER: &str = "A backup does not contain the ledger; a restored node fetches it from another member. If this \
                         is the only member, the backup restores its keys but cannot bring the mesh back. To keep such \
                         a mesh, stop the node and copy its whole directory.";

type Files = BTreeMap<String, Vec<u8>>;

/// Writes a backup. This is safe while the node runs, because the node replaces each file atomically.
pub(super) fn backup(config_file: &Path, path: &Path) -> Result<Output> {
    let config = layers(Some(config_file), &[])?.finish()?;
    let is_private = config.genesis()?.kind().is_private();
    let members = if is_private { members(&config) } else { Vec::new() };
    let mut files = collect(&config)?;
    files.insert(CONFIG_FILE.to_owned(), portable(Layers::new().file(config_file)?, &members)?.into_bytes());
    let names: Vec<String> = files.keys().cloned().collect();
    files.insert(SOURCE.to_owned(), config.node.data_dir.as_os_str().as_bytes().to_vec());
    let bytes = pack(&files);
    ensure!(unpack(&bytes).is_some(), "the backup has {} bytes, but the limit is {BYTES_MAX}", bytes.len());
    create_bytes(path, &bytes, Access::Owner)?;
    if is_private && members.len() < 2 {
        note(NO_LEDGER);
    }
    let mut out = Output::new(&json!({ "backup": path.to_string_lossy(), "files": names }));
    out.line(format!("Backed up {} files to {}.", names.len(), path.display()));
    out.line("The backup contains unencrypted keys: anyone who has it can act as this node and spend its funds.");
    Ok(out)
}

/// Reads all files of a backup except the configuration.
fn collect(config: &Config) -> Result<Files> {
    let dir = &config.node.data_dir;
    let mut paths = vec![
        (GENESIS_FILE.to_owned(), config.network.genesis.clone()),
        (STORE_ID_FILE.to_owned(), dir.join(STORE_ID_FILE)),
    ];
    paths.extend(OPTIONAL.iter().map(|name| ((*name).to_owned(), dir.join(name))).filter(|(_, path)| path.exists()));
    // Back up the node's own agent checkpoints as replicas. A restored node then compares them with other nodes'
    // replicas and uses the newest.
    for (folder, kept_as) in [
        (keys_of(config)?, "keys"),
        (dir.join(OWN_CHECKPOINT_DIR), REPLICA_DIR),
        (dir.join(SAVED_AGENTS_DIR), SAVED_AGENTS_DIR),
    ] {
        let names = names_in(&folder).with_context(|| format!("reading {}", folder.display()))?;
        let wanted = names.iter().filter(|name| *name != VALIDATOR_KEY_FILE && !name.ends_with(TEMPORARY_SUFFIX));
        paths.extend(wanted.map(|name| (format!("{kept_as}/{name}"), folder.join(name))));
    }
    let mut files = Files::new();
    for (name, path) in paths {
        files.insert(name, fs::read(&path).with_context(|| format!("reading {}", path.display()))?);
    }
    Ok(files)
}

/// Asks the node for the members of its mesh. Returns an empty list if the node is stopped.
fn members(config: &Config) -> Vec<MemberRow> {
    let list =
        datadir::holder(&config.node.data_dir).and_then(|_| client(config).get::<MemberList>("/v1/members").ok());
    list.unwrap_or_default().members
}

/// Returns a configuration file that works in any directory. A restored node has no ledger from which to read its
/// peers, so the addresses of the current members become its bootstrap list.
fn portable(settings: Layers, members: &[MemberRow]) -> Result<String> {
    let mut settings = settings.without("node.data_dir").without("network.genesis");
    let others = members.iter().filter(|member| !member.is_self);
    let contacts =
        others.flat_map(|it| it.addresses.iter().map(move |address| format!("{address}/p2p/{}", it.peer_id)));
    let contacts: Vec<String> = contacts.take(CONTACTS_MAX).collect();
    if !contacts.is_empty() {
        settings = settings.flag("node backup", "network.bootstrap", &contacts.join(","))?;
    }
    Ok(settings.to_text()?)
}

pub(super) fn restore(backup: &Path, dir: Option<&Path>) -> Result<Output> {
    let mut files = read(backup)?;
    let source = files.remove(SOURCE).unwrap_or_default();
    let source = Path::new(OsStr::from_bytes(&source));
    if let Some(pid) = datadir::holder(source)
        && read_if_present(&source.join(STORE_ID_FILE))?.is_some_and(|id| Some(&id) == files.get(STORE_ID_FILE))
    {
        bail!(RefusedError(format!("this node is still running as pid {pid} and must never run twice; stop it first")));
    }
    let genesis = String::from_utf8_lossy(files.get(GENESIS_FILE).context("the backup has no genesis")?);
    let genesis: Genesis = serde_json::from_str(genesis.trim_start_matches('\u{feff}'))?;
    let folder = NodeDir::of(dir, genesis.chain)?;
    write_all(folder.path(), &files)?;
    // Otherwise the next machine that joins from this home directory would adopt the node.
    claim::take(&folder, None)?;
    if genesis.kind().is_private() {
        note(NO_LEDGER);
    }
    let mut out =
        Output::new(&json!({ "config": folder.config_file().to_string_lossy(), "start": folder.start_command() }));
    out.line("Verified and restored. The node will sync the ledger and newer agent checkpoints.");
    out.line(if genesis.kind().is_private() {
        "It needs no invitation. It gets a new validator key, and votes again once the mesh has seated it."
    } else {
        "Validator keys are not restored; a validator needs a governance vote to get its seat back."
    });
    out.line("Once the old node is permanently stopped, run:");
    out.line(format!("  {}", folder.start_command()));
    Ok(out)
}

/// Writes the files to a new or empty directory. A failure leaves the directory empty.
fn write_all(dir: &Path, files: &Files) -> Result<()> {
    // A directory that cannot be listed may not be empty.
    if dir.exists() {
        dir.read_dir().with_context(|| format!("cannot list {}", dir.display()))?;
    }
    // The root of a new file system has a `lost+found` directory.
    let entries = || dir.read_dir().into_iter().flatten().flatten().filter(|entry| entry.file_name() != "lost+found");
    ensure!(
        entries().next().is_none(),
        UsageError(format!("{} is not empty; choose a new or empty directory with --dir", dir.display()))
    );
    // Write the configuration last, so that a node whose restore was interrupted cannot be started.
    let mut ordered: Vec<_> = files.iter().collect();
    ordered.sort_by_key(|(name, _)| *name == CONFIG_FILE);
    let written = ordered.into_iter().try_for_each(|(name, bytes)| create(&dir.join(name), bytes));
    if written.is_err() {
        // A failure to clean up must not hide the error.
        entries().for_each(|entry| drop(fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()))));
    }
    written
}

/// Lists the file names in a directory. Returns an empty list if it does not exist.
fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let entries: Vec<_> = match folder.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<_>>()?,
    };
    Ok(entries.iter().filter(|it| it.path().is_file()).map(|it| it.file_name().to_string_lossy().into()).collect())
}

fn create(path: &Path, bytes: &[u8]) -> Result<()> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path));
    let written = made.and_then(|()| mesh30k_files::create(path, bytes, Access::Owner));
    written.with_context(|| format!("writing {}", path.display()))
}

fn read(path: &Path) -> Result<Files> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(BYTES_MAX as u64).read_to_end(&mut bytes));
    read.with_context(|| format!("cannot read {}", path.display()))?;
    unpack(&bytes).with_context(|| format!("{} is damaged or is not a node backup; use another backup", path.display()))
}

fn pack(files: &Files) -> Vec<u8> {
    let body = encode(files);
    [HEAD, Hash::of(&body).as_bytes(), &body].concat()
}

fn unpack(bytes: &[u8]) -> Option<Files> {
    let (hash, body) = bytes.strip_prefix(HEAD)?.split_first_chunk::<32>()?;
    let files: Files = (Hash::of(body).as_bytes() == hash).then(|| decode(body, BYTES_MAX))?.ok()?;
    let is_inside = |name: &String| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    files.keys().all(is_inside).then_some(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_restore_can_be_repeated() {
        let disk = tempfile::tempdir().unwrap();
        fs::create_dir(disk.path().join("lost+found")).unwrap();
        let files = |names: &[&str]| names.iter().map(|name| ((*name).to_owned(), Vec::new())).collect::<Files>();
        assert!(write_all(disk.path(), &files(&["a/b", "keys", "keys/account.key", CONFIG_FILE])).is_err());
        write_all(disk.path(), &files(&["keys/account.key", CONFIG_FILE])).unwrap();
        assert!(write_all(disk.path(), &files(&["other"])).unwrap_err().is::<UsageError>());
        assert!(disk.path().join(CONFIG_FILE).exists() && disk.path().join("lost+found").exists());
    }

    #[test]
    fn rejects_corruption_truncation_and_path_traversal() {
        let named = |name: &str| Files::from([(name.to_owned(), b"00ff".to_vec())]);
        let whole = pack(&named("keys/account.key"));
        assert_eq!(unpack(&whole), Some(named("keys/account.key")));
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((unpack(&flipped), unpack(&whole[..bit / 8])), (None, None), "bit {bit}");
        }
        for name in ["/etc/passwd", "keys/../../.profile"] {
            assert_eq!(unpack(&pack(&named(name))), None, "{name}");
        }
    }
}
