//! `mesh30k node backup` and `restore`.
//!
//! A backup holds the data directory without its caches and its voting history. It has the ledger
//! and the validator key, and the restored node is fenced until it can vote safely (ADR 0060).

mod grants;
mod restoring;

use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

pub(super) use self::restoring::restore;
use super::{keys_of, layers};
use crate::diagnosis::facts::client;
use crate::files::create_with;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;
use anyhow::{Context as _, Result};
use mesh30k_api::members::MemberRow;
use mesh30k_api::routes;
use mesh30k_chain::account_of;
use mesh30k_chain::database::LedgerImage;
use mesh30k_home::config::datadir::{self, GENESIS_FILE, LEDGER_COPY_FILE};
use mesh30k_home::config::{Config, Layers};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_home::store::Store;
use mesh30k_ledger::query;
use mesh30k_ledger::types::Height;
use mesh30k_node::backup::archive::{ArchiveWriter, Manifest, STORE_ID_FILE};
use mesh30k_node::backup::contents::{Selection, unadopted_checkpoints};
use mesh30k_node::data_format;
use mesh30k_platform::files::{Access, TEMPORARY_SUFFIX, spare};
use serde_json::json;
use tempfile::TempDir;

/// Maximum number of members' addresses that a backup adds to the bootstrap list.
const CONTACTS_MAX: usize = 32;

/// Writes a backup. This is safe while the node runs, because the node only appends to its files or
/// replaces them atomically.
pub(super) fn backup(session: &Session, config_file: &Path, path: &Path) -> Result<Output> {
    let config = layers(Some(config_file), &[])?.finish()?;
    let keys = keys_of(&config)?;
    let genesis = config.genesis()?;
    let passphrase = session.explicit_passphrase()?;
    let identity = NodeIdentity::load(&keys)?;

    let has_members = genesis.kind().is_membership_closed();
    let members = if has_members {
        members(&config)
    } else {
        Vec::new()
    };

    let store_id_file = config.node.data_dir.join(STORE_ID_FILE);
    let manifest = Manifest {
        data_format: data_format::VERSION,
        chain: genesis.chain,
        source: std::path::absolute(&config.node.data_dir)?
            .as_os_str()
            .as_bytes()
            .to_vec(),
        store_id: fs::read(&store_id_file)
            .with_context(|| format!("reading {}", store_id_file.display()))?,
        may_be_alone: has_members
            && members
                .iter()
                .all(|member| member.is_self || member.is_temporary),
        config: portable(Layers::new().file(config_file)?, &members)?,
    };

    let (files, height) = create_with(path, Access::Owner, |out| {
        let mut archive = ArchiveWriter::new(out, passphrase.as_ref(), &manifest)?;
        let height = add_node(&mut archive, &config, &identity)?;
        Ok((archive.finish()?, height))
    })?;

    let is_encrypted = passphrase.is_some();
    let row = json!({ "backup": path.to_string_lossy(), "files": files, "height": height, "encrypted": is_encrypted });
    let mut out = Output::new(&row);
    out.line(format!(
        "Backed up {files} files and the ledger up to block {height} to {}.",
        path.display()
    ));
    out.line(if is_encrypted {
        "The backup is encrypted, and cannot be restored without its passphrase."
    } else {
        "The backup is not encrypted: anyone who has it can act as this node. To encrypt it, pass \
         --passphrase-file."
    });
    Ok(out)
}

/// Adds the node's data. Returns the height of the ledger.
fn add_node(
    archive: &mut ArchiveWriter<impl Write>,
    config: &Config,
    identity: &NodeIdentity,
) -> Result<Height> {
    let dir = &config.node.data_dir;
    archive.add_file(Path::new(GENESIS_FILE), &config.network.genesis)?;

    // Copy the plain files first. They refer to the ledger and to blobs, which must therefore be at
    // least as new.
    let replacements = spare::replacements(dir)
        .with_context(|| format!("checking the files in {}", dir.display()))?;
    let unadopted = unadopted_checkpoints(dir, identity).context(
        "cannot back up the state of the agents; make that file readable, or move it away",
    )?;
    let selection = Selection {
        dir,
        replacements,
        unadopted,
    };

    selection.add_tree(archive, Path::new(""), &warn_of_omission)?;
    selection.add_replacements(archive, warn_of_replacement)?;
    selection.add_unadopted(archive)?;
    add_store(archive, dir).context("cannot back up the tasks, runs and conversations")?;

    // The data directory may be on a full or read-only disk.
    let taken =
        take_image(dir, &dir.join(spare::DIR)).or_else(|_| take_image(dir, &std::env::temp_dir()));
    let (_scratch, image) = taken.context(
        "cannot back up the ledger; restart the node with `mesh30k join`, and try again",
    )?;

    if let Some(me) = query::node_of_account(image.state(), &account_of(identity))? {
        selection.add_tree(
            archive,
            &Path::new("blobs").join(me.to_string()),
            &warn_of_omission,
        )?;
    }
    image.write(archive.begin_file(Path::new(LEDGER_COPY_FILE), false)?)?;
    Ok(image.height)
}

/// Adds a copy of the node's store. It has a new epoch, so the restored node knows that its content
/// may be outdated.
fn add_store(archive: &mut ArchiveWriter<impl Write>, dir: &Path) -> Result<()> {
    let Some(store) = Store::open_read_only(dir)? else {
        return Ok(());
    };

    let copy_below = |parent: &Path| -> Result<TempDir> {
        let scratch = scratch_in(parent)?;
        store.back_up_to(scratch.path())?;
        Ok(scratch)
    };
    // The data directory may be on a full or read-only disk.
    let copy = copy_below(&dir.join(spare::DIR)).or_else(|_| copy_below(&std::env::temp_dir()))?;

    let folder = Path::new(mesh30k_home::store::DIR);
    archive.add_directory(folder)?;
    for entry in fs::read_dir(copy.path().join(folder))? {
        let entry = entry?;
        archive.add_file(&folder.join(entry.file_name()), &entry.path())?;
    }
    archive.add_file(
        Path::new(mesh30k_home::store::MARK_FILE),
        &copy.path().join(mesh30k_home::store::MARK_FILE),
    )
}

/// Creates a private temporary directory in `parent`. If one is left behind in the data directory,
/// the node deletes it at its next start.
fn scratch_in(parent: &Path) -> Result<TempDir> {
    let owner_only = fs::Permissions::from_mode(0o700);
    Ok(tempfile::Builder::new()
        .suffix(TEMPORARY_SUFFIX)
        .permissions(owner_only)
        .tempdir_in(parent)?)
}

/// Takes an image of the ledger in a new directory below `parent`. That directory must outlive the
/// image.
fn take_image(dir: &Path, parent: &Path) -> Result<(TempDir, LedgerImage)> {
    let scratch = scratch_in(parent)?;
    let image = LedgerImage::take(dir, scratch.path())?;
    Ok((scratch, image))
}

/// Asks the node for the members of its mesh. Returns an empty list if the node is stopped.
fn members(config: &Config) -> Vec<MemberRow> {
    let list = datadir::holder(&config.node.data_dir)
        .and_then(|_| client(config).call(routes::MEMBERS).ok());
    list.unwrap_or_default().members
}

/// Returns a configuration file that works in any directory. The addresses of the current members
/// become its bootstrap list.
fn portable(settings: Layers, members: &[MemberRow]) -> Result<String> {
    let mut settings = settings.without("node.data_dir").without("network.genesis");
    let others = members.iter().filter(|member| !member.is_self);
    let contacts = others.flat_map(|member| {
        member
            .addresses
            .iter()
            .map(move |address| format!("{address}/p2p/{}", member.peer_id))
    });
    let contacts: Vec<String> = contacts.take(CONTACTS_MAX).collect();
    if !contacts.is_empty() {
        settings = settings.flag("node backup", "network.bootstrap", &contacts.join(","))?;
    }
    Ok(settings.to_text()?)
}

fn warn_of_replacement(name: &Path) {
    note(format_args!(
        "Warning: {} differs from its spare copy, so the backup has the copy.",
        name.display()
    ));
}

fn warn_of_omission(path: &Path) {
    note(format_args!(
        "Warning: the backup omits the link or special file {}.",
        path.display()
    ));
}
