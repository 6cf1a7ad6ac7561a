//! Confinement of a server that runs without a helper. It needs the host's network, so it always gets Landlock.

use std::path::PathBuf;
use std::process::Command;
use std::{fs, io};

use rustix::io::Errno;

use super::exposure::{Exposure, Secrets};
use super::seccomp::Filter;
use super::{landlock, sys};
use crate::enforcement::Confinement;
use crate::grants::Grants;
use crate::protocol::{Access, HostPath};

/// The starts of the paths of GPU devices: NVIDIA, ROCm, WSL, and the render nodes that Vulkan uses.
const GPU_DEVICES: [&str; 4] = ["/dev/nvidia", "/dev/kfd", "/dev/dxg", "/dev/dri/renderD"];

pub(crate) fn confine(command: &mut Command, grants: &Grants) -> io::Result<()> {
    let access = Access {
        readable: existing(&grants.readable),
        writable: existing(&grants.writable),
        private: existing(&grants.private),
        devices: gpu_devices(),
        ..Access::default()
    };
    let exposure = Exposure::of(&access, Confinement::Landlock, None, &mut Secrets::default())?;
    let mut ruleset = Some(landlock::server_ruleset(&access, &exposure, grants.port)?);
    let filter = Filter::for_server(landlock::can_scope_signals()?)?;
    sys::before_exec(command, move || {
        let mut ruleset = ruleset.take().ok_or(Errno::INVAL)?;
        landlock::allow_thread_names(&mut ruleset)?;
        landlock::enter(ruleset)?;
        // Without a listener, the calls that a broker would decide fail with `ENOSYS`.
        sys::install_filter(&filter.0).map(drop)
    });
    Ok(())
}

fn existing(paths: &[PathBuf]) -> Vec<HostPath> {
    paths.iter().filter_map(|path| path.canonicalize().ok()).map(HostPath).collect()
}

fn gpu_devices() -> Vec<HostPath> {
    let entries = ["/dev", "/dev/dri"].into_iter().flat_map(fs::read_dir).flatten().flatten();
    let is_gpu = |path: &PathBuf| GPU_DEVICES.iter().any(|start| path.to_string_lossy().starts_with(*start));
    entries.map(|entry| entry.path()).filter(is_gpu).map(HostPath).collect()
}
