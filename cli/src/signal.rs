//! Ending in good order when asked to.

use std::sync::mpsc::SyncSender;
use std::thread;

use anyhow::Result;
use tokio::signal::unix::{SignalKind, signal};

/// Sends `message` at SIGINT or SIGTERM, which no longer end the process.
pub(crate) fn on_signal<T: Send + 'static>(end: SyncSender<T>, message: T) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listen = |kind| runtime.block_on(async { signal(kind) });
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        });
        drop(end.send(message));
    });
    Ok(())
}
