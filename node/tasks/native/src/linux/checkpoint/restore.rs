//! Applies a checkpoint to a fresh working directory. Its files then count as changes, and are
//! returned at the end.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{OpenOptionsExt as _, lchown, symlink};
use std::path::Path;

use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::{Tree, TreeEntry};
use mesh30k_types::checkpoint::{
    DELETED_PREFIX, FILES_PREFIX, OPEN_PREFIX, STREAMS, WORK_DIR_LINK,
};
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{PathSample, is_outside_work_dir};

use super::copier::Copier;
use crate::linux::channel::Channel;
use crate::linux::files::inputs::Sources;
use crate::linux::files::job_files::sandbox_path;
use crate::linux::files::log::Log;
use crate::linux::files::workspace::{Workspace, timespec};
use crate::linux::limits::disk;
use crate::part_dir::remove_tree;
use crate::protocol::Launch;

/// Restores the checkpoint `tree`. No process of the job may be alive. Returns a warning about what
/// may differ.
pub(super) fn restore(
    launch: &Launch,
    tree: Hash,
    workspace: &Workspace,
    channel: &mut Channel,
    logs: &mut [Log; 2],
    copier: &mut Copier<'_>,
) -> Result<Option<String>, Failure> {
    let mut sources = Sources::new(channel);
    let listing = sources.listing(tree)?;
    let work = workspace.open()?;
    let new_dir = workspace.seen_as.clone();
    let old_dir = match listing.entries().find(|(name, _)| *name == WORK_DIR_LINK) {
        Some((_, TreeEntry::Link(dir))) => dir.into(),
        _ => new_dir.clone(),
    };

    // Another host has chosen the paths, and an input may be a link to anywhere.
    let confined = |path: &str| {
        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        work.directory(parent.as_ref())
            .map(|_| workspace.dir.0.join(sandbox_path(path.as_ref())))
    };
    // Outside the working directory, what exists already is the sandbox's own: a link, or a mount
    // point.
    let is_jobs = |path: &&str| !(is_outside_work_dir(path) && workspace.has_input(path));

    for (name, entry) in listing.entries() {
        disk::check_room(
            launch,
            &workspace.dir.0,
            entry.content().map_or(0, |content| content.size),
        )?;

        if let Some(Ok(target)) = name
            .strip_prefix(DELETED_PREFIX)
            .filter(is_jobs)
            .map(confined)
        {
            remove_tree(&target)?;
        } else if let Some(path) = name.strip_prefix(FILES_PREFIX).filter(is_jobs) {
            let target = confined(path)
                .map_err(|error| Failure::invalid(format!("invalid checkpoint: {error}")))?;
            if entry == TreeEntry::Directory && work.directory(path.as_ref()).is_ok() {
                continue;
            }
            remove_tree(&target)?;

            match entry {
                TreeEntry::Directory => fs::create_dir(&target)?,
                TreeEntry::Link(text) => match Path::new(&text).strip_prefix(&old_dir) {
                    Ok(inner) => symlink(new_dir.join(inner), &target)?,
                    Err(_) => symlink(&text, &target)?,
                },
                TreeEntry::Placeholder { .. } | TreeEntry::Unlisted => {
                    return Err(Failure::invalid("invalid checkpoint: it has a placeholder"));
                }
                TreeEntry::File(content) | TreeEntry::Executable(content) => {
                    let mode = if matches!(entry, TreeEntry::Executable(_)) {
                        0o755
                    } else {
                        0o644
                    };
                    let mut file = File::options()
                        .write(true)
                        .create_new(true)
                        .mode(mode)
                        .open(&target)?;
                    let mut left_bytes = content.size;
                    sources.copy(launch, tree, content, &mut file, &mut left_bytes)?;
                }
            }
            lchown(&target, workspace.owner, workspace.owner)?;
        } else if let Some((_, log)) = STREAMS
            .into_iter()
            .zip(logs.iter_mut())
            .find(|(stream, _)| *stream == name)
            && let Some(content) = entry.content()
        {
            append(log, sources.file(tree, content)?)?;
        }
    }

    // Many programs continue from their newest file or directory.
    for (name, (_, modified_ns)) in listing.timed_entries() {
        if let Some((path, modified_ns)) = name.strip_prefix(FILES_PREFIX).zip(modified_ns) {
            workspace.set_modified(
                sandbox_path(path.as_ref()).as_os_str(),
                timespec(modified_ns),
            )?;
        }
    }

    if launch.connectivity.is_interactive() {
        let entries = listing.timed_entries();
        for (name, entry) in entries.filter(|(name, _)| name.starts_with(FILES_PREFIX)) {
            let blob: Option<&Path> = match entry.0.content() {
                Some(content) => Some(sources.file(tree, content)?),
                None => None,
            };
            copier.adopt(name, entry, blob);
        }
    }

    Ok(warning(&listing, old_dir != new_dir))
}

fn warning(listing: &Tree, has_moved: bool) -> Option<String> {
    let mut open = PathSample::default();
    for path in listing
        .entries()
        .filter_map(|(name, _)| name.strip_prefix(OPEN_PREFIX))
    {
        open.add(path);
    }

    let mut differences = Vec::new();
    if has_moved {
        differences
            .push("in another directory, so absolute paths in its files are wrong".to_owned());
    }
    if open.count() > 0 {
        differences.push(format!(
            "with files that were open at its checkpoint, and lack what it had not flushed: {open}"
        ));
    }
    (!differences.is_empty()).then(|| format!("the job continued {}", differences.join(", and ")))
}

fn append(log: &mut Log, source: &Path) -> io::Result<()> {
    let mut source = BufReader::new(File::open(source)?);
    while !source.fill_buf()?.is_empty() {
        log.append(source.buffer())?;
        source.consume(source.buffer().len());
    }
    Ok(())
}
