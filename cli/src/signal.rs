//! Signal handling for graceful shutdown.

use std::sync::mpsc::SyncSender;
use std::thread;

use anyhow::Result;
use mesh30k_platform::process::is_hangup_ignored;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Handlers for SIGINT, SIGTERM and SIGHUP, which would otherwise terminate the process.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs the handlers. Call it inside a Tokio runtime.
    pub(crate) fn listen() -> Result<Self> {
        // A handler would override `nohup`, so SIGHUP is also left alone if the system cannot tell.
        let hangup = match is_hangup_ignored() {
            Ok(false) => Some(signal(SignalKind::hangup())?),
            Ok(true) | Err(_) => None,
        };
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup,
        })
    }

    /// Waits for a signal. Only the first may be SIGHUP, because a closing terminal sends several.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = async { self.hangup.as_mut()?.recv().await } => {}
        }
        self.hangup = None;
    }
}

/// Sends `message` at the first of the [`Signals`].
pub(crate) fn on_signal<T: Send + 'static>(end: SyncSender<T>, message: T) -> Result<()> {
    on_two_signals(end, message, || {})
}

/// Like [`on_signal`], and calls `on_second` at the second signal.
pub(crate) fn on_two_signals<T: Send + 'static>(
    end: SyncSender<T>,
    message: T,
    on_second: impl FnOnce() + Send + 'static,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut signals = runtime.block_on(async { Signals::listen() })?;
    thread::spawn(move || {
        runtime.block_on(signals.next());
        drop(end.send(message));

        runtime.block_on(signals.next());
        on_second();
    });
    Ok(())
}
