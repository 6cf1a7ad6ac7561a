//! Writes the output archive of a part. All its processes have died, so its files no longer change.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use mesh30k_types::blob::{PATH_BYTES_MAX, new_parents};
use mesh30k_types::failure::Failure;
use mesh30k_types::native::{OUT_DIR, Outputs};
use mesh30k_types::output::{Exit, INDEX_BYTES_MAX, Omission, OutputIndex, is_outside_work_dir};
use rustix::fs::SeekFrom;

use super::changes::{Change, Search};
use super::job_files::JobFiles;
use super::log::Log;
use super::workspace::Workspace;
use crate::linux::channel::Channel;
use crate::linux::limits::disk;
use crate::protocol::{ARCHIVE_IN_MEMORY_BYTES_MAX, Archive, Launch};

/// The part of the index that is reserved for the exit and the names of omitted files.
const RESERVED_INDEX_BYTES: usize = 128 << 10;
/// The holes of sparse files become zeros in the archive, up to this many.
pub(crate) const HOLE_BYTES_MAX: u64 = 1 << 30;
/// What the index stores for a file besides its name, at most.
const ENTRY_BYTES: usize = 16;
const SHOWN_NAME_CHARS_MAX: usize = 150;

/// Writes the archive, and returns it with the exit that it records. If a successful program's
/// file is left out, the exit says why.
pub(crate) fn write(
    launch: &Launch,
    workspace: &Workspace,
    channel: &mut Channel,
    logs: &[Log; 2],
    exit: Exit,
) -> Result<(Exit, Archive), Failure> {
    let [stdout_bytes, stderr_bytes] = logs.each_ref().map(|log| log.bytes);
    let mut selection = Selection {
        outputs: launch.outputs,
        index: OutputIndex::new(exit, stdout_bytes, stderr_bytes),
        parents: BTreeSet::new(),
        bytes_left: launch
            .limits
            .written_bytes
            .unwrap_or(u64::MAX)
            .saturating_sub(stdout_bytes + stderr_bytes),
        hole_bytes_left: HOLE_BYTES_MAX,
        index_bytes_left: INDEX_BYTES_MAX - RESERVED_INDEX_BYTES,
    };

    let work = workspace.open()?;
    let search = Search {
        workspace,
        outputs: launch.outputs,
        touched: workspace.touched_inputs(),
        is_running: false,
        below: "".as_ref(),
    };
    search.run(&work, &mut |path, change| selection.add(path, change))?;
    let top = Path::new(match launch.outputs {
        Outputs::OutDir => OUT_DIR,
        Outputs::Changes | Outputs::Project => "",
    });

    let index = selection.index;
    let head = index.to_bytes();
    let total_bytes =
        head.len() as u64 + stdout_bytes + stderr_bytes + index.files.values().sum::<u64>();
    let archive = if total_bytes <= ARCHIVE_IN_MEMORY_BYTES_MAX {
        let mut bytes = head;
        write_contents(&index, logs, &work, top, &mut bytes)?;
        Archive::InMemory(bytes)
    } else {
        channel.create_output()?;
        disk::check_last_room(launch, &launch.output, total_bytes)?;
        let mut file = File::options().write(true).open(&*launch.output)?;
        file.write_all(&head)?;
        write_contents(&index, logs, &work, top, &mut file)?;
        Archive::InFile
    };
    Ok((index.exit, archive))
}

fn write_contents(
    index: &OutputIndex,
    logs: &[Log; 2],
    work: &JobFiles,
    top: &Path,
    archive: &mut impl Write,
) -> io::Result<()> {
    for log in logs {
        log.copy_to(archive)?;
    }
    for (name, bytes) in index.files.iter().filter(|(_, bytes)| **bytes > 0) {
        if io::copy(&mut work.file(&top.join(name))?.take(*bytes), archive)? < *bytes {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

pub(crate) fn hole_bytes(file: &File, metadata: &Metadata) -> io::Result<u64> {
    let missing_bytes = metadata.len() - disk::stored_bytes(metadata);
    // A file also has fewer blocks if the file system compresses it.
    let is_sparse =
        missing_bytes > 0 && rustix::fs::seek(file, SeekFrom::Hole(0))? < metadata.len();
    Ok(if is_sparse { missing_bytes } else { 0 })
}

/// The files that go into the archive, and the remaining budgets.
struct Selection {
    outputs: Outputs,
    index: OutputIndex,
    /// The directories that the paths in `index` imply.
    parents: BTreeSet<String>,
    bytes_left: u64,
    hole_bytes_left: u64,
    index_bytes_left: usize,
}

impl Selection {
    /// Adds the change at this path to the archive, or lists the path as omitted.
    fn add(&mut self, path: &str, change: Change) -> io::Result<()> {
        let below_out = path
            .strip_prefix(OUT_DIR)
            .and_then(|rest| rest.strip_prefix('/'));
        let is_readable = !matches!(change, Change::Unreadable(_));
        if path == OUT_DIR && self.outputs != Outputs::Project && is_readable {
            self.fail(Exit::InvalidOutput(
                "out/ is no longer a directory".to_owned(),
            ));
            return Ok(());
        }

        let returns_all = self.outputs != Outputs::OutDir;
        let added = match (change, if returns_all { Some(path) } else { below_out }) {
            (Change::Unreadable(error), _) => return Err(error),
            (Change::Omitted(Omission::Deleted), _) => Err(Omission::Deleted),
            (Change::EmptyDirectory, _) if !returns_all => Ok(()),
            // A FIFO or a socket has no content.
            (Change::Omitted(Omission::Special), _) if returns_all || below_out.is_none() => Ok(()),
            (_, None) if is_outside_work_dir(path) => Err(Omission::Temporary),
            (_, None) => Err(Omission::OutsideOutDir),
            (Change::Omitted(omission), _) => Err(omission),
            (Change::Link(_), _) if !returns_all => Err(Omission::Link),
            (Change::Link(target), Some(name)) => self.add_link(name, &target),
            (Change::EmptyDirectory, Some(name)) => self.add_directory(name),
            (Change::File(file), Some(name)) => {
                let metadata = file.metadata()?;
                self.add_file(name, &metadata, hole_bytes(&file, &metadata)?)
            }
        };

        let Err(omission) = added else { return Ok(()) };
        self.omit(path, omission);

        // A part fails if it loses a file that its caller has asked for.
        match omission {
            Omission::Deleted | Omission::OutsideOutDir | Omission::Temporary => {}
            Omission::TooLarge => self.fail(Exit::OutputLimit),
            Omission::InvalidName
            | Omission::Link
            | Omission::Sparse
            | Omission::Special
            | Omission::TooMany => {
                let name: String = path.chars().take(SHOWN_NAME_CHARS_MAX).collect();
                self.fail(Exit::InvalidOutput(format!(
                    "{} was {omission}",
                    name.escape_debug()
                )));
            }
        }
        Ok(())
    }

    fn add_file(
        &mut self,
        name: &str,
        metadata: &Metadata,
        hole_bytes: u64,
    ) -> Result<(), Omission> {
        let is_executable = metadata.mode() & libc::S_IXUSR != 0;

        // Take from the budgets only when the file fits all of them.
        let hole_bytes_left = self
            .hole_bytes_left
            .checked_sub(hole_bytes)
            .ok_or(Omission::Sparse)?;
        let bytes_left = self
            .bytes_left
            .checked_sub(metadata.len())
            .ok_or(Omission::TooLarge)?;
        self.reserve_entry(name, if is_executable { name.len() } else { 0 })?;

        self.hole_bytes_left = hole_bytes_left;
        self.bytes_left = bytes_left;
        self.index.files.insert(name.to_owned(), metadata.len());
        if is_executable {
            self.index.executables.insert(name.to_owned());
        }
        Ok(())
    }

    fn add_link(&mut self, name: &str, target: &Path) -> Result<(), Omission> {
        let target = target
            .to_str()
            .filter(|target| target.len() <= PATH_BYTES_MAX)
            .ok_or(Omission::Link)?;
        self.reserve_entry(name, target.len())?;
        self.index.links.insert(name.to_owned(), target.to_owned());
        Ok(())
    }

    fn add_directory(&mut self, name: &str) -> Result<(), Omission> {
        self.reserve_entry(name, 0)?;
        self.index.directories.insert(name.to_owned());
        Ok(())
    }

    /// Counts an entry and its directories against the index, as its reader does.
    fn reserve_entry(&mut self, name: &str, extra_bytes: usize) -> Result<(), Omission> {
        let parents: Vec<_> = new_parents("", name)
            .filter(|parent| !self.parents.contains(*parent))
            .collect();
        let bytes: usize = parents
            .iter()
            .chain([&name])
            .map(|path| ENTRY_BYTES + path.len())
            .sum();
        self.index_bytes_left = self
            .index_bytes_left
            .checked_sub(bytes + extra_bytes)
            .ok_or(Omission::TooMany)?;
        self.parents.extend(parents.into_iter().map(str::to_owned));
        Ok(())
    }

    fn omit(&mut self, path: &str, omission: Omission) {
        self.index.omitted.entry(omission).or_default().add(path);
    }

    /// Records the first thing that went wrong.
    fn fail(&mut self, exit: Exit) {
        if self.index.exit == Exit::Code(0) {
            self.index.exit = exit;
        }
    }
}
