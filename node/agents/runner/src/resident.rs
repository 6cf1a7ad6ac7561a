//! Supervisor for a long-running (`--resident`) program. Restarts the program when it exits or
//! hangs.

use std::io::{self, Read as _, Write as _};
use std::ops::ControlFlow;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::agents::Declaration;
use mesh30k_api::routes;
use mesh30k_api::work::{SuperviseAnswer, SuperviseRequest};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::RestartDelay;
use mesh30k_terminal::{ByteStream, Escapes, note};
use parking_lot::Mutex;

use super::attempt::{LOG_BYTES_MAX, keep_tail};
use super::program::{Program, has_exited, stop};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The supervisor of one long-running program.
pub struct Resident<'a> {
    program: &'a Program,
    client: ApiClient,
    token: &'a str,
    declared: &'a Declaration,
    is_stopping: &'a AtomicBool,
    /// The program's output that has not been sent to the agent's log yet.
    log: Arc<Mutex<Vec<u8>>>,
}

impl<'a> Resident<'a> {
    /// Prepares a supervisor. The program does not start before [`Self::supervise`].
    pub fn new(
        program: &'a Program,
        api: &str,
        token: &'a str,
        declared: &'a Declaration,
        is_stopping: &'a AtomicBool,
    ) -> Self {
        let client = ApiClient::with_timeout(api, ASK_TIMEOUT).with_token(token);
        Self {
            program,
            client,
            token,
            declared,
            is_stopping,
            log: Arc::default(),
        }
    }

    /// Supervises the program until the agent is detached. Stops the old processes before each
    /// restart.
    pub fn supervise(&self) -> Result<()> {
        let mut backoff = RestartDelay::default();
        loop {
            let mut child = self.start()?;
            let watched = self.watch(&child, &mut backoff);
            let status = stop(&mut child).context("waiting for the program")?;
            let ControlFlow::Continue(hung) = watched else {
                return Ok(());
            };

            let reason = if hung {
                "it stopped polling for work".to_owned()
            } else {
                status.to_string()
            };
            let pause = backoff.after_crash(monotonic());
            note(format_args!(
                "The program stopped ({reason}); restarting in {pause:?}."
            ));
            if self.report_exit_and_wait(reason, pause).is_break() {
                return Ok(());
            }
        }
    }

    fn start(&self) -> Result<Child> {
        let mut command = self.program.command();
        command
            .env("MESH30K_API", self.client.base())
            .env("MESH30K_WORK_TOKEN", self.token);
        command
            .env("MESH30K_WORK_SLOTS", self.declared.slots.to_string())
            .stdin(Stdio::null());
        if self.declared.on_event {
            command.env("MESH30K_ON_EVENT", "1");
        }

        let (mut output, writer) =
            io::pipe().context("cannot create a pipe for the program's output")?;
        command.stdout(writer.try_clone()?).stderr(writer);
        let log = Arc::clone(&self.log);
        // The program may print what its callers have sent.
        let mut stderr = ByteStream::stderr(Escapes::Colours).context("cannot open stderr")?;
        thread::spawn(move || {
            let mut bytes = [0; 4_096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                keep_tail(&mut log.lock(), &bytes[..count], LOG_BYTES_MAX);
                let _ = stderr.write_all(&bytes[..count]);
            }
        });

        command
            .spawn()
            .with_context(|| format!("cannot start {}", self.program.path))
    }

    /// Waits until the program exits or the node requests a restart. Returns `Continue(true)` for a
    /// restart request, `Continue(false)` for an exit, and `Break` if supervision must stop.
    fn watch(&self, child: &Child, backoff: &mut RestartDelay) -> ControlFlow<(), bool> {
        while !has_exited(child) {
            let answer = self.poll_node(None)?;
            if answer.restart {
                return ControlFlow::Continue(true);
            }
            // The program has started, so reset the backoff. The delay grows only with consecutive
            // startup failures.
            if answer.has_started {
                *backoff = RestartDelay::default();
            }
            thread::sleep(POLL_INTERVAL);
        }
        ControlFlow::Continue(false)
    }

    /// Reports the exit to the node and waits for `pause`. `mesh30k doctor --fix` can end the wait
    /// early.
    fn report_exit_and_wait(&self, reason: String, mut pause: Duration) -> ControlFlow<()> {
        let mut ended = Some(reason);
        while !self.poll_node(ended.take())?.restart && !pause.is_zero() {
            thread::sleep(pause.min(POLL_INTERVAL));
            pause = pause.saturating_sub(POLL_INTERVAL);
        }
        ControlFlow::Continue(())
    }

    /// Polls the node for instructions. If the node is unreachable, the program keeps running.
    fn poll_node(&self, ended: Option<String>) -> ControlFlow<(), SuperviseAnswer> {
        let log = std::mem::take(&mut *self.log.lock());
        let log = String::from_utf8_lossy(&log).into_owned();
        match self
            .client
            .call(routes::SUPERVISE.with(&SuperviseRequest { ended, log }))
        {
            _ if self.is_stopping.load(Ordering::Relaxed) => ControlFlow::Break(()),
            Err(ClientError::Refused(problem)) if problem.status == 401 => ControlFlow::Break(()),
            answer => ControlFlow::Continue(answer.unwrap_or_default()),
        }
    }
}
