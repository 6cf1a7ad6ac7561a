//! The command and the streams of a shell that init starts in a running job for its submitter.

use std::io;
use std::os::fd::OwnedFd;

use mesh30k_types::connectivity::Shell;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

use super::init::Command;
use crate::portal::RunningShell;
use crate::protocol::HostPath;

const SH: &str = "/bin/sh";
const DEFAULT_SCRIPT: &str = "if command -v bash >/dev/null; then exec bash; else exec sh; fi";
/// Finds the command on the job's `PATH`.
const COMMAND_SCRIPT: &str = r#"exec "$@""#;

/// Both ends of a shell's streams.
pub(super) struct Streams {
    /// The program's stdin, stdout and stderr.
    pub(super) inner: Vec<OwnedFd>,
    /// What the node gets.
    pub(super) outer: Vec<OwnedFd>,
}

/// Returns the shell's command, with the variables and the working directory of the job's
/// `program`.
pub(super) fn command(shell: &Shell, program: &Command) -> Command {
    let script = if shell.args.is_empty() {
        DEFAULT_SCRIPT
    } else {
        COMMAND_SCRIPT
    };
    let args = [SH, "-c", script, "mesh30k"]
        .into_iter()
        .chain(shell.args.iter().map(String::as_str));

    let mut env = program.env.clone();
    if let Some(terminal) = &shell.terminal {
        env.retain(|variable| !variable.starts_with(b"TERM="));
        env.push(format!("TERM={}", terminal.kind).into_bytes());
    }

    Command {
        path: HostPath(SH.into()),
        args: args.map(Into::into).collect(),
        env,
        work_dir: program.work_dir.clone(),
        pid_position: None,
    }
}

pub(super) fn streams(shell: &Shell) -> io::Result<Streams> {
    let Some(terminal) = &shell.terminal else {
        let (stdin, to_stdin) = io::pipe()?;
        let (from_stdout, stdout) = io::pipe()?;
        let (from_stderr, stderr) = io::pipe()?;
        return Ok(Streams {
            inner: vec![stdin.into(), stdout.into(), stderr.into()],
            outer: vec![to_stdin.into(), from_stdout.into(), from_stderr.into()],
        });
    };

    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = openpt(flags)?;
    unlockpt(&master)?;
    RunningShell::resize(&master, terminal.size)?;
    let device = ioctl_tiocgptpeer(&master, flags)?;
    Ok(Streams {
        inner: vec![device.try_clone()?, device.try_clone()?, device],
        outer: vec![master],
    })
}
