//! Subprocess backend: runs a program once per call, with the input on stdin and the result on
//! stdout.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Write as _};
use std::num::NonZeroU8;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context as _, Result};
use mesh30k_agents::one_line;
use mesh30k_agents_core::{OUTPUT_BYTES_MAX, Offer};
use mesh30k_api::tokens::{API_TOKEN_VARIABLE, MCP_TOKEN_VARIABLE};
use mesh30k_api::work::{DoneRequest, FailRequest, STATE_BYTES_MAX, STDERR_BYTES_MAX};
use mesh30k_arrival_core::event::EventId;
use mesh30k_client::ssh_agent::SOCKET_VARIABLE;
use mesh30k_home::keys::keystore::PASSPHRASE_VARIABLE;
use mesh30k_home::tokens::contains_token;
use mesh30k_ledger::types::Hash;
use mesh30k_models::upstream::API_KEY_VARIABLE;
use mesh30k_platform::process::own_executable;
use mesh30k_runtime::supervise::die_with_parent;
use mesh30k_terminal::UsageError;
use mesh30k_text::CommandLine;
use mesh30k_types::output::Exit;
use rustix::fs::{Access, access};
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid,
};

use super::attempt::{Answer, Attempt, Backend, keep_tail};
use super::gate::Gate;
use super::reaper::GRACE;
use super::run_dir::RunDir;

/// The arguments with which `mesh30k` runs a program under a reaper.
const REAPER_ARGUMENTS: [&str; 2] = ["agent", "reaper"];
/// Maximum time for the reaper to stop a program and its descendants.
const STOP_MAX: Duration = GRACE.saturating_add(Duration::from_secs(3));
/// How long the stderr pipe of a stopped program may take to close.
const STDERR_WAIT: Duration = Duration::from_millis(200);
/// A fingerprint covers this much of each file, because an argument may name a large model.
const FINGERPRINT_BYTES_MAX: u64 = 16 << 20;
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Environment variable that holds the call's idempotency key. The key stays the same across
/// retries.
const KEY_VARIABLE: &str = "MESH30K_WORK_KEY";
/// Environment variable with the path of the agent's state file.
const STATE_VARIABLE: &str = "MESH30K_WORK_STATE";
/// Environment variable with the directory of the agent's shared context.
const CONTEXT_VARIABLE: &str = "MESH30K_CONTEXT";
const EVENT_ID_VARIABLE: &str = "MESH30K_EVENT_ID";
/// Environment variable with an event's target time on this machine's clock, in microseconds since
/// the Unix epoch.
const EVENT_AT_VARIABLE: &str = "MESH30K_EVENT_AT_US";

/// Environment variable with the address of the node that runs a saved agent.
const API_VARIABLE: &str = "MESH30K_API";
/// The variables that a program never inherits.
const WITHHELD_VARIABLES: [&str; 6] = [
    PASSPHRASE_VARIABLE,
    MCP_TOKEN_VARIABLE,
    API_TOKEN_VARIABLE,
    SOCKET_VARIABLE,
    API_KEY_VARIABLE,
    CONTEXT_VARIABLE,
];

/// An agent's program, with the arguments and the environment with which it starts.
#[derive(Clone)]
pub struct Program {
    pub(super) path: String,
    arguments: Vec<String>,
    environment: BTreeMap<String, String>,
    inherits_variables: bool,
    /// The executable of the reaper. Unit tests run a program without one.
    reaper: Option<PathBuf>,
    /// If set, each run has its own working directory, with links to the entries of this one.
    mirrored: Option<PathBuf>,
}

/// The event that an action belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) struct EventTarget {
    pub(super) id: EventId,
    /// The target time T on this machine's clock, in microseconds since the Unix epoch.
    pub(super) at_us: i64,
}

/// Why a program runs.
#[derive(Clone, Copy)]
enum Purpose {
    /// A call with this idempotency key. Stdout is its result.
    Call(Hash),
    /// An event's action. Stdout goes to the agent's log.
    Action(EventTarget),
}

/// The result of a program run that was not cancelled.
struct ProgramRun {
    status: ExitStatus,
    printed: Printed,
    dir: RunDir,
}

#[derive(Default)]
struct Printed {
    stdout: Vec<u8>,
    /// The last [`STDERR_BYTES_MAX`] bytes.
    stderr: Vec<u8>,
}

/// A notification that the process exited or that an output pipe closed. Each occurs once per run,
/// in any order.
enum Ended {
    Process,
    Stdout(io::Result<Vec<u8>>),
    Stderr(Vec<u8>),
}

const ENDS: usize = 3;

impl Backend for Program {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let mut run = self.run(Purpose::Call(offer.key), &offer.input, attempt, None)?;
        // A kill from outside need not be the input's fault, so the program gets a second try.
        if run.status.signal().is_some_and(is_external) && !offer.at_most_once {
            attempt.log(
                format!(
                    "the program was terminated by {}; restarting it\n",
                    run.status
                )
                .as_bytes(),
            );
            run = self.run(Purpose::Call(offer.key), &offer.input, attempt, None)?;
        }
        run.into_answer(offer, attempt)
    }

    /// A killed program gets no second try, because its start time has passed.
    fn answer_gated(&self, offer: &Offer, attempt: &Attempt, gate: Gate) -> Answer {
        self.run(Purpose::Call(offer.key), &offer.input, attempt, Some(gate))?
            .into_answer(offer, attempt)
    }
}

impl ProgramRun {
    fn into_answer(self, offer: &Offer, attempt: &Attempt) -> Answer {
        let Self {
            status,
            printed: Printed { stdout, mut stderr },
            dir,
        } = self;

        let code = match (
            status.code().map(u8::try_from),
            status.signal().map(u8::try_from),
        ) {
            (Some(Ok(code)), _) => code,
            // Report a signal as an exit code, except in an at-most-once call. There, an exit code
            // would wrongly tell the caller that the outcome is known.
            (_, Some(Ok(signal))) if !offer.at_most_once => {
                let exit = Exit::Signal(signal);
                let separator = if stderr.last().is_none_or(|last| *last == b'\n') {
                    ""
                } else {
                    "\n"
                };
                keep_tail(
                    &mut stderr,
                    format!("{separator}the program {exit}\n").as_bytes(),
                    STDERR_BYTES_MAX,
                );
                exit.code()
            }
            _ => {
                return Err(FailRequest::retryable(format!(
                    "the program was terminated by {status}"
                )));
            }
        };

        if let exit_code @ Some(_) = NonZeroU8::new(code) {
            let stdout =
                String::from_utf8_lossy(&stdout[stdout.len().saturating_sub(STDERR_BYTES_MAX)..])
                    .into_owned();
            return Err(FailRequest {
                exit_code,
                stdout,
                ..FailRequest::permanent(String::from_utf8_lossy(&stderr))
            });
        }

        *attempt.state() = dir.read_state().map_err(|_| {
            FailRequest::retryable(format!(
                "the program's state file must be UTF-8 text of at most {STATE_BYTES_MAX} bytes"
            ))
        })?;
        Ok(DoneRequest {
            output: stdout,
            usage: None,
            stderr: String::from_utf8_lossy(&stderr).into_owned(),
        })
    }
}

/// Returns whether a signal usually comes from another process, and not from a fault of the
/// program.
fn is_external(signal: i32) -> bool {
    [Signal::KILL, Signal::TERM, Signal::INT, Signal::HUP]
        .map(Signal::as_raw)
        .contains(&signal)
}

/// Adds what a stopped program last wrote to stderr, which often tells where it hung.
fn with_last_stderr_line(mut failure: FailRequest, ends: &Receiver<Ended>) -> FailRequest {
    while let Ok(ended) = ends.recv_timeout(STDERR_WAIT) {
        if let Ended::Stderr(tail) = ended
            && let Some(line) = last_line(&tail)
        {
            failure.reason = format!("{} (stderr: {line})", failure.reason);
        }
    }
    failure
}

/// Returns the last line of a program's output that is not blank, as printable text.
pub fn last_line(output: &[u8]) -> Option<String> {
    String::from_utf8_lossy(output)
        .trim_end()
        .lines()
        .next_back()
        .map(one_line)
}

/// Returns whether a program must not inherit a variable. A token could be in one of any name.
fn is_withheld(name: &OsStr, value: &OsStr) -> bool {
    WITHHELD_VARIABLES.iter().any(|withheld| name == *withheld)
        || contains_token(&value.to_string_lossy())
}

/// Hashes a file's size and its first [`FINGERPRINT_BYTES_MAX`] bytes.
fn hash_file(path: &Path) -> Result<Hash> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut bytes = file.metadata()?.len().to_le_bytes().to_vec();
    file.take(FINGERPRINT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Hash::of(&bytes))
}

impl Program {
    /// Checks that `path` is an executable file, or the name of one in `PATH`.
    pub fn find(path: &str, arguments: &[String]) -> Result<Self> {
        Self::locate(path)?;
        Ok(Self {
            path: path.to_owned(),
            arguments: arguments.to_vec(),
            environment: BTreeMap::new(),
            inherits_variables: true,
            reaper: Some(own_executable()?),
            mirrored: None,
        })
    }

    /// Returns the absolute path of a program. It keeps symbolic links, on which a Python virtual
    /// environment relies.
    pub fn locate(path: &str) -> Result<PathBuf> {
        let folders = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        let executable = if path.contains('/') {
            Some(Path::new(path).to_owned()).filter(|file| is_executable(file))
        } else {
            env::split_paths(&folders)
                .map(|folder| folder.join(path))
                .find(|file| is_executable(file))
        };

        let executable = executable.ok_or_else(|| {
            UsageError(format!(
                "cannot start {path}: it is not an executable file or a command in PATH"
            ))
        })?;
        Ok(std::path::absolute(executable)?)
    }

    /// Sets variables for the program, in addition to those that it inherits.
    pub fn with_environment(self, environment: BTreeMap<String, String>) -> Self {
        Self {
            environment,
            ..self
        }
    }

    /// Lets the program inherit only the node's address.
    pub fn without_inherited_variables(self) -> Self {
        Self {
            inherits_variables: false,
            ..self
        }
    }

    /// Returns those of `variables` that a program would inherit, without the node's address.
    ///
    /// # Errors
    /// Fails if one of them is not UTF-8.
    pub fn inherited_variables(
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<BTreeMap<String, String>, UsageError> {
        let mut inherited = BTreeMap::new();
        for (name, value) in variables {
            if name == API_VARIABLE || is_withheld(&name, &value) {
                continue;
            }
            let Some((text_name, text)) = name.to_str().zip(value.to_str()) else {
                return Err(UsageError(format!(
                    "cannot save the variable {}, because it is not valid UTF-8; change it, or \
                     leave it out with `{}`",
                    name.display(),
                    CommandLine::new("env -u").arg(&name)
                )));
            };
            inherited.insert(text_name.to_owned(), text.to_owned());
        }
        Ok(inherited)
    }

    /// Gives each run its own working directory that mirrors `home`, so that concurrent runs share
    /// no new files.
    pub fn with_private_directories(mut self, home: PathBuf) -> Self {
        // Make `../` paths absolute, because the mirror has a different parent directory.
        for word in self
            .arguments
            .iter_mut()
            .chain([&mut self.path])
            .filter(|word| word.starts_with("../"))
        {
            *word = home.join(&*word).display().to_string();
        }
        Self {
            mirrored: Some(home),
            ..self
        }
    }

    /// Hashes the program's file and its arguments. An argument that names a file, such as a
    /// script, counts by its content, so the fingerprint does not depend on where a member keeps
    /// its files.
    pub fn fingerprint(&self) -> Result<Hash> {
        let mut hashes = hash_file(&Self::locate(&self.path)?)?.0.to_vec();
        for argument in &self.arguments {
            let path = Path::new(argument);
            let hash = if path.is_file() {
                hash_file(path)?
            } else {
                Hash::of(argument.as_bytes())
            };
            hashes.extend(hash.0);
        }
        Ok(Hash::of(&hashes))
    }

    /// Builds the command that starts the program under a reaper, in a new process group. The
    /// program does not inherit the passphrase or any variable that contains an API token. It is
    /// stopped if the spawning thread exits.
    pub fn command(&self) -> Command {
        self.command_with(None)
    }

    /// With `gated_input`, the reaper expects a gate as its stdin, and gives that file to the
    /// program.
    fn command_with(&self, gated_input: Option<&Path>) -> Command {
        let mut command = Command::new(self.reaper.as_deref().unwrap_or(Path::new(&self.path)));
        if self.reaper.is_some() {
            command.args(REAPER_ARGUMENTS);
            if let Some(file) = gated_input {
                command.arg("--gated-input").arg(file);
            }
            command.arg("--").arg(&self.path);
        }

        command.args(&self.arguments).process_group(0);
        for (name, value) in env::vars_os() {
            let is_inherited = self.inherits_variables || name == API_VARIABLE;
            if !is_inherited || is_withheld(&name, &value) {
                command.env_remove(name);
            }
        }

        die_with_parent(command.envs(&self.environment));
        command
    }

    /// Runs the program once `gate` opens. Returns its exit status and the end of its stderr.
    pub(super) fn act(
        &self,
        event: EventTarget,
        payload: &[u8],
        attempt: &Attempt,
        gate: Gate,
    ) -> Result<(ExitStatus, Vec<u8>), FailRequest> {
        let run = self.run(Purpose::Action(event), payload, attempt, Some(gate))?;
        Ok((run.status, run.printed.stderr))
    }

    fn run(
        &self,
        purpose: Purpose,
        input: &[u8],
        attempt: &Attempt,
        gate: Option<Gate>,
    ) -> Result<ProgramRun, FailRequest> {
        if gate.is_some() {
            // Check the program now. It may have changed since the agent was attached, and `exec`
            // would fail only at T.
            Self::locate(&self.path).map_err(|error| FailRequest::retryable(error.to_string()))?;
        }

        let dir = RunDir::create(&attempt.state());
        let dir = dir.map_err(|error| {
            FailRequest::retryable(format!(
                "cannot write the agent's state to a temporary file: {error}"
            ))
        })?;
        let gated_input = if gate.is_some() {
            let path = dir.write_input(input).map_err(|error| {
                FailRequest::retryable(format!(
                    "cannot write the input to a temporary file: {error}"
                ))
            })?;
            Some(path)
        } else {
            None
        };

        let mut command = self.command_with(gated_input.as_deref());
        match purpose {
            Purpose::Call(key) => command
                .env(KEY_VARIABLE, key.to_string())
                .env(STATE_VARIABLE, dir.state_file()),
            Purpose::Action(event) => command
                .env(EVENT_ID_VARIABLE, event.id.to_string())
                .env(EVENT_AT_VARIABLE, event.at_us.to_string()),
        };
        command.envs(
            attempt
                .context()
                .map(|directory| (CONTEXT_VARIABLE, directory)),
        );
        if let Some(home) = &self.mirrored {
            let work_dir = dir.mirror(home);
            let work_dir = work_dir.map_err(|error| {
                FailRequest::retryable(format!("cannot create a working directory: {error}"))
            })?;
            command.current_dir(&work_dir).env("PWD", &work_dir);
        }

        let stdin = match gate {
            Some(gate) => gate.into_stdin(),
            None => Stdio::piped(),
        };
        command
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| {
            FailRequest::retryable(format!("cannot start the program: {error}"))
        })?;
        // Close the command's copy of the gate socket, which would otherwise hide the reaper's
        // death.
        drop(command);

        let ends = watch(&mut child, purpose, input.to_vec(), attempt.clone());
        let printed = collect(&mut child, &ends, attempt);
        let status = stop(&mut child).map_err(|error| {
            FailRequest::retryable(format!("cannot wait for the program: {error}"))
        })?;

        Ok(ProgramRun {
            status,
            printed: printed.map_err(|failure| with_last_stderr_line(failure, &ends))?,
            dir,
        })
    }
}

fn is_executable(file: &Path) -> bool {
    file.is_file() && access(file, Access::EXEC_OK).is_ok()
}

/// Spawns one thread per pipe. A single thread could deadlock by waiting on one pipe while the
/// program fills another.
fn watch(child: &mut Child, purpose: Purpose, input: Vec<u8>, attempt: Attempt) -> Receiver<Ended> {
    let (sender, ends) = sync_channel(ENDS);
    let (Some(stdout), Some(stderr)) = (child.stdout.take(), child.stderr.take()) else {
        return ends;
    };
    let pid = Pid::from_child(child);
    let stdout_sender = sender.clone();
    let stderr_sender = sender.clone();

    if let Some(mut stdin) = child.stdin.take() {
        thread::spawn(move || stdin.write_all(&input));
    }

    let logger = attempt.clone();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = match purpose {
            Purpose::Call(_) => stdout
                .take(OUTPUT_BYTES_MAX as u64 + 1)
                .read_to_end(&mut bytes)
                .map(|_| bytes),
            Purpose::Action(_) => Ok(copy_to_log(stdout, &logger)),
        };
        stdout_sender.send(Ended::Stdout(read))
    });
    thread::spawn(move || stderr_sender.send(Ended::Stderr(copy_to_log(stderr, &attempt))));

    thread::spawn(move || {
        // Do not reap the child yet, so that its process group ID cannot be reused.
        let _ = waitid(
            WaitId::Pid(pid),
            WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        );
        sender.send(Ended::Process)
    });
    ends
}

/// Logs a pipe until it closes. Returns its last [`STDERR_BYTES_MAX`] bytes.
fn copy_to_log(mut pipe: impl Read, attempt: &Attempt) -> Vec<u8> {
    let mut bytes = [0; 4_096];
    let mut tail = Vec::new();
    while let Ok(count @ 1..) = pipe.read(&mut bytes) {
        attempt.log(&bytes[..count]);
        keep_tail(&mut tail, &bytes[..count], STDERR_BYTES_MAX);
    }
    tail
}

fn collect(
    child: &mut Child,
    ends: &Receiver<Ended>,
    attempt: &Attempt,
) -> Result<Printed, FailRequest> {
    let mut printed = Printed::default();
    for _ in 0..ENDS {
        match attempt.wait(ends)? {
            Ended::Process => kill_group(child),
            Ended::Stdout(read) => {
                printed.stdout = read.map_err(|error| {
                    FailRequest::retryable(format!("cannot read the program's output: {error}"))
                })?
            }
            Ended::Stderr(tail) => printed.stderr = tail,
        }
        if printed.stdout.len() > OUTPUT_BYTES_MAX {
            return Err(FailRequest::permanent(format!(
                "the program printed more than {OUTPUT_BYTES_MAX} bytes"
            )));
        }
    }
    Ok(printed)
}

/// Stops a program and its descendants if they still run, and returns the program's exit status.
pub fn stop(child: &mut Child) -> io::Result<ExitStatus> {
    // The reaper passes SIGTERM on, and sends SIGKILL after the grace period.
    let _ = kill_process(Pid::from_child(child), Signal::TERM);
    let mut left = STOP_MAX;
    while !has_exited(child) && !left.is_zero() {
        thread::sleep(STOP_POLL_INTERVAL);
        left = left.saturating_sub(STOP_POLL_INTERVAL);
    }
    kill_group(child);
    child.wait()
}

/// Returns whether the child has exited. Does not reap it, so that its process group ID cannot be
/// reused.
pub(super) fn has_exited(child: &Child) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
    !matches!(
        waitid(WaitId::Pid(Pid::from_child(child)), options),
        Ok(None)
    )
}

/// Kills the child's process group. The group still has members only if the reaper was killed or
/// suspended.
fn kill_group(child: &mut Child) {
    // Both calls fail only if the process has already exited.
    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
    let _ = child.kill();
}

#[cfg(test)]
pub(crate) mod tests;
