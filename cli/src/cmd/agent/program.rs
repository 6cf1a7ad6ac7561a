//! Subprocess backend: runs a program once per job, with the input on stdin and the result on stdout.

use std::io::{self, Read, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use mesh30k_api::work::{DoneRequest, FailRequest, STATE_BYTES_MAX};
use mesh30k_keys::keystore::PASSPHRASE_VARIABLE;
use mesh30k_runtime::supervise::die_with_parent;
use mesh30k_tasks_core::attached::{OUTPUT_BYTES_MAX, Offer};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use super::attempt::{Answer, Attempt, Backend, permanent_failure, retryable_failure};
use super::state_file::StateFile;
use crate::cmd::mcp::TOKEN_VARIABLE;

/// Environment variable that holds the job's idempotency key. The key stays the same across retries.
const KEY_VARIABLE: &str = "MESH30K_WORK_KEY";
/// Environment variable with the path of the agent's state file.
const STATE_VARIABLE: &str = "MESH30K_WORK_STATE";

pub(super) struct Program {
    pub(super) path: String,
    pub(super) arguments: Vec<String>,
}

/// The result of a program run that was not cancelled.
struct Run {
    status: ExitStatus,
    printed: Vec<u8>,
    state: StateFile,
}

/// A notification that the process exited or that an output pipe closed. Each occurs once per run, in any order.
enum Ended {
    Process,
    Stdout(io::Result<Vec<u8>>),
    Stderr,
}

const ENDS: usize = 3;

impl Backend for Program {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let mut run = self.run(offer, attempt)?;
        // Retry only once. If the input crashes the program every time, another agent should try it.
        if run.status.code().is_none() {
            attempt.log(format!("the program was terminated by {}; restarting it\n", run.status).as_bytes());
            run = self.run(offer, attempt)?;
        }
        let Run { status, printed, state } = run;
        let output = match (status.code(), String::from_utf8(printed)) {
            (None, _) => Err(retryable_failure(format!("the program was terminated by {status}"))),
            (Some(0), Ok(output)) if output.is_empty() => Err(permanent_failure("the program printed nothing")),
            (Some(0), output) => output.map_err(|_| permanent_failure("the program's output is not valid UTF-8")),
            (Some(code), _) => Err(permanent_failure(format!("the program exited with code {code}"))),
        }?;
        let unfit = |_| {
            retryable_failure(format!("the program's state file must be UTF-8 text of at most {STATE_BYTES_MAX} bytes"))
        };
        *attempt.state() = state.read().map_err(unfit)?;
        Ok(DoneRequest { output: output.trim_end_matches('\n').to_owned(), usage: None })
    }
}

impl Program {
    /// Builds the command that starts the program.
    ///
    /// The program gets its own process group, so that its child processes can be killed with it. The program is also
    /// killed when the spawning thread exits for any reason.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).env_remove(PASSPHRASE_VARIABLE).env_remove(TOKEN_VARIABLE).process_group(0);
        die_with_parent(&mut command);
        command
    }

    fn run(&self, offer: &Offer, attempt: &Attempt) -> Result<Run, FailRequest> {
        let state = StateFile::create(&attempt.state());
        let state = state.map_err(|error| {
            retryable_failure(format!("cannot write the agent's state to a temporary file: {error}"))
        })?;
        let mut command = self.command();
        command.env(KEY_VARIABLE, offer.key.to_string()).env(STATE_VARIABLE, state.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child =
            command.spawn().map_err(|error| retryable_failure(format!("cannot start the program: {error}")))?;
        let ends = watch(&mut child, offer.input.clone(), attempt.clone());
        let printed = collect(&mut child, &ends, attempt);
        kill(&mut child);
        let status =
            child.wait().map_err(|error| retryable_failure(format!("cannot wait for the program: {error}")))?;
        Ok(Run { status, printed: printed?, state })
    }
}

/// Spawns one thread per pipe. A single thread could deadlock by waiting on one pipe while the program fills another.
fn watch(child: &mut Child, input: String, attempt: Attempt) -> Receiver<Ended> {
    let (sender, ends) = sync_channel(ENDS);
    let (Some(mut stdin), Some(stdout), Some(mut stderr)) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return ends;
    };
    let (pid, tell_stdout, tell_stderr) = (Pid::from_child(child), sender.clone(), sender.clone());
    thread::spawn(move || stdin.write_all(input.as_bytes()));
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = stdout.take(OUTPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
        tell_stdout.send(Ended::Stdout(read.map(|_| bytes)))
    });
    thread::spawn(move || {
        let mut bytes = [0; 4_096];
        while let Ok(count @ 1..) = stderr.read(&mut bytes) {
            attempt.log(&bytes[..count]);
        }
        tell_stderr.send(Ended::Stderr)
    });
    thread::spawn(move || {
        // Do not reap the child yet, so that its process group ID cannot be reused.
        let _ = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
        sender.send(Ended::Process)
    });
    ends
}

fn collect(child: &mut Child, ends: &Receiver<Ended>, attempt: &Attempt) -> Result<Vec<u8>, FailRequest> {
    let mut printed = Vec::new();
    for _ in 0..ENDS {
        match attempt.wait(ends)? {
            Ended::Process => kill(child),
            Ended::Stdout(read) => {
                printed =
                    read.map_err(|error| retryable_failure(format!("cannot read the program's output: {error}")))?
            }
            Ended::Stderr => {}
        }
        if printed.len() > OUTPUT_BYTES_MAX {
            return Err(permanent_failure(format!("the program printed more than {OUTPUT_BYTES_MAX} bytes")));
        }
    }
    Ok(printed)
}

pub(super) fn kill(child: &mut Child) {
    // Both calls fail only if the process has already exited.
    let _ = (kill_process_group(Pid::from_child(child), Signal::KILL), child.kill());
}

#[cfg(test)]
mod tests {
    use super::super::attempt::ask;
    use super::*;

    fn shell(script: &str) -> Program {
        Program { path: "sh".to_owned(), arguments: vec!["-c".to_owned(), script.to_owned()] }
    }

    #[test]
    fn successful_exit_returns_stdout() {
        let input = "x".repeat(300_000);
        assert_eq!(ask(&shell("cat"), &input, 60_000).as_ref(), Ok(&input));
        for script in ["echo a", "printf a", "sleep 600 & echo a", "head -c 999999 /dev/zero >&2; echo a"] {
            assert_eq!(ask(&shell(script), &input, 60_000), Ok("a".to_owned()), "{script}");
        }
    }

    #[test]
    fn killed_program_restarts_with_original_state() {
        let home = tempfile::tempdir().unwrap();
        let script = "printf x >> $MESH30K_WORK_STATE; mkdir \"$(cat)/once\" && kill -9 $$; cat $MESH30K_WORK_STATE";
        assert_eq!(ask(&shell(script), home.path().to_str().unwrap(), 60_000), Ok("x".to_owned()));
    }

    #[test]
    fn failures_report_reason_and_retryability() {
        for (script, limit_ms, words, retry) in [
            ("yes; sleep 600", 60_000, "more than 524288 bytes", false),
            ("true", 60_000, "printed nothing", false),
            ("printf '\\303'", 60_000, "not valid UTF-8", false),
            ("head -c 1048577 /dev/zero > $MESH30K_WORK_STATE; echo a", 60_000, "1048576 bytes", true),
            ("echo a; exit 3", 60_000, "code 3", false),
            ("printf hal; kill -9 $$", 60_000, "signal", true),
            ("echo a; sleep 600", 200, "no answer within", true),
        ] {
            let failed = ask(&shell(script), "", limit_ms).unwrap_err();
            assert!(failed.0.contains(words) && failed.1 == retry, "{script}: {failed:?}");
        }
    }
}
