//! The helper process. It has at most one [`sandbox`], and every one of its descendants belongs to
//! that. After a task of a project, it keeps the sandbox's files until it exits.
//!
//! A sandbox consists of a workspace and an [`init`] process, which the helper controls through
//! [`spawn`]. The [`supervisor`] watches a running part, and init starts a [`shell`] in it on
//! request.
//!
//! - [`confinement`] decides which paths, system calls and addresses the part can reach.
//! - [`limits`] measures and limits what it uses.
//! - [`files`] fills the workspace, and collects the output.
//! - [`checkpoint`] takes snapshots of its files.
//! - [`packages`] keeps it from using other packages than its submitter has.

mod channel;
mod checkpoint;
pub(crate) mod command_line;
mod confinement;
mod files;
mod hold;
mod init;
mod limits;
mod packages;
mod processes;
mod sandbox;
pub(crate) mod server;
mod shell;
mod spawn;
mod supervisor;
mod sys;
mod user;

use std::io::{self, Write as _};
use std::{fmt, mem};

use mesh30k_ledger::types::{Hash, visible};
use rustix::fs::Mode;
use rustix::process::{self, Resource, Rlimit};

use self::channel::Channel;
use self::confinement::broker;
use self::files::workspace::Workspace;
use self::limits::cgroup;
pub(crate) use self::processes::suspend;
use self::sandbox::{Host, Sandbox};
use crate::protocol::{Features, Reply, Request, SANDBOX_IDLE_TIMEOUT};

/// Answers requests until the node closes the pipe or dies.
///
/// # Safety
/// As for [`helper_main`](crate::helper_main).
#[expect(unsafe_code, reason = "it closes inherited descriptors, and forks")]
pub(crate) unsafe fn serve() -> io::Result<()> {
    // SAFETY: No descriptor has an owner yet.
    unsafe { sys::close_descriptors(&[]) }?;
    let node = process::getppid();
    become_reaper()?;
    // SAFETY: The process has only one thread.
    if unsafe { sys::fork() }?.is_some() {
        return guard();
    }

    become_reaper()?;
    process::umask(Mode::WGRP | Mode::WOTH);
    rustix::thread::set_name(c"native-helper")?;
    let mut channel = Channel::open()?;
    let mut host = Host::new(process::getrlimit(Resource::Nofile));

    // The broker holds a descriptor for each of the job's memfds. If this fails, the job gets fewer
    // of them.
    _ = process::setrlimit(
        Resource::Nofile,
        Rlimit {
            current: host.descriptors.maximum,
            ..host.descriptors
        },
    );

    // At most one of these is set.
    let mut idle: Option<Sandbox> = None;
    let mut kept: Option<Workspace> = None;
    // The task of the last part, if that was its first one.
    let mut begun: Option<Hash> = None;
    loop {
        if idle.is_some() && !sys::is_readable(&channel.requests, SANDBOX_IDLE_TIMEOUT)? {
            kept = idle.take().and_then(end);
        }
        let Some(request) = channel.receive()? else {
            or_warn(idle.map_or(Ok(()), Sandbox::remove));
            or_warn(kept.map_or(Ok(()), Workspace::remove));
            return Ok(());
        };

        match request {
            Request::Inspect => {
                let cgroup = node.and_then(cgroup::delegated);
                let features = Features {
                    cgroup,
                    can_broker_connections: broker::can_connect(),
                };
                channel.send(&Reply::Features(features))?;
            }
            Request::Run(launch) => {
                channel.start_part();
                if let Some(sandbox) = idle.take_if(|sandbox| !sandbox.admit(&launch)) {
                    kept = end(sandbox);
                }
                let sandbox = match idle.take() {
                    Some(sandbox) => Ok(sandbox),
                    None => Sandbox::create(&launch, &mut kept),
                };

                let outcome = match sandbox {
                    Ok(mut sandbox) => {
                        let outcome = sandbox.run(&launch, &mut channel, &mut host);
                        if sandbox.reset() {
                            idle = Some(sandbox);
                        } else if outcome.is_ok() {
                            kept = end(sandbox);
                        } else {
                            or_warn(sandbox.remove());
                        }
                        outcome
                    }
                    Err(error) => Err(error.into()),
                };

                let footprint = idle.as_ref().and_then(Sandbox::footprint);
                if let Some(footprint) = footprint.or_else(|| kept.as_ref()?.footprint()) {
                    channel.send(&Reply::Keeps(footprint))?;
                }
                channel.send(&Reply::Ended(outcome))?;

                // The helper does not know whether this task has more parts. If the previous one had
                // none, it expects another task. A wrong guess delays one part by one sandbox.
                let previous = mem::replace(&mut begun, launch.task.filter(|_| launch.part == 0));
                if previous.zip(begun).is_some_and(|(old, new)| old != new)
                    && let Some(used) = idle.take_if(|sandbox| sandbox.is_replaceable())
                {
                    kept = end(used);
                    idle = or_warn(Sandbox::spare(&launch, &mut kept, &mut host));
                }
            }
            // The other requests were meant for a part that has ended.
            _ => {}
        }
    }
}

fn end(sandbox: Sandbox) -> Option<Workspace> {
    or_warn(sandbox.end())
}

/// Reports a failure that no part waits for.
fn or_warn<T: Default>(result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| {
        warn(format_args!(
            "cannot remove or create the directory of a sandbox: {error}"
        ));
        T::default()
    })
}

fn become_reaper() -> io::Result<()> {
    // A new session has no terminal, and a signal to the node's process group does not stop the
    // cleanup.
    process::setsid()?;
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Runs in the helper's parent, and kills the processes that a killed helper leaves behind.
///
/// It keeps the pipes open until then, so the node does not remove a directory that a job can still
/// change.
fn guard() -> io::Result<()> {
    sys::ignore_termination();
    rustix::thread::set_name(c"native-guard")?;
    sys::reap(true)?;
    processes::kill_all()
}

/// Writes to the node's stderr, if that is still open.
pub(crate) fn warn(text: fmt::Arguments<'_>) {
    // This is the node's log, and the text may contain a name that a job has chosen.
    drop(writeln!(
        io::stderr(),
        "{}",
        visible(&format!("mesh30k: {text}"))
    ));
}
