//! Signal handling for graceful shutdown.

use std::sync::mpsc::SyncSender;
use std::thread;

use anyhow::Result;
use mesh30k_platform::process::is_hangup_ignored;
use tokio::signal::unix::{SignalKind, signal};

/// Sends `message` on SIGINT, SIGTERM or SIGHUP instead of terminating the process.
pub(crate) fn on_signal<T: Send + 'static>(end: SyncSender<T>, message: T) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listen = |kind| runtime.block_on(async { signal(kind) });
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    // A handler would override `nohup`, so SIGHUP is also left alone if this system cannot tell.
    let handles_hangup = matches!(is_hangup_ignored(), Ok(false));
    let mut hangup = if handles_hangup {
        Some(listen(SignalKind::hangup())?)
    } else {
        None
    };
    thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                Some(()) = async { hangup.as_mut()?.recv().await } => {}
            }
        });
        drop(end.send(message));
    });
    Ok(())
}
