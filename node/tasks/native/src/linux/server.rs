//! Confinement of a server that runs without a helper. It always gets Landlock.
//!
//! The kernel never executes the server's `listen` or `connect`. Instead, a thread of the
//! supervising process replaces the server's socket with one that the supervisor has opened, as in
//! socket activation.

use std::io::PipeReader;
use std::os::fd::{AsFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::{fs, io, thread};

use mesh30k_platform::descriptors;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Resource, Rlimit, setrlimit};

use super::confinement::caller::Caller;
use super::confinement::exposure::{Exposure, Secrets};
use super::confinement::landlock;
use super::confinement::seccomp::Filter;
use super::sys;
use crate::enforcement::Confinement;
use crate::grants::{Grants, SocketCall, SocketSource};
use crate::protocol::{Access, HostPath};

/// The path prefixes of GPU devices: NVIDIA, ROCm, WSL, and the render nodes that Vulkan uses.
const GPU_DEVICES: [&str; 4] = ["/dev/nvidia", "/dev/kfd", "/dev/dxg", "/dev/dri/renderD"];
/// The descriptor limit of a server that has a memory limit. The kernel's buffers do not count as
/// the server's memory, so this bounds them.
const DESCRIPTORS_MAX: u64 = 256;

#[expect(unsafe_code, reason = "it runs code between `fork` and `exec`")]
pub(crate) fn confine(command: &mut Command, grants: Grants) -> io::Result<()> {
    let access = Access {
        readable: existing(&grants.readable),
        writable: existing(&grants.writable),
        private: existing(&grants.private),
        devices: if grants.may_use_gpus {
            gpu_devices()
        } else {
            Vec::new()
        },
        ..Access::default()
    };

    let exposure = Exposure::of(
        &access,
        Confinement::Landlock,
        None,
        &mut Secrets::default(),
    )?;
    let mut ruleset = Some(landlock::server_ruleset(&access, &exposure)?);
    let filter = Filter::for_server(
        landlock::can_scope_signals()?,
        grants.memory_bytes_max.is_some(),
    )?;

    let has_gpus = !access.devices.is_empty();
    let memory_bytes_max = grants.memory_bytes_max;
    let broker = grants.sockets.map(start_broker).transpose()?;
    let (reader, writer) = io::pipe()?;
    let lifeline = [OwnedFd::from(reader), OwnedFd::from(writer)];

    let enter = move || -> io::Result<()> {
        let ruleset = ruleset.take().ok_or(Errno::INVAL)?;

        // A dying process closes the two ends in either order.
        for end in &lifeline {
            sys::kill_group_on_hangup(end)?;
        }

        landlock::enter(ruleset, has_gpus)?;
        let listener = sys::install_filter(&filter.0)?;
        // Without a broker, the calls that it would decide fail with `ENOSYS`.
        if let Some(broker) = &broker {
            descriptors::send(&broker.sender, &[listener.as_fd()])?;
        }

        // This comes last, because the child has all of the supervisor's memory and descriptors
        // until `exec`.
        if memory_bytes_max.is_some() {
            setrlimit(
                Resource::Data,
                Rlimit {
                    current: memory_bytes_max,
                    maximum: memory_bytes_max,
                },
            )?;
            setrlimit(
                Resource::Nofile,
                Rlimit {
                    current: Some(DESCRIPTORS_MAX),
                    maximum: Some(DESCRIPTORS_MAX),
                },
            )?;
        }
        Ok(())
    };
    // SAFETY: `enter` makes system calls and allocates. The C library resets the lock of `malloc`
    // in the child.
    unsafe { command.process_group(0).pre_exec(enter) };
    Ok(())
}

/// A broker's thread, which waits for the filter's listener.
struct PendingBroker {
    sender: UnixDatagram,
    /// Closing it ends the wait, in case the server never starts.
    _is_wanted: io::PipeWriter,
}

#[expect(
    clippy::disallowed_methods,
    reason = "this crate is below the node's runtime, and a panic affects only the server"
)]
fn start_broker(sockets: SocketSource) -> io::Result<PendingBroker> {
    let (sender, receiver) = UnixDatagram::pair()?;
    let (cancelled, is_wanted) = io::pipe()?;
    thread::Builder::new().spawn(move || run_broker(&receiver, &cancelled, sockets))?;
    Ok(PendingBroker {
        sender,
        _is_wanted: is_wanted,
    })
}

/// Answers calls until the server's last process is gone.
fn run_broker(
    receiver: &UnixDatagram,
    cancelled: &PipeReader,
    mut sockets: SocketSource,
) -> io::Result<()> {
    let mut events = [
        PollFd::new(receiver, PollFlags::IN),
        PollFd::new(cancelled, PollFlags::IN),
    ];
    retry_on_intr(|| poll(&mut events, None))?;
    let listener = sys::receive_listener(receiver)?;

    while let Some(call) = listener.next_call()? {
        let replaced = socket_call(&call)
            .and_then(&mut sockets)
            .and_then(|socket| {
                listener.replace(
                    call.id,
                    call.data.args[0] as RawFd,
                    &socket,
                    libc::O_CLOEXEC,
                )
            });
        let errno = match replaced {
            Ok(()) => 0,
            Err(error) => error.raw_os_error().unwrap_or(libc::EACCES),
        };
        // This fails only if the caller has died.
        drop(listener.respond(call.id, errno, 0));
    }
    Ok(())
}

fn socket_call(call: &libc::seccomp_notif) -> io::Result<SocketCall> {
    match libc::c_long::from(call.data.nr) {
        libc::SYS_bind => Ok(SocketCall::Bind),
        libc::SYS_connect => {
            // The first two fields of `sockaddr_in`.
            let mut fields = [[0; 2]; 2];
            Caller { thread: call.pid }.read(call.data.args[1], fields.as_flattened_mut())?;
            let [family, port] = fields;
            if i32::from(u16::from_ne_bytes(family)) != libc::AF_INET {
                return Err(Errno::ACCESS.into());
            }
            Ok(SocketCall::Connect {
                port: u16::from_be_bytes(port),
            })
        }
        _ => Err(Errno::NOSYS.into()),
    }
}

fn existing(paths: &[PathBuf]) -> Vec<HostPath> {
    paths
        .iter()
        .filter_map(|path| path.canonicalize().ok())
        .map(HostPath)
        .collect()
}

fn gpu_devices() -> Vec<HostPath> {
    let entries = ["/dev", "/dev/dri"]
        .into_iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let is_gpu = |path: &PathBuf| {
        GPU_DEVICES
            .iter()
            .any(|start| path.to_string_lossy().starts_with(*start))
    };
    entries
        .map(|entry| entry.path())
        .filter(is_gpu)
        .map(HostPath)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    mod extended {
        use super::*;

        #[test]
        #[ignore = "needs Linux 6.2 with Landlock: make test-all"]
        fn server_with_a_memory_limit_cannot_start_a_process() {
            let can_fork = |memory_bytes_max: Option<u64>| {
                let mut command = Command::new("/bin/sh");
                command.args(["-c", "echo started; /bin/sh -c : && exit"]);
                confine(
                    &mut command,
                    Grants {
                        memory_bytes_max,
                        ..Grants::default()
                    },
                )
                .unwrap();
                let output = command.output().unwrap();
                assert_eq!(output.stdout, b"started\n");
                output.status.success()
            };
            assert!(can_fork(None));
            assert!(!can_fork(Some(1 << 30)));
        }
    }
}
