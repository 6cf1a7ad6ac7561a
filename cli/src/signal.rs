//! Signal handling for graceful shutdown.

use std::sync::mpsc::SyncSender;
use std::thread;

use anyhow::Result;
use tokio::signal::unix::{SignalKind, signal};

/// Sends `message` on SIGINT, SIGTERM or SIGHUP instead of terminating the process.
pub(crate) fn on_signal<T: Send + 'static>(end: SyncSender<T>, message: T) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listen = |kind| runtime.block_on(async { signal(kind) });
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = (!is_hangup_ignored()).then(|| listen(SignalKind::hangup())).transpose()?;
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

/// Returns whether SIGHUP is ignored, as it is under `nohup`. Installing a handler would override that.
///
/// SIGHUP is the lowest bit of the `SigIgn` mask.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}
