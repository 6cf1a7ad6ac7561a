//! Carries the live stdout and stderr of a run from its host to a client of its requester.
//!
//! The job's write wakes the host, and a slow client slows the tunnel down. The job itself never
//! waits, because it writes to files.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, stream};
use mesh30k_api::tasks::{LiveFrame, LogSource};
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_wire::RunKey;
use mesh30k_types::connectivity::Frame;
use mesh30k_types::output::LogStream;
use tokio::io::split;
use tokio::time::sleep;

use super::{ByteStream, Destination, JobTunnel, JobTunnels, frames, write_in_frames};
use crate::executor::Executor;
use crate::requester::Task;

/// The pause after an error. On a public network, which has no tunnels, it is also the interval at
/// which a silent job is polled.
const PAUSE: Duration = Duration::from_millis(250);
/// Maximum size of one read from a spool.
const SPOOLED_BYTES_MAX: usize = 512 << 10;
const STREAMS: [LogStream; 2] = [LogStream::Stdout, LogStream::Stderr];

/// A client's position in the output of one run.
struct Follower {
    tunnels: Arc<JobTunnels>,
    task: Task,
    host: NodeId,
    run: RunId,
    /// The number of bytes of stdout and of stderr that the client has.
    offsets: [u64; 2],
    tunnel: Option<JobTunnel>,
}

impl JobTunnels {
    /// Waits until a native part has a run, and yields its output from `offsets` until it ends or
    /// is replaced. The caller must have checked that its client may read the task.
    pub fn follow(
        self: &Arc<Self>,
        task: Task,
        part: u32,
        offsets: [u64; 2],
    ) -> impl Stream<Item = Vec<LiveFrame>> + Send + use<> {
        let tunnels = Arc::clone(self);
        stream::unfold(None, move |follower: Option<Follower>| {
            let tunnels = Arc::clone(&tunnels);
            let task = task.clone();
            Box::pin(async move {
                if let Some(mut follower) = follower {
                    return Some((follower.next().await?, Some(follower)));
                }

                let (host, run) = task.next_shown_run(part, None).await?;
                let attempt = run.attempt;
                let follower = Follower {
                    tunnels,
                    task,
                    host,
                    run,
                    offsets,
                    tunnel: None,
                };
                let source = LiveFrame::Source(LogSource { host, attempt });
                Some((vec![source], Some(follower)))
            })
        })
    }
}

impl Follower {
    /// Waits for more output. Returns `None` once the part no longer shows this run.
    async fn next(&mut self) -> Option<Vec<LiveFrame>> {
        let task = self.task.clone();
        let output = tokio::select! {
            biased;
            _ = task.next_shown_run(self.run.part, Some((self.host, self.run))) => return None,
            output = self.read_with_retries() => output,
        };

        let mut frames = Vec::new();
        for ((stream, offset), bytes) in STREAMS.into_iter().zip(&mut self.offsets).zip(output) {
            *offset = offset.saturating_add(bytes.len() as u64);
            if !bytes.is_empty() {
                frames.push(LiveFrame::Output(stream, bytes));
            }
        }
        Some(frames)
    }

    async fn read_with_retries(&mut self) -> [Vec<u8>; 2] {
        loop {
            match self.read().await {
                Ok(output) if output.iter().any(|bytes| !bytes.is_empty()) => return output,
                Ok(_) => {}
                // The result has the output too, so this only delays it.
                Err(error) => tracing::debug!(host = %self.host, %error, "cannot follow a run"),
            }
            sleep(PAUSE).await;
        }
    }

    async fn read(&mut self) -> io::Result<[Vec<u8>; 2]> {
        let context = self.tunnels.tasks.context();
        if self.host == context.services.me() {
            let key = (self.host, self.run);
            return context.executor.next_output(key, self.offsets).await;
        }
        if !context.services.kind().is_membership_closed() {
            return self.poll().await;
        }

        // The tunnel is put back only after a whole frame.
        let mut tunnel = match self.tunnel.take() {
            Some(tunnel) => tunnel,
            None => match self.read_spooled().await {
                Some(output) => return Ok(output),
                None => self.open().await?,
            },
        };
        let frame = frames::read(&mut tunnel.stream);
        let output = match tunnel.lease.guard(|| true, frame).await? {
            Frame::Data(bytes) => [bytes, Vec::new()],
            Frame::Stderr(bytes) => [Vec::new(), bytes],
            _ => return Err(ErrorKind::InvalidData.into()),
        };
        self.tunnel = Some(tunnel);

        let run = (self.host, self.run);
        for ((stream, offset), bytes) in STREAMS.into_iter().zip(self.offsets).zip(&output) {
            self.task.spool(run, stream, offset, bytes).await;
        }
        Ok(output)
    }

    async fn open(&mut self) -> io::Result<JobTunnel> {
        let destination = Destination::Output {
            run: self.run,
            offsets: self.offsets,
        };
        let opened = Box::pin(self.tunnels.connect(self.host, destination)).await;
        opened.map_err(io::Error::other)
    }

    async fn read_spooled(&mut self) -> Option<[Vec<u8>; 2]> {
        let run = (self.host, self.run);
        let task = &self.task;
        let [stdout, stderr] = self.offsets;
        let read = |stream, offset| task.read_spooled(run, stream, offset, SPOOLED_BYTES_MAX);
        match read(LogStream::Stderr, stderr).await {
            Some(bytes) => Some([Vec::new(), bytes]),
            None => Some([read(LogStream::Stdout, stdout).await?, Vec::new()]),
        }
    }

    async fn poll(&mut self) -> io::Result<[Vec<u8>; 2]> {
        let [stdout, stderr] = self.offsets;
        let task = &self.task;
        let output = tokio::try_join!(
            task.live_log(self.host, self.run, LogStream::Stdout, stdout),
            task.live_log(self.host, self.run, LogStream::Stderr, stderr),
        );
        output.map(Into::into).map_err(io::Error::other)
    }
}

/// The host's end: sends a run's output from `offsets`, until the requester closes the tunnel.
pub(super) async fn serve(
    executor: &Executor,
    key: RunKey,
    mut offsets: [u64; 2],
    tunnel: impl ByteStream,
) -> io::Result<()> {
    let (mut reader, mut writer) = split(tunnel);
    let send = async {
        loop {
            let output = executor.next_output(key, offsets).await?;
            let kinds = [Frame::Data as fn(_) -> _, Frame::Stderr];
            for ((kind, offset), bytes) in kinds.into_iter().zip(&mut offsets).zip(output) {
                write_in_frames(&mut writer, kind, &bytes).await?;
                *offset = offset.saturating_add(bytes.len() as u64);
            }
        }
    };

    tokio::select! {
        _closed = frames::read(&mut reader) => Ok(()),
        failed = send => failed,
    }
}
