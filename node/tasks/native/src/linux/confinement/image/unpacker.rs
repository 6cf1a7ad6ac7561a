//! The process that unpacks one layer. Init forks it in place of a program, so the sandbox needs no
//! copy of our binary.
//!
//! It has the sandbox's seccomp filter, and a mount namespace that holds only the image. It keeps
//! one capability, which applies only to its own user's files, so that it can write into the
//! read-only directories of earlier layers.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use mesh30k_types::failure::Failure;
use rustix::process::{self, DumpableBehavior};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

use super::layer;
use super::root::SOURCE_DIR;
use crate::linux::sys;
use crate::protocol::{Launch, UnpackError};

/// Runs in the helper. Creates the root directory of an image for the job's user `owner`, unless it
/// exists.
pub(in crate::linux) fn create_root(root: &Path, owner: Option<u32>) -> io::Result<()> {
    // The parent keeps the machine's other users away from the image's files, of which some are
    // writable for all.
    DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    // The unpacker's capability does not cover files that inherit another group. A hardened unit
    // forbids `chown`.
    let group = owner.unwrap_or_else(|| process::getegid().as_raw());
    if owner.is_some() || root.metadata()?.gid() != group {
        lchown(root, owner, Some(group))?;
    }
    std::fs::set_permissions(root, Permissions::from_mode(0o755))
}

/// Runs in init. `files` start with the layer and the pipe for the result. Returns the new process.
#[expect(unsafe_code, reason = "it forks, and closes the descriptors of init")]
pub(in crate::linux) fn start_unpacker(
    launch: &Launch,
    bytes_max: u64,
    files: Vec<OwnedFd>,
) -> io::Result<i32> {
    let mut files = files.into_iter().map(File::from);
    let (layer, mut report) = files
        .next()
        .zip(files.next())
        .ok_or(ErrorKind::InvalidInput)?;
    // SAFETY: Init has only one thread.
    if let Some(child) = unsafe { sys::fork() }? {
        return Ok(child.as_raw_pid());
    }
    // A panic must not return into the code of init.
    let reported = catch_unwind(AssertUnwindSafe(|| {
        // SAFETY: This process uses only these two from now on, and exits without dropping anything.
        let closed = unsafe { sys::close_descriptors(&[layer.as_raw_fd(), report.as_raw_fd()]) };
        let outcome = match closed.and_then(|()| confine()) {
            Ok(()) => layer::apply(launch, layer, bytes_max),
            Err(error) => Err(UnpackError::Other(Failure::failed(format!(
                "cannot confine the unpacker: {error}"
            )))),
        };
        report.write_all(&borsh::to_vec(&outcome)?)
    }));
    sys::exit(i32::from(!matches!(reported, Ok(Ok(())))))
}

fn confine() -> io::Result<()> {
    // At the time limit, the supervisor signals every process group but the helper's.
    process::setpgid(None, None)?;

    // Make the image the root directory, so that no path in the layer can lead out of it.
    set_capabilities(
        None,
        CapabilitySets {
            effective: CapabilitySet::SYS_ADMIN,
            ..capabilities(None)?
        },
    )?;
    sys::unshare(libc::CLONE_NEWNS)?;
    sys::pivot_root(Path::new(SOURCE_DIR))?;

    let kept = CapabilitySet::DAC_OVERRIDE;
    set_capabilities(
        None,
        CapabilitySets {
            effective: kept,
            permitted: kept,
            inheritable: CapabilitySet::empty(),
        },
    )?;

    // Otherwise the supervisor could not measure it.
    Ok(process::set_dumpable_behavior(DumpableBehavior::Dumpable)?)
}
