//! Carries the connections that a job opens: to its submitter's gateway, and to the other ranks of
//! its task. It also starts to feed a streamed stdin.

use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_membership::tunnel::Tunnel;
use mesh30k_native::Dial;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_wire::{RankRun, RunKey};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::{Destination, JobTunnel, JobTunnels, frames};
use crate::executor::{DialingJob, LiveRun};

/// How long a job's `connect` waits for a member that is offline or busy, or for a rank that is
/// just starting.
const DIAL_WAIT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl JobTunnels {
    /// Serves each job that the executor announces, until the node stops.
    pub(crate) async fn serve_dialing_jobs(
        self: &Arc<Self>,
        jobs: &mut mpsc::Receiver<DialingJob>,
    ) {
        while let Some(Some(job)) = self
            .services()
            .shutdown
            .run_until_cancelled(jobs.recv())
            .await
        {
            if job.streams_stdin {
                let tunnels = Arc::clone(self);
                let fed = job.clone();
                let feed = Box::pin(async move { tunnels.feed(&fed).await });
                let ended = job.run.ended.clone();
                spawn("job-stdin", ended.run_until_cancelled_owned(feed));
            }
            if job.connectivity.is_dialing() {
                spawn("job-dials", Box::pin(Arc::clone(self).serve_job(job)));
            }
        }
    }

    /// Returns the run of each rank. The requester is asked once, and may go offline afterwards.
    pub(super) async fn ranks_of<'a>(
        &self,
        key: RunKey,
        run: &'a LiveRun,
    ) -> Result<&'a [RankRun], Failure> {
        let (requester, id) = key;
        let ask = || self.tasks.ask_for_ranks(requester, id);
        Ok(run.ranks.get_or_try_init(ask).await?)
    }

    async fn serve_job(self: Arc<Self>, job: DialingJob) {
        let learn_ranks = async {
            if job.connectivity.ranks.is_some() {
                job.run.scheduled().await;
                // If this fails, the first connection asks again.
                if let Err(error) = self.ranks_of(job.key, &job.run).await {
                    tracing::debug!(%error, "cannot get the ranks of a job yet");
                }
            }
            std::future::pending().await
        };

        let serve_dials = async {
            while let Some(dial) = job.run.portal.next_dial().await {
                let carried = Box::pin(Arc::clone(&self).carry(job.clone(), dial));
                spawn("job-tunnel", async move {
                    if let Err(error) = carried.await {
                        tracing::debug!(%error, "a job's connection ended");
                    }
                });
            }
        };

        tokio::select! {
            () = serve_dials => {}
            () = learn_ranks => {}
        }
    }

    async fn carry(self: Arc<Self>, job: DialingJob, dial: Dial) -> io::Result<()> {
        let opened = async {
            Ok((
                job.run.acquire_tunnel_permit()?,
                self.open_with_retries(&job, dial.address).await?,
            ))
        };
        let (_permit, Tunnel { stream, lease }) = match opened.await {
            Ok(opened) => opened,
            Err(failure) => {
                dial.refuse(&failure).await;
                return Err(io::Error::other(failure));
            }
        };
        let socket = dial.accept().await.map_err(io::Error::other)?;
        lease
            .guard(|| true, frames::carry_socket(socket, stream, || {}))
            .await
    }

    async fn open_with_retries(
        &self,
        job: &DialingJob,
        address: SocketAddrV4,
    ) -> Result<JobTunnel, Failure> {
        let deadline = Instant::now() + DIAL_WAIT;
        loop {
            match self.open_to(job, address).await {
                Err(Failure {
                    code: FailureCode::Unavailable | FailureCode::Busy,
                    ..
                }) if Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                opened => return opened,
            }
        }
    }

    async fn open_to(&self, job: &DialingJob, address: SocketAddrV4) -> Result<JobTunnel, Failure> {
        let (requester, own) = job.key;
        let Some(rank) = job.connectivity.rank_at(*address.ip()) else {
            return self
                .connect(requester, Destination::Gateway { run: own })
                .await;
        };
        let ranks = self.ranks_of(job.key, &job.run).await?;
        let &(host, run) = ranks
            .get(rank as usize)
            .ok_or_else(|| Failure::failed("the requester lists too few ranks"))?;
        self.connect(
            host,
            Destination::Rank {
                requester,
                run,
                from: own.part,
                port: address.port(),
            },
        )
        .await
    }
}
