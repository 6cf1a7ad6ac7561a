//! Access to the memory, descriptors and paths of a thread that waits for the broker.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use crate::linux::processes;

const HANDLE: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);

pub(crate) struct Caller {
    pub(crate) thread: u32,
}

impl Caller {
    fn entry(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.thread)
    }

    fn descriptor_entry(&self, number: RawFd) -> String {
        if number == libc::AT_FDCWD {
            self.entry("cwd")
        } else {
            self.entry(&format!("fd/{number}"))
        }
    }

    pub(crate) fn read(&self, pointer: u64, bytes: &mut [u8]) -> io::Result<()> {
        File::open(self.entry("mem"))?.read_exact_at(bytes, pointer)
    }

    pub(super) fn read_path(&self, pointer: u64) -> io::Result<PathBuf> {
        let mut bytes = vec![0; libc::PATH_MAX as usize];
        let count = File::open(self.entry("mem"))?.read_at(&mut bytes, pointer)?;
        let length = bytes
            .iter()
            .take(count)
            .position(|byte| *byte == 0)
            .ok_or(Errno::NAMETOOLONG)?;
        bytes.truncate(length);
        Ok(OsString::from_vec(bytes).into())
    }

    pub(super) fn duplicate(&self, number: RawFd) -> io::Result<OwnedFd> {
        let status = fs::read(self.entry("status"))?;
        let leader = processes::field(&String::from_utf8_lossy(&status), "Tgid:");
        let process = leader
            .and_then(|id| Pid::from_raw(id.try_into().ok()?))
            .ok_or(Errno::SRCH)?;
        Ok(pidfd_getfd(
            pidfd_open(process, PidfdFlags::empty())?,
            number,
            PidfdGetfdFlags::empty(),
        )?)
    }

    /// Returns `O_CLOEXEC` if the caller's descriptor has that flag, and otherwise 0.
    pub(super) fn close_on_exec_flag(&self, number: RawFd) -> io::Result<libc::c_int> {
        let info = fs::read_to_string(self.entry(&format!("fdinfo/{number}")))?;
        let octal = info
            .lines()
            .find_map(|line| line.strip_prefix("flags:"))
            .ok_or(Errno::BADF)?;
        Ok(
            libc::c_int::from_str_radix(octal.trim(), 8).map_err(io::Error::other)?
                & libc::O_CLOEXEC,
        )
    }

    /// Opens what the caller means by `path` below its descriptor `base`. An empty path means
    /// `base` itself.
    pub(crate) fn resolve(&self, base: RawFd, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        // glibc implements `lchmod` with such a path.
        let named = path
            .to_str()
            .and_then(|path| path.strip_prefix("/proc/self/fd/")?.parse().ok());
        if let Some(number) = named.or(path.as_os_str().is_empty().then_some(base)) {
            return Ok(rustix::fs::open(
                self.descriptor_entry(number),
                HANDLE,
                Mode::empty(),
            )?);
        }

        let start = if path.is_absolute() {
            PathBuf::new()
        } else {
            fs::read_link(self.descriptor_entry(base))?
        };
        let root = rustix::fs::open(self.entry("root"), HANDLE, Mode::empty())?;

        loop {
            match rustix::fs::openat2(
                &root,
                start.join(path),
                HANDLE | flags,
                Mode::empty(),
                ResolveFlags::IN_ROOT,
            ) {
                // Any rename on the machine interrupts the lookup of `..`.
                Err(Errno::AGAIN) => {}
                // systemd's `RestrictSUIDSGID=` blocks `openat2`. A caller in our mount namespace
                // does not need it.
                Err(Errno::NOSYS)
                    if fs::read_link(self.entry("ns/mnt"))?
                        == fs::read_link("/proc/self/ns/mnt")? =>
                {
                    return Ok(rustix::fs::open(
                        start.join(path),
                        HANDLE | flags,
                        Mode::empty(),
                    )?);
                }
                file => return Ok(file?),
            }
        }
    }
}
