//! The host's end of a tunnel to a worker: a job that stays alive, and takes calls from its client.
//!
//! A worker holds its cores between calls. So the host tells the client who waits for them, and the
//! client then ends the worker.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use mesh30k_sandbox::Pool;
use mesh30k_tasks_wire::RunKey;
use mesh30k_types::connectivity::{Frame, Waiters};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};

use super::{ByteStream, frames};
use crate::executor::{Executor, LiveRun};

/// How long the host waits for a worker that is starting. Each further attempt costs the client
/// round trips.
const START_WAIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The longest time until the client learns of a waiter.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A notice is repeated after this many checks, so that the client notices a silent host.
const CHECKS_PER_HEARTBEAT: u32 = 20;

/// Connects to a run's worker, and waits briefly for one that is starting.
pub(super) async fn connect(
    executor: &Executor,
    key: RunKey,
) -> Result<(UnixStream, Arc<LiveRun>), Failure> {
    let deadline = Instant::now() + START_WAIT;
    loop {
        let attempt = async {
            let run = executor.reachable_run(key)?;
            Ok((run.portal.connect_to_worker().await?, run))
        };
        match attempt.await {
            Err(Failure {
                code: FailureCode::Unavailable | FailureCode::Absent,
                ..
            }) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            connected => return connected,
        }
    }
}

/// Carries the calls and their replies, and adds the notices of waiters.
pub(super) async fn serve(
    socket: UnixStream,
    tunnel: impl ByteStream,
    run: &LiveRun,
    pool: &Pool,
) -> io::Result<()> {
    let notices = stream::unfold(Waiters::Nobody, |reported| async move {
        let waiters = next_notice(run, pool, reported).await;
        Some((Frame::Waiters(waiters), waiters))
    });
    frames::carry_with_notices(socket, tunnel, notices, || run.portal.note_use()).await
}

/// Waits until the waiters differ from the reported ones, or a heartbeat is due.
async fn next_notice(run: &LiveRun, pool: &Pool, reported: Waiters) -> Waiters {
    for _ in 0..CHECKS_PER_HEARTBEAT {
        sleep(CHECK_INTERVAL).await;
        let Some(ticket) = run.ticket.get() else {
            continue;
        };

        let waiters = pool.waiters_for(*ticket);
        if waiters != reported {
            tracing::debug!(?waiters, "the waiters for a worker have changed");
            return waiters;
        }
    }
    reported
}
