//! `mesh30k node restore`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufReader, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_chain::database::LedgerImage;
use mesh30k_home::config::{Layers, datadir};
use mesh30k_home::keys::keystore::SealedReader;
use mesh30k_home::store::Store;
use mesh30k_home::tokens;
use mesh30k_ledger::types::{NetworkKind, TimeMs};
use mesh30k_node::backup::archive::{self, Manifest, STORE_ID_FILE};
use mesh30k_node::data_format;
use mesh30k_platform::files::{Access, TEMPORARY_SUFFIX, if_present};
use mesh30k_runtime::clock;
use mesh30k_types::agent_name::AgentName;
use serde_json::json;

use super::grants::{self, Grant};
use super::scratch_in;
use crate::claim;
use crate::confirm::is_confirmed;
use crate::exit::{RefusedError, UsageError};
use crate::files::read_if_present;
use crate::joined::JoinedNode;
use crate::node_dir::NodeDir;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

pub(crate) fn restore(
    session: &Session,
    backup: &Path,
    dir: Option<&Path>,
    is_only_member: bool,
    keep: &[String],
) -> Result<Output> {
    let failed = || format!("cannot restore {}", backup.display());
    let file = BufReader::new(
        File::open(backup).with_context(|| format!("cannot read {}", backup.display()))?,
    );
    let mut reader =
        SealedReader::open(file, || session.backup_passphrase()).with_context(failed)?;

    // A passphrase also authenticates a backup. If the user gave one, refuse an unencrypted file,
    // which could be forged.
    ensure!(
        reader.has_passphrase() || !session.has_passphrase_file(),
        UsageError(format!(
            "{} is not encrypted; to restore it anyway, omit --passphrase-file",
            backup.display()
        ))
    );

    let manifest = archive::read_manifest(&mut reader, backup).with_context(failed)?;
    if let Some(pid) = running_original(&manifest)? {
        // Verify the whole backup first, so that the user does not stop the node for a damaged one.
        while reader.next_record().with_context(failed)?.is_some() {}
        bail!(RefusedError(format!(
            "this node is still running as pid {pid} and must never run twice; stop it first"
        )));
    }

    let folder = NodeDir::of(dir, manifest.chain)?;
    // Ask only at a terminal, because a pipe on stdin may carry the backup itself.
    let is_alone = manifest.may_be_alone
        && (is_only_member
            || (io::stdin().is_terminal()
                && is_confirmed("Is this the only member of its mesh?")?));

    let fill = |dir: &Path| -> Result<(Vec<Grant>, Vec<AgentName>)> {
        let lock = datadir::lock(dir)?;
        data_format::record(dir, manifest.data_format)?;
        archive::extract(&mut reader, dir)?;
        data_format::migrate(dir, &lock, &|step| note(format_args!("{step}")))?;
        complete(dir, &manifest, is_alone)?;

        // Intact checksums do not prove that a node can start from these files.
        let settings = Layers::new().file(&dir.join(datadir::CONFIG_FILE))?;
        settings.finish()?.genesis()?;
        let scratch = scratch_in(dir)?;
        let image =
            LedgerImage::of_backup(dir, scratch.path()).context("its ledger does not open")?;

        let grants = grants::review(dir, &image, keep, is_alone, TimeMs(clock::wall_ms()))?;
        Ok((grants, use_up_tokens(dir)?))
    };
    let (grants, used_up) = fill_empty(folder.path(), fill).with_context(failed)?;

    // Otherwise the next machine that joins from this home directory would adopt the node.
    claim::take(&folder, None)?;

    let config = Layers::new().file(&folder.config_file())?.finish()?;
    let joined = JoinedNode {
        folder: folder.clone(),
        api: config.api.listen,
        is_temporary: false,
    };
    let is_new_default =
        !config.harness.enabled && joined.api.port() != 0 && JoinedNode::running().next().is_none();
    if is_new_default && let Err(error) = joined.announce() {
        note(format_args!(
            "Warning: other commands cannot find this node without --dir: {error:#}"
        ));
    }

    let kind = config.genesis()?.kind();
    Ok(report(&folder, kind, is_alone, &grants, &used_up))
}

/// Marks the kept tokens as used up, because they may have spent more after the backup. Returns the
/// names of those whose limit is above zero.
fn use_up_tokens(dir: &Path) -> Result<Vec<AgentName>> {
    let folder = dir.join(datadir::ATTACHED_DIR);
    // The review has reported an unreadable file, whose tokens cannot spend either.
    if !tokens::stored_grants(&folder).is_ok_and(|grants| !grants.is_empty()) {
        return Ok(Vec::new());
    }
    Ok(tokens::use_up_stored(&folder, &Store::open(dir)?)?)
}

fn report(
    folder: &NodeDir,
    kind: NetworkKind,
    is_alone: bool,
    grants: &[Grant],
    used_up: &[AgentName],
) -> Output {
    let config = folder.config_file();
    let row = json!({
        "config": config.to_string_lossy(),
        "start": folder.start_command().to_string(),
        "grants": grants,
        "used_up_tokens": used_up,
    });
    let mut out = Output::new(&row);

    out.line(
        "Verified and restored. The node fetches later blocks and agent state from other nodes, if \
         any has them.",
    );
    out.line("Everything else is as it was at the backup, including settings and the plan policy.");
    for grant in grants {
        out.line(grant.outcome());
    }
    for name in used_up {
        out.line(format!(
            "Token {name} counts as used up, because it may have spent more since the backup. \
             Once the node runs, renew it with `mesh30k node token renew {name}`."
        ));
    }

    out.line("Unfinished tasks continue, but pay no more hosts, because they could pay twice.");
    out.line("Unfinished runs of plans are paused, because they could repeat effects.");
    out.line(if is_alone {
        "The mesh continues from the last block of the backup."
    } else if kind.is_membership_closed() {
        "The node votes again once it has reached the members that you kept. If there are none, \
         run `mesh30k node recover`."
    } else {
        "A validator votes again once it has fetched the newest blocks. `mesh30k status` shows \
         what it waits for."
    });

    if kind.is_membership_closed() {
        out.line(
            "If the node is the only validator or recovers the mesh, it revokes all open \
             invitations.",
        );
        out.line("Create new ones with `mesh30k invite`.");
    }

    out.line("Once the old node is permanently stopped, run:");
    out.line(format!("  {}", folder.start_command()));
    out
}

/// Returns the PID of the backed-up node, if it runs on this machine.
fn running_original(manifest: &Manifest) -> Result<Option<u32>> {
    let source = PathBuf::from(OsStr::from_bytes(&manifest.source));
    for dir in JoinedNode::running()
        .map(|node| node.folder.path().to_owned())
        .chain([source])
    {
        if let Some(pid) = datadir::holder(&dir)
            && read_if_present(&dir.join(STORE_ID_FILE))?.is_some_and(|id| id == manifest.store_id)
        {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

/// Turns the extracted files into a node.
fn complete(dir: &Path, manifest: &Manifest, is_alone: bool) -> Result<()> {
    if is_alone {
        mesh30k_platform::files::create(
            &dir.join(datadir::ONLY_MEMBER_MARKER),
            &[],
            Access::Owner,
        )?;
    }
    Ok(mesh30k_platform::files::create(
        &dir.join(datadir::CONFIG_FILE),
        manifest.config.as_bytes(),
        Access::Owner,
    )?)
}

/// Fills a new or empty directory. A failure leaves it as it was: missing or empty.
fn fill_empty<T>(dir: &Path, fill: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|it| !it.exists()).collect();
    archive::make_dir(dir)?;
    fill_existing(dir, fill).inspect_err(|_| {
        for created in missing {
            // This fails only if the directory is not empty, and it must then stay.
            drop(fs::remove_dir(created));
        }
    })
}

/// Fills an empty directory. A failure leaves it empty.
///
/// `fill` works in a subdirectory, so that no node can start from the files of an interrupted
/// restore.
fn fill_existing<T>(dir: &Path, fill: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let staging = dir.join(format!("restore{TEMPORARY_SUFFIX}"));

    let found = entries(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    ensure!(
        found.iter().all(|path| *path == staging) && datadir::holder(&staging).is_none(),
        UsageError(format!(
            "{} is not empty; choose a new or empty directory with --dir",
            dir.display()
        ))
    );

    // Delete what an interrupted restore has left.
    if_present(fs::remove_dir_all(&staging))
        .with_context(|| format!("cannot delete {}", staging.display()))?;
    archive::make_dir(&staging)?;
    let filled = fill(&staging).and_then(|value| {
        move_entries(&staging, dir)
            .with_context(|| format!("cannot move the files to {}", dir.display()))?;
        Ok(value)
    });
    filled.inspect_err(|_| {
        let remove = |path: PathBuf| {
            if path.is_dir() {
                fs::remove_dir_all(path)
            } else {
                fs::remove_file(path)
            }
        };
        if let Err(error) = entries(dir).and_then(|paths| paths.into_iter().try_for_each(remove)) {
            note(format_args!(
                "Warning: cannot delete the incomplete files in {}: {error}",
                dir.display()
            ));
        }
    })
}

/// Moves the content of `from` to `to` durably, and deletes `from`.
fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    for entry in from.read_dir()?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), to.join(entry.file_name()))?;
    }
    fs::remove_dir(from)?;
    File::open(to)?.sync_all()
}

/// Lists a directory, without the `lost+found` that the root of a new file system has.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = dir
        .read_dir()?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !path.ends_with("lost+found"));
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn failed_restore_can_be_repeated() {
        let disk = tempfile::tempdir().unwrap();
        fs::create_dir(disk.path().join("lost+found")).unwrap();
        let write = |dir: &Path| archive::make_dir(&dir.join("a/b"));
        assert!(
            fill_empty(disk.path(), |dir| write(dir)
                .and(Err::<(), _>(anyhow::anyhow!("damaged"))))
            .is_err()
        );
        fill_empty(disk.path(), write).unwrap();
        assert!(
            fill_empty(disk.path(), write)
                .unwrap_err()
                .is::<UsageError>()
        );
        assert!(disk.path().join("a/b").exists() && disk.path().join("lost+found").exists());
    }

    #[test]
    fn refused_restore_leaves_the_target_as_it_was() {
        let disk = tempfile::tempdir().unwrap();
        let refuse = |_: &Path| -> Result<()> { bail!("refused") };
        fill_empty(&disk.path().join("new/node"), refuse).unwrap_err();
        assert!(entries(disk.path()).unwrap().is_empty());

        for name in ["restore.part", "photos"] {
            fs::create_dir(disk.path().join(name)).unwrap();
        }
        fill_empty(disk.path(), refuse).unwrap_err();
        assert_eq!(entries(disk.path()).unwrap().len(), 2);
    }

    #[test]
    fn interrupted_restore_leaves_no_node_and_can_be_repeated() {
        let disk = tempfile::tempdir().unwrap();
        let interrupt = |dir: &Path| -> Result<()> {
            fs::write(dir.join("first"), "")?;
            panic!("interrupted");
        };
        assert!(catch_unwind(AssertUnwindSafe(|| fill_empty(disk.path(), interrupt))).is_err());
        assert!(!disk.path().join("first").exists());
        fill_empty(disk.path(), |dir| Ok(fs::write(dir.join("second"), "")?)).unwrap();
        assert_eq!(entries(disk.path()).unwrap(), [disk.path().join("second")]);
    }
}
