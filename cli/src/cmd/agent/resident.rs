//! A program that stays in memory and speaks the work API itself: started once, and again whenever it ends or hangs.

use std::ops::ControlFlow;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::client::{ApiClient, ClientError};
use mesh30k_api::work::{SuperviseAnswer, SuperviseRequest};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::Backoff;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::program::{Program, kill};
use crate::output::note;

const LOOK_EVERY: Duration = Duration::from_millis(500);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Resident<'a> {
    program: &'a Program,
    client: ApiClient,
    token: &'a str,
    slots: u16,
    is_leaving: &'a AtomicBool,
}

impl<'a> Resident<'a> {
    pub(super) fn new(program: &'a Program, api: &str, token: &'a str, slots: u16, is_leaving: &'a AtomicBool) -> Self {
        Self { program, client: ApiClient::with_timeout(api, ASK_TIMEOUT).with_token(token), token, slots, is_leaving }
    }

    /// Until the agent is detached. The next process starts only when the last is dead, with all it forked.
    pub(super) fn supervise(&self) -> Result<()> {
        let mut backoff = Backoff::default();
        loop {
            let mut child = self.start()?;
            let watched = self.watch(&child, &mut backoff);
            kill(&mut child);
            let status = child.wait().context("waiting for the program")?;
            let ControlFlow::Continue(hung) = watched else { return Ok(()) };
            let reason = if hung { "it asked for no work".to_owned() } else { status.to_string() };
            let pause = backoff.after_crash(monotonic());
            note(format_args!("The program has ended ({reason}); it starts again in {pause:?}."));
            if self.rest(reason, pause).is_break() {
                return Ok(());
            }
        }
    }

    fn start(&self) -> Result<Child> {
        let mut command = self.program.command();
        command.env("MESH30K_API", self.client.base()).env("MESH30K_WORK_TOKEN", self.token);
        command.env("MESH30K_WORK_SLOTS", self.slots.to_string()).stdin(Stdio::null()).stdout(std::io::stderr());
        command.spawn().with_context(|| format!("{} can't be started", self.program.path))
    }

    /// Until it has ended (false) or is to be ended (true).
    fn watch(&self, child: &Child, backoff: &mut Backoff) -> ControlFlow<(), bool> {
        // Not reaped yet, so that the number of its group can't become somebody else's.
        let ended = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        while matches!(waitid(WaitId::Pid(Pid::from_child(child)), ended), Ok(None)) {
            let answer = self.ask(None)?;
            if answer.restart {
                return ControlFlow::Continue(true);
            }
            // Only a program that fails to start waits ever longer.
            if answer.has_started {
                *backoff = Backoff::default();
            }
            thread::sleep(LOOK_EVERY);
        }
        ControlFlow::Continue(false)
    }

    /// Tells the node of the end, and waits, unless `heal` cuts that short.
    fn rest(&self, reason: String, mut pause: Duration) -> ControlFlow<()> {
        let mut ended = Some(reason);
        while !self.ask(ended.take())?.restart && !pause.is_zero() {
            thread::sleep(pause.min(LOOK_EVERY));
            pause = pause.saturating_sub(LOOK_EVERY);
        }
        ControlFlow::Continue(())
    }

    /// A node that does not answer is no reason to do anything.
    fn ask(&self, ended: Option<String>) -> ControlFlow<(), SuperviseAnswer> {
        match self.client.post("/v1/work/supervise", &SuperviseRequest { ended }) {
            _ if self.is_leaving.load(Ordering::Relaxed) => ControlFlow::Break(()),
            Err(ClientError::Refused(problem)) if problem.status == 401 => ControlFlow::Break(()),
            answer => ControlFlow::Continue(answer.unwrap_or_default()),
        }
    }
}
