//! Reads a call's answer and bill from its task.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use mesh30k_api::calls::{
    CallBill, CallResult, CallRow, CallState, Content, PROGRAM_OUTPUT_BYTES_MAX, ProgramOutput,
};
use mesh30k_api::tasks::{TaskState, TaskStatus};
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_runtime::clock;
use mesh30k_tasks::Task;
use mesh30k_types::failure::FailureCode;
use mesh30k_types::native::{OUT_DIR, Outputs};
use mesh30k_types::output::{
    Exit, INDEX_BYTES_MAX, LINK_SUFFIX, OutputIndex, is_outside_work_dir, is_setting, saved_path,
};

use crate::http::problem::ApiError;
use crate::ledger::blocking;

/// Maximum time that an ended call is reported as working while its payment is pending. Waiting
/// makes the bill final, and frees the rest of the token's advance charge for its next call. The
/// limit ensures that a halted ledger does not withhold the answer.
const SETTLE_WAIT_MS: u64 = 20_000;
/// Maximum length of the agent's error message in a failure reason.
const STDERR_CHARS_MAX: usize = 1_000;
/// The largest archive that a call can produce: the contents, the index and its length.
const ARCHIVE_BYTES_MAX: u64 = PROGRAM_OUTPUT_BYTES_MAX + INDEX_BYTES_MAX as u64 + 4;

/// How a program ended, its stdout and stderr, and its output files.
type Archive = (Exit, [Vec<u8>; 2], BTreeMap<String, Content>);

/// Waits up to `wait` for the task to settle, and returns the call's state.
pub(super) async fn wait(task: &Task, wait: Duration) -> Result<CallRow, ApiError> {
    let _ = tokio::time::timeout(wait, task.settled()).await;
    let status = task.status();
    let is_overdue = status
        .ended
        .is_some_and(|ended| TimeMs(clock::wall_ms()).since_ms(ended) > SETTLE_WAIT_MS);

    let state = match status.state {
        TaskState::Queued | TaskState::Running => CallState::Working,
        _ if !status.is_settled && !is_overdue => CallState::Working,
        TaskState::Done => answer(task, &status).await?,
        // A result that arrived just before the cancellation was paid for.
        _ if task
            .part(0)
            .is_some_and(|part| part.finished_result().is_some()) =>
        {
            answer(task, &status).await?
        }
        TaskState::Failed | TaskState::Damaged => {
            let code = status
                .failure
                .as_ref()
                .map_or(FailureCode::Failed, |failure| failure.code);
            failed(
                &status,
                code,
                status.reason.as_deref().unwrap_or("no agent finished it"),
            )
        }
        TaskState::Cancelled => failed(&status, FailureCode::Incomplete, "it was cancelled"),
    };
    Ok(CallRow {
        id: status.id,
        state,
    })
}

async fn answer(task: &Task, status: &TaskStatus) -> Result<CallState, ApiError> {
    let lease = task.peek_output(0).await?;
    check_readable(lease.blob().size)?;
    task.acknowledge(0);
    let outputs = status.outputs;
    let archive = blocking(move || read_archive(File::open(lease.path())?, outputs)).await?;
    let (exit, contents, files) = archive.map_err(|error| ApiError::internal(&error))?;

    // A result from the cache has no run.
    let run = task.part(0).and_then(|part| part.result?.run);
    let bill = CallBill {
        agent: run.and_then(|run| run.agent),
        cost_uftns: Uftns(
            status
                .bill
                .cost_uftns
                .0
                .saturating_add(status.bill.fees_uftns.0),
        ),
        energy_mj: run.map_or(0, |run| run.reported_energy_mj),
        energy_method: match run {
            Some(run) => run.energy_method.describe(),
            None => "none used, because the result was cached".to_owned(),
        },
        carbon_ug: status.bill.carbon_ug,
        payment: run.and_then(|run| run.payment),
    };

    if task.is_sandboxed() || task.is_native() {
        let [stdout, stderr] = contents.map(Content::new);
        let error = (!matches!(exit, Exit::Code(_))).then(|| describe_exit(&exit));
        let program = Box::new(ProgramOutput {
            exit_code: exit.code(),
            error,
            stdout,
            stderr,
            files,
        });
        return Ok(CallState::Done(CallResult {
            output: String::new(),
            program: Some(program),
            usage: None,
            bill,
        }));
    }

    let [output, stderr] = contents.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if exit != Exit::Code(0) {
        let message: String = stderr.trim().chars().take(STDERR_CHARS_MAX).collect();
        let separator = if message.is_empty() { "" } else { ": " };
        return Ok(failed(
            status,
            FailureCode::Exited,
            &format!("the agent {exit}{separator}{message}"),
        ));
    }
    Ok(CallState::Done(CallResult {
        output,
        program: None,
        usage: run.and_then(|run| run.usage),
        bill,
    }))
}

/// Refuses an output that is larger than any call can produce. A token could otherwise use this
/// route to load the output of one of its other tasks, which may have gigabytes.
fn check_readable(archive_bytes: u64) -> Result<(), ApiError> {
    if archive_bytes > ARCHIVE_BYTES_MAX {
        return Err(ApiError::conflict(format!(
            "this task's output has {archive_bytes} bytes, but the limit for a call is \
             {ARCHIVE_BYTES_MAX}; download it with `mesh30k task result`"
        )));
    }
    Ok(())
}

fn failed(status: &TaskStatus, failure_code: FailureCode, reason: &str) -> CallState {
    CallState::Failed {
        failure_code,
        reason: format!("task {} failed: {reason}", status.id.short()),
    }
}

/// Reads an archive that has passed [`check_readable`]. Appends a line to stderr for each group of
/// files that the archive omits.
fn read_archive(mut archive: impl Read, outputs: Outputs) -> io::Result<Archive> {
    let index = OutputIndex::read(&mut archive)?;
    let mut read_bytes = |length: u64| {
        let mut bytes = Vec::new();
        archive
            .by_ref()
            .take(length)
            .read_to_end(&mut bytes)
            .map(|_| bytes)
    };
    let stdout = read_bytes(index.stdout_bytes)?;
    let mut stderr = read_bytes(index.stderr_bytes)?;
    for (omission, paths) in &index.omitted {
        stderr.extend(format!("mesh30k: {paths}: {omission}\n").bytes());
    }

    let mut files = BTreeMap::new();
    let mut add = |path: &str, content: Vec<u8>| {
        if is_setting(path) {
            return Ok(());
        }
        match files.insert(name_in_call(path, outputs), Content::new(content)) {
            Some(_) => Err(io::Error::other(format!(
                "two output files have the name of {path:?}"
            ))),
            None => Ok(()),
        }
    };
    for (path, length) in &index.files {
        add(path, read_bytes(*length)?)?;
    }
    for (path, target) in index.links {
        add(&format!("{path}{LINK_SUFFIX}"), target.into_bytes())?;
    }
    Ok((index.exit, [stdout, stderr], files))
}

/// Names a file by its path in `out/`. The rest of a native job's working directory is in `job/`.
fn name_in_call(path: &str, outputs: Outputs) -> String {
    match path.split_once('/') {
        _ if outputs != Outputs::Changes || is_outside_work_dir(path) => {
            saved_path(path).to_owned()
        }
        Some((OUT_DIR, name)) => name.to_owned(),
        _ => format!("job/{path}"),
    }
}

/// Describes an abnormal exit. A call cannot raise its limits, so the usual advice does not apply.
fn describe_exit(exit: &Exit) -> String {
    match exit {
        Exit::OutOfFuel => {
            "the program ran out of fuel; look for an endless loop, or split the input".to_owned()
        }
        Exit::OutputLimit => {
            format!("the program wrote more than {PROGRAM_OUTPUT_BYTES_MAX} bytes; split the input")
        }
        Exit::OutOfMemory { limit_bytes } => {
            format!(
                "the program ran out of memory at its limit of {} MiB; split the input",
                limit_bytes >> 20
            )
        }
        Exit::ProcessLimit { limit } => {
            format!("the program started more than {limit} processes and threads")
        }
        _ => format!("the program {exit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outputs_that_a_call_can_produce_are_read_into_memory() {
        assert!(check_readable(PROGRAM_OUTPUT_BYTES_MAX + 1_000).is_ok());
        assert_eq!(check_readable(256 << 20).unwrap_err().0.status, 409);
    }

    #[test]
    fn archive_is_split_into_stdout_stderr_and_files() {
        let files = BTreeMap::from([("a".to_owned(), 1), ("b/c".to_owned(), 2)]);
        let index = OutputIndex {
            files,
            ..OutputIndex::new(Exit::Code(3), 3, 5)
        };
        let read = read_archive(
            [index.to_bytes().as_slice(), b"outerror\xffok"]
                .concat()
                .as_slice(),
            Outputs::OutDir,
        )
        .unwrap();
        let files = [
            ("a", Content::Base64("/w==".into())),
            ("b/c", Content::Text("ok".into())),
        ];
        let files = files
            .map(|(path, content)| (path.to_owned(), content))
            .into();
        assert_eq!(
            read,
            (Exit::Code(3), [b"out".to_vec(), b"error".to_vec()], files)
        );
    }
}
