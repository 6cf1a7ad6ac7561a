//! Platform layer: safe access to files, and the code that differs between Unix systems.
//!
//! Every function exists on every system, so callers need no `cfg`. Where a system lacks a feature,
//! the function fails with [`io::ErrorKind::Unsupported`] and names the feature. It never pretends
//! to have succeeded or to have found nothing. The caller decides whether to stop, to warn or to
//! use a safe value.
//!
//! | module | provides |
//! |---|---|
//! | [`files`] | atomic writes, spare copies, and confinement of untrusted paths |
//! | [`control`] | settings of processes and threads, such as those of `prctl` |
//! | [`descriptors`] | passing open files to another process |
//! | [`launch`] | starting a prepared program at an instant |
//! | [`process`] | a process's CPU time, memory, open files and descendants |
//! | [`machine`] | the machine's CPU time, memory and default gateway |
//! | [`hardware`] | batteries, accelerators and cgroup limits |
//! | [`identity`] | the identifiers that tell machines and containers apart |
//! | [`mounts`] | whether a path is on a network file system |
//! | [`disk`] | syncing many files at once |
//! | [`sockets`] | the TCP sockets, with their users |
//! | [`throttle`] | when a background job must pause for the owner's programs |
//!
//! Only Linux is implemented. The sandbox confines its workers with code of its own.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

pub mod control;
pub mod descriptors;
pub mod disk;
pub mod files;
pub mod hardware;
pub mod identity;
pub mod launch;
pub mod machine;
pub mod mounts;
pub mod process;
mod procfs;
pub mod sockets;
pub mod throttle;

use std::io;

/// Whether this program was built for macOS, which has its own service manager and desktop.
pub const IS_MACOS: bool = cfg!(target_os = "macos");

const IS_LINUX: bool = cfg!(target_os = "linux");

fn unsupported(feature: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        format!(
            "{feature} needs Linux, but this is {}",
            std::env::consts::OS
        ),
    )
}
