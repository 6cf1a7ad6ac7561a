//! `mesh30k node backup` and `restore`.
//!
//! A backup holds the data that cannot be recovered from the mesh. It excludes the validator key and voting state (ADR
//! 0060).

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Component, Path};

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_config::{Layers, datadir};
use mesh30k_keys::identity::VALIDATOR_KEY_FILE;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::Hash;
use mesh30k_tasks::checkpoints::{OWN_CHECKPOINT_DIR, REPLICA_DIR};
use serde_json::json;

use super::{keys_of, layers};
use crate::exit::{RefusedError, UsageError};
use crate::node_dir::{CONFIG_FILE, GENESIS_FILE, NETWORK_FILE};
use crate::output::{json, line};
use crate::session::Session;

/// First line of a backup, identifying the file format. The BLAKE3 hash of the body follows, then the body itself. The
/// body maps file names to contents.
const HEAD: &[u8] = b"mesh30k backup 1\n";
const BYTES_MAX: usize = 1 << 30;
/// Files that are backed up if present. Spending tokens are left out, because a restore would undo revocations and
/// reset their spending counters. Blobs are too large, but their pins let a restored node fetch them from their replicas.
const OPTIONAL: [&str; 5] = [NETWORK_FILE, "attached/agents.json", "blobs/pins.json", "evidence.json", "halted.json"];

type Files = BTreeMap<String, Vec<u8>>;

/// Writes a backup. This is safe while the node runs, because the node replaces each file atomically.
pub(super) fn backup(session: &Session, config_file: &Path, out: &Path) -> Result<()> {
    let config = layers(Some(config_file), &[])?.finish()?;
    let (dir, keys) = (&config.node.data_dir, keys_of(&config)?);
    let mut paths = vec![
        (CONFIG_FILE.to_owned(), config_file.to_owned()),
        (GENESIS_FILE.to_owned(), config.network.genesis.clone()),
        ("store_id".to_owned(), dir.join("store_id")),
    ];
    paths.extend(OPTIONAL.iter().map(|name| ((*name).to_owned(), dir.join(name))).filter(|(_, path)| path.exists()));
    // Back up the node's own agent checkpoints as replicas. A restored node then compares them with other nodes'
    // replicas and uses the newest.
    for (folder, kept_as) in [(keys, "keys"), (dir.join(OWN_CHECKPOINT_DIR), REPLICA_DIR)] {
        let names = names_in(&folder).with_context(|| format!("reading {}", folder.display()))?;
        let wanted = names.iter().filter(|name| *name != VALIDATOR_KEY_FILE && !name.ends_with(".part"));
        paths.extend(wanted.map(|name| (format!("{kept_as}/{name}"), folder.join(name))));
    }
    let mut files = Files::new();
    for (name, path) in paths {
        files.insert(name, fs::read(&path).with_context(|| format!("reading {}", path.display()))?);
    }
    ensure!(!out.exists(), UsageError(format!("{} already exists; choose another file with --out", out.display())));
    create(&std::path::absolute(out)?, &pack(&files))?;
    read(out)?;
    if session.wants_json() {
        return json(&json!({ "backup": out, "files": Vec::from_iter(files.keys()) }));
    }
    line(format!("Backed up {} files to {} and verified the backup.", files.len(), out.display()));
    line("The backup contains unencrypted keys: anyone who has it can spend the node's funds.");
    Ok(())
}

pub(super) fn restore(session: &Session, backup: &Path, dir: &Path) -> Result<()> {
    let (mut files, dir) = (read(backup)?, std::path::absolute(dir)?);
    let config = String::from_utf8(files.remove(CONFIG_FILE).context("the backup has no configuration")?)?;
    let settings = || Layers::new().text(backup, &config);
    if let Some(pid) = datadir::holder(&settings()?.finish()?.node.data_dir) {
        bail!(RefusedError(format!("this node is still running as pid {pid} and must never run twice; stop it first")));
    }
    let is_empty = dir.read_dir().map_or(true, |mut entries| entries.next().is_none());
    ensure!(
        is_empty,
        UsageError(format!("{} is not empty; choose a new or empty directory with --dir", dir.display()))
    );
    let moved = settings()?.flag("--dir", "node.data_dir", &dir.display().to_string())?;
    let moved = moved.flag("--dir", "network.genesis", &dir.join(GENESIS_FILE).display().to_string())?.to_text()?;
    files.iter().try_for_each(|(name, bytes)| create(&dir.join(name), bytes))?;
    // Write the configuration last, so that a partially restored node cannot be started.
    let config = dir.join(CONFIG_FILE);
    create(&config, moved.as_bytes())?;
    if session.wants_json() {
        return json(&json!({ "config": config }));
    }
    line("Verified and restored. The node will sync the ledger and newer agent checkpoints.");
    line("Validator keys are not restored. Once the old node is permanently stopped, run:");
    line(format!("  mesh30k node run --config {}", config.display()));
    Ok(())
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
    let folder = path.parent().unwrap_or(path);
    let write = || {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        File::open(folder)?.sync_all()
    };
    write().with_context(|| format!("writing {}", path.display()))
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
