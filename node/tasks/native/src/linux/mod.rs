//! The helper process. It has at most one [`sandbox`], and every one of its descendants belongs to
//! that.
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

use std::fmt;
use std::io::{self, Write as _};
use std::time::Duration;

use mesh30k_ledger::types::visible;
use rustix::fs::Mode;
use rustix::process::{self, Resource, Rlimit};

use self::channel::Channel;
use self::confinement::broker;
use self::limits::cgroup;
pub(crate) use self::processes::suspend;
use self::sandbox::{Host, Sandbox};
use crate::protocol::{Features, Reply, Request};

/// A sandbox ends if no part follows within this time.
const SANDBOX_IDLE_TIMEOUT: Duration = Duration::from_secs(3);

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

    let mut idle: Option<Sandbox> = None;
    loop {
        if idle.is_some() && !sys::is_readable(&channel.requests, SANDBOX_IDLE_TIMEOUT)? {
            remove(idle.take());
        }
        let Some(request) = channel.receive()? else {
            remove(idle);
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
                if !idle
                    .as_ref()
                    .is_some_and(|sandbox| sandbox.can_run(&launch))
                {
                    remove(idle.take());
                }
                let sandbox = match idle.take() {
                    Some(sandbox) => Ok(sandbox),
                    None => Sandbox::create(&launch),
                };

                let outcome = match sandbox {
                    Ok(mut sandbox) => {
                        let outcome = sandbox.run(&launch, &mut channel, &mut host);
                        if sandbox.reset() {
                            idle = Some(sandbox);
                        } else {
                            remove(Some(sandbox));
                        }
                        outcome
                    }
                    Err(error) => Err(error.into()),
                };
                channel.send(&Reply::Ended(outcome))?;
            }
            // The other requests were meant for a part that has ended.
            _ => {}
        }
    }
}

fn remove(sandbox: Option<Sandbox>) {
    if let Some(Err(error)) = sandbox.map(Sandbox::remove) {
        warn(format_args!(
            "cannot remove the directory of a sandbox: {error}"
        ));
    }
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
