//! Creates a part's directory and fills it with the inputs.
//!
//! Inputs are copies, which a job may change, and which cost nothing on a file system with reflinks. Hard links would
//! let it change the blob store. With bubblewrap, large files are mounted read-only instead.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use mesh30k_files::confined::{ConfinedDir, ConfinedError, Rules};
use mesh30k_types::failure::Failure;

use super::{disk, user};
use crate::enforcement::Confinement;
use crate::part_dir::PartDir;
use crate::protocol::{Input, Launch};

const SHARED_BYTES_MIN: u64 = 16 << 20;
/// The time that bubblewrap needs is quadratic in the number of mounts.
const SHARED_FILES_MAX: usize = 256;

/// A blob to mount over an empty file in the working directory.
pub(super) struct SharedFile<'a> {
    pub(super) source: &'a Path,
    pub(super) name: &'a str,
}

pub(super) fn prepare<'a>(launch: &'a Launch, dir: &PartDir) -> Result<Vec<SharedFile<'a>>, Failure> {
    [dir.0.clone(), dir.work(), dir.out(), dir.temp(), dir.shared_memory()].iter().try_for_each(fs::create_dir)?;
    // The part has written nothing yet, so it may wait for space.
    disk::check_room(launch, &dir.0, 0).map_err(|full| Failure::unavailable(full.detail))?;
    if let Some(stdin) = &launch.stdin {
        copy(launch, stdin, File::create_new(dir.stdin())?, dir)?;
    }
    let work = open_work_dir(dir)?;
    let mut shared = Vec::new();
    for (name, input) in &launch.inputs {
        let path = Path::new(name);
        let explain = |error: ConfinedError| match io::Error::from(error) {
            error if error.kind() == ErrorKind::InvalidFilename => {
                Failure::invalid(format!("cannot create the input {name:?}: {error}"))
            }
            error => error.into(),
        };
        let Input::File { source, is_executable } = input else {
            work.create_directory(path).map_err(explain)?;
            continue;
        };
        let mode = if *is_executable { 0o755 } else { 0o644 };
        let file = work.create_file(path, mode).map_err(explain)?;
        if !is_executable && shared.len() < SHARED_FILES_MAX && can_share(launch, source)? {
            shared.push(SharedFile { source, name });
        } else {
            copy(launch, source, file, dir)?;
        }
    }
    Ok(shared)
}

/// Opens the working directory, in which the requester and its program choose all names.
pub(super) fn open_work_dir(dir: &PartDir) -> io::Result<ConfinedDir> {
    Ok(ConfinedDir::open(&dir.work(), Rules { allows_hidden: true, is_durable: false })?)
}

fn can_share(launch: &Launch, source: &Path) -> io::Result<bool> {
    let metadata = source.metadata()?;
    Ok(launch.confinement == Confinement::Bubblewrap
        && metadata.len() >= SHARED_BYTES_MIN
        && (metadata.mode() & libc::S_IROTH != 0 || user::separate_id(launch).is_none()))
}

fn copy(launch: &Launch, source: &Path, mut target: File, dir: &PartDir) -> Result<(), Failure> {
    let mut source = File::open(source)?;
    disk::check_room(launch, &dir.0, source.metadata()?.len())?;
    io::copy(&mut source, &mut target)?;
    Ok(())
}
