//! Confinement with Landlock, for machines that block user namespaces.
//!
//! Landlock guards the contents of files, and other processes' memory. The seccomp filter and the
//! broker guard the rest: file attributes, sockets, and signals on older kernels.
//!
//! Landlock also guards data sets, even inside bubblewrap, where a job has its owner's user. Each
//! public file gets a rule of its own, so a file that appears later stays closed.

use std::fs::File;
use std::os::fd::IntoRawFd as _;
use std::path::Path;
use std::{fs, io};

use landlock::{
    ABI, Access as _, AccessFs, AccessNet, BitFlags, PathBeneath, Ruleset, RulesetAttr as _,
    RulesetCreated, RulesetCreatedAttr as _, RulesetError, RulesetStatus, Scope,
};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

use super::exposure::{Exposure, Rule};
use crate::data_set::is_public;
use crate::linux::sys;
use crate::part_dir::{PartDir, STDIN};
use crate::protocol::{Access, DATA_DIR, Launch};

/// We use the features of this version as far as the kernel has them.
const VERSION: ABI = ABI::V6;
/// Older versions let a job truncate any file of the owner.
const VERSION_MIN: ABI = ABI::V3;
/// Landlock cannot hide that these exist, and libraries such as joblib fail if they then cannot
/// read them.
const KERNEL_DIRS: [&str; 3] = [
    "/proc",
    "/sys/fs/cgroup",
    "/sys/kernel/mm/transparent_hugepage",
];
const DEVICES: [&str; 5] = [
    "/dev/null",
    "/dev/zero",
    "/dev/full",
    "/dev/random",
    "/dev/urandom",
];

pub(crate) fn can_scope_signals() -> io::Result<bool> {
    Ok(sys::landlock_version()? >= ABI::V6 as libc::c_long)
}

pub(crate) fn ruleset(
    launch: &Launch,
    dir: &PartDir,
    exposure: &Exposure,
) -> io::Result<RulesetCreated> {
    let write = AccessFs::from_all(VERSION) & !(AccessFs::MakeBlock | AccessFs::MakeChar);
    let mut ruleset = expose(Ruleset::default(), &launch.access, exposure, write)?;
    allow(
        &mut ruleset,
        &dir.0.join(STDIN),
        AccessFs::from_read(VERSION),
    )?;
    for own in [dir.work(), dir.home(), dir.scratch()] {
        allow(&mut ruleset, &own, write)?;
    }
    for link in launch.data_sets() {
        allow(&mut ruleset, &link.target, AccessFs::ReadDir.into())?;
        allow_public_files(&mut ruleset, &link.target)?;
    }
    Ok(ruleset)
}

/// Starts the rules of a job in bubblewrap, if it has data sets. Call it before entering the
/// namespaces, and [`allow_all_but_data_sets`] afterwards.
pub(crate) fn data_set_ruleset(
    launch: &Launch,
    dir: &PartDir,
) -> io::Result<Option<RulesetCreated>> {
    if launch.data_sets().next().is_none() {
        return Ok(None);
    }
    if !is_supported() {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "closing a data set's private files needs Linux 6.2 with Landlock enabled; to expose \
             a directory with all of its files, add it to native.paths",
        ));
    }

    let mut ruleset = Ruleset::default()
        .handle_access(guarded_rights())
        .and_then(Ruleset::create)
        .map_err(io::Error::other)?;
    allow(&mut ruleset, &dir.0.join(STDIN), guarded_rights())?;
    for link in launch.data_sets() {
        allow_public_files(&mut ruleset, &link.target)?;
    }
    Ok(Some(ruleset))
}

/// Runs inside the namespaces. Allows everything outside the data sets, because the mounts already
/// restrict that.
pub(crate) fn allow_all_but_data_sets(ruleset: &mut RulesetCreated) -> io::Result<()> {
    for entry in fs::read_dir("/")? {
        let path = entry?.path();
        if path != Path::new(DATA_DIR) {
            allow(ruleset, &path, guarded_rights())?;
        }
    }
    Ok(())
}

/// The rights that Landlock guards inside bubblewrap. Any ruleset guards `Refer`, which moves a file
/// to another directory.
fn guarded_rights() -> BitFlags<AccessFs> {
    AccessFs::ReadFile | AccessFs::Execute | AccessFs::Refer
}

fn allow_public_files(ruleset: &mut RulesetCreated, data_set: &Path) -> io::Result<()> {
    let mut pending = vec![data_set.to_owned()];
    while let Some(path) = pending.pop() {
        // The check and the rule use one descriptor, so they concern the same file.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = match rustix::fs::open(&path, flags, Mode::empty()) {
            Err(Errno::NOENT) => continue,
            file => File::from(file?),
        };
        let metadata = file.metadata()?;
        if !is_public(&path, &metadata) {
            continue;
        }

        if metadata.is_file() {
            let rule = PathBeneath::new(file, AccessFs::ReadFile | AccessFs::Execute);
            ruleset.add_rule(rule).map_err(io::Error::other)?;
        } else if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}

fn is_supported() -> bool {
    sys::landlock_version().is_ok_and(|version| version >= VERSION_MIN as libc::c_long)
}

pub(crate) fn server_ruleset(access: &Access, exposure: &Exposure) -> io::Result<RulesetCreated> {
    // A server must not create links. If it replaced a granted file with one, it would gain access
    // to the link's target at its next start.
    let write =
        AccessFs::from_read(VERSION) | AccessFs::WriteFile | AccessFs::Truncate | AccessFs::MakeReg;
    let base = Ruleset::default()
        .handle_access(AccessNet::BindTcp)
        .map_err(io::Error::other)?;
    expose(base, access, exposure, write)
}

/// Runs in the child. CUDA does not start unless it can write the names of its threads.
fn allow_thread_names(ruleset: &mut RulesetCreated) -> io::Result<()> {
    let threads = Path::new("/proc/self/task");
    // The rule applies to one inode. Unless the directory stays open, the kernel may evict it and
    // create another.
    let _inherited = rustix::fs::open(threads, OFlags::PATH, Mode::empty())?.into_raw_fd();
    allow(ruleset, threads, AccessFs::WriteFile | AccessFs::Truncate)
}

/// Completes `base` with the rules for the host's paths. `write` applies to the writable ones.
fn expose(
    base: Ruleset,
    access: &Access,
    exposure: &Exposure,
    write: BitFlags<AccessFs>,
) -> io::Result<RulesetCreated> {
    if !is_supported() {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "it needs Linux 6.2 with Landlock enabled",
        ));
    }

    let read = AccessFs::from_read(VERSION);
    let hidden: Vec<_> = exposure.paths(Rule::Hide).collect();
    let mut ruleset = deny_all(base).map_err(io::Error::other)?;

    for path in exposure.paths(Rule::Read).chain(KERNEL_DIRS.map(Path::new)) {
        allow_except(&mut ruleset, path, read, &hidden)?;
    }
    for path in exposure.paths(Rule::Write) {
        allow_except(&mut ruleset, path, write, &hidden)?;
    }
    for device in access
        .devices
        .iter()
        .map(|device| &**device)
        .chain(DEVICES.map(Path::new))
    {
        allow(&mut ruleset, device, AccessFs::from_file(VERSION))?;
    }
    Ok(ruleset)
}

/// Runs in the child. It also sets `no_new_privs`, so root does not get its capabilities back from
/// `exec`.
pub(crate) fn enter(mut ruleset: RulesetCreated, has_gpus: bool) -> io::Result<()> {
    if has_gpus {
        allow_thread_names(&mut ruleset)?;
    }
    if ruleset.restrict_self().map_err(io::Error::other)?.ruleset == RulesetStatus::NotEnforced {
        return Err(Errno::NOSYS.into());
    }
    drop_capabilities()
}

pub(crate) fn drop_capabilities() -> io::Result<()> {
    // A hardened systemd unit may forbid `capset`.
    if capabilities(None)?.permitted.is_empty() {
        return Ok(());
    }
    let none = CapabilitySet::empty();
    Ok(set_capabilities(
        None,
        CapabilitySets {
            effective: none,
            permitted: none,
            inheritable: none,
        },
    )?)
}

fn deny_all(base: Ruleset) -> Result<RulesetCreated, RulesetError> {
    base.handle_access(AccessFs::from_all(VERSION))?
        .scope(Scope::from_all(VERSION))?
        .create()
}

/// Landlock has no rules that deny. So a directory with hidden descendants gets a rule for each of
/// its other entries.
fn allow_except(
    ruleset: &mut RulesetCreated,
    path: &Path,
    access: BitFlags<AccessFs>,
    hidden: &[&Path],
) -> io::Result<()> {
    let below: Vec<_> = hidden
        .iter()
        .copied()
        .filter(|hidden| hidden.starts_with(path))
        .collect();
    if below.is_empty() {
        return allow(ruleset, path, access);
    }
    if below.contains(&path) {
        return Ok(());
    }
    if !below.iter().any(|hidden| hidden.is_dir()) {
        allow(ruleset, path, AccessFs::ReadDir.into())?;
    }
    fs::read_dir(path)?.try_for_each(|entry| allow_except(ruleset, &entry?.path(), access, &below))
}

fn allow(ruleset: &mut RulesetCreated, path: &Path, access: BitFlags<AccessFs>) -> io::Result<()> {
    match rustix::fs::open(
        path,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    ) {
        Err(Errno::NOENT) => Ok(()),
        file => ruleset
            .add_rule(PathBeneath::new(file?, access))
            .map(drop)
            .map_err(io::Error::other),
    }
}
