//! Carries a streamed stdin from a task's requester to the job.
//!
//! The host opens the tunnel, and opens it again from the same byte if it breaks. Only
//! [`Frame::End`] gives the job end-of-file. If the requester has lost the input, it stops the run.

use std::io::{self, ErrorKind};

use mesh30k_backoff::Backoff;
use mesh30k_membership::tunnel::Tunnel;
use mesh30k_types::connectivity::Frame;
use tokio::io::split;
use tokio::time::sleep;

use super::{ByteStream, Destination, JobTunnels, frames, write_in_frames};
use crate::executor::DialingJob;
use crate::requester::Task;

const RETRY: Backoff = Backoff::from_millis(50, 2_000);

impl JobTunnels {
    /// The host's end: feeds a job until its input has ended, or it has closed its stdin.
    pub(super) async fn feed(&self, job: &DialingJob) {
        let mut offset = 0;
        let mut failures = 0_u32;
        loop {
            let start = offset;
            match self.feed_from(job, &mut offset).await {
                Ok(()) => return,
                Err(error) => tracing::debug!(%error, offset, "lost the tunnel of a job's stdin"),
            }
            failures = if offset > start {
                0
            } else {
                failures.saturating_add(1)
            };
            sleep(RETRY.delay(failures)).await;
        }
    }

    async fn feed_from(&self, job: &DialingJob, offset: &mut u64) -> io::Result<()> {
        let (requester, run) = job.key;
        let destination = Destination::Stdin {
            run,
            offset: *offset,
        };
        let opened = self.connect(requester, destination).await;
        let Tunnel { mut stream, lease } = opened.map_err(io::Error::other)?;

        // A write to the job is never interrupted, so `offset` is exact.
        loop {
            match lease.guard(|| true, frames::read(&mut stream)).await? {
                Frame::Data(bytes) => {
                    job.run.portal.note_use();
                    if let Err(error) = job.run.stdin.write_all(&bytes).await {
                        tracing::debug!(%error, "a job takes no more stdin");
                        return Ok(());
                    }
                    *offset = offset.saturating_add(bytes.len() as u64);
                }
                Frame::End => {
                    job.run.stdin.end().await;
                    return Ok(());
                }
                _ => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }
}

/// The requester's end: sends a task's stdin from `offset`, until the host closes the tunnel.
pub(super) async fn serve(task: &Task, mut offset: u64, tunnel: impl ByteStream) -> io::Result<()> {
    let (mut reader, mut writer) = split(tunnel);
    let send = async {
        loop {
            let bytes = task.read_stdin(offset).await.map_err(io::Error::other)?;
            if bytes.is_empty() {
                break;
            }
            write_in_frames(&mut writer, Frame::Data, &bytes).await?;
            offset = offset.saturating_add(bytes.len() as u64);
        }
        frames::write(&mut writer, &Frame::End).await?;
        std::future::pending().await
    };

    tokio::select! {
        _closed = frames::read(&mut reader) => Ok(()),
        failed = send => failed,
    }
}
