//! The timed start of a held run. The worker keeps the time, so a busy node does not delay it.

use mesh30k_platform::launch::BootTimeUs;

use crate::error::SandboxError;
use crate::gate::StartGate;
use crate::pool::Grant;
use crate::process::{Process, violation};
use crate::protocol::Reply;
use crate::timer::Timer;

/// Passes the start time to a worker that is ready, and records its start. The wait does not count
/// against `timer`.
pub(crate) async fn start(
    process: &mut Process,
    gate: &StartGate,
    grant: &Grant,
    timer: &mut Timer,
) -> Result<(), SandboxError> {
    let progress = gate
        .progress()
        .filter(|progress| !progress.borrow().is_ready);
    let progress =
        progress.ok_or_else(|| violation("it waits for a start time that it does not need"))?;
    progress.send_modify(|progress| progress.is_ready = true);

    let reply = async {
        let at = progress
            .subscribe()
            .wait_for(|progress| progress.at.is_some())
            .await
            .ok()
            .and_then(|it| it.at);
        let at =
            at.ok_or_else(|| SandboxError::NotStarted("the job got no start time".to_owned()))?;
        timer.limit(process.send(&at.0)).await?;
        tokio::time::sleep(at.remaining()).await;
        timer.limit(process.receive()).await
    };

    // A WASI program has no effects, so a freeze may win even if the worker has just woken.
    let reply = tokio::select! {
        biased;
        () = gate.frozen() => return Err(SandboxError::NotStarted("the job was frozen before its start".to_owned())),
        reply = reply => reply?,
        () = grant.preempted() => {
            return Err(SandboxError::NotStarted("the host's owner took the job's core before its start".to_owned()));
        }
    };

    let Reply::Started { boot_us } = reply else {
        return Err(violation(format!("{reply:?}")));
    };
    progress.send_modify(|progress| progress.started = Some(BootTimeUs(boot_us)));
    Ok(())
}
