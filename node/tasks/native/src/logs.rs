//! Access to the stdout and stderr of a part that is running, or that has stopped without an output
//! archive.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_types::output::LogStream;
use tokio::sync::{Notify, watch};

use crate::part_dir::log_path;

/// Maximum size of a [`Tail`], in bytes.
pub const TAIL_BYTES_MAX: usize = 16 << 10;

/// The logs of one run. They are empty before it starts, and again after it has moved them into its
/// output archive.
#[derive(Clone, Debug, Default)]
pub struct Logs {
    /// It also counts as changed whenever the helper reports new output.
    source: watch::Sender<Source>,
    /// Notified by a reader that waits for new output.
    wanted: Arc<Notify>,
}

#[derive(Clone, Debug, Default)]
enum Source {
    #[default]
    Empty,
    /// The path of the files, without their extension.
    Live(PathBuf),
    Stopped(Tails),
}

/// The end of one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// Number of earlier bytes.
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// The ends of both streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tails {
    pub stdout: Tail,
    pub stderr: Tail,
}

/// Saves the tails when it is dropped.
struct SaveTails<'a>(&'a Logs);

impl Logs {
    /// Serves the logs at `stem` while `run` is in progress. If this future is dropped, it keeps
    /// their tails.
    pub(crate) async fn follow<T>(&self, stem: PathBuf, run: impl Future<Output = T>) -> T {
        self.source.send_replace(Source::Live(stem));
        let run = std::pin::pin!(run);
        // Dropping `run` makes the helper remove the files. The guard is declared later, so it is
        // dropped first.
        let _save = SaveTails(self);
        let outcome = run.await;
        self.source.send_replace(Source::Empty);
        outcome
    }

    /// Returns up to `max_bytes` of a running part's stream, starting at `offset`.
    ///
    /// # Errors
    /// Fails if the log exists but cannot be read.
    pub fn read(&self, stream: LogStream, offset: u64, max_bytes: usize) -> io::Result<Vec<u8>> {
        let Source::Live(stem) = self.source.borrow().clone() else {
            return Ok(Vec::new());
        };
        Ok(read_from(&stem, stream, |length| offset.min(length), max_bytes)?.bytes)
    }

    /// Returns a future that waits for output that a [`Self::read`] after this call would miss. It
    /// may also end without any.
    pub fn growth(&self) -> impl Future<Output = ()> {
        let mut changes = self.source.subscribe();
        async move {
            self.wanted.notify_one();
            // This cannot fail, because `self` holds the sender.
            _ = changes.changed().await;
        }
    }

    /// Waits until a reader waits for new output.
    pub(crate) async fn wanted(&self) {
        self.wanted.notified().await;
    }

    pub(crate) fn report_growth(&self) {
        self.source.send_modify(|_| {});
    }

    /// Returns the ends of the streams of a running or stopped part.
    ///
    /// # Errors
    /// Fails if a log exists but cannot be read.
    pub fn tails(&self) -> io::Result<Option<Tails>> {
        let Source::Live(stem) = self.source.borrow().clone() else {
            return Ok(self.saved_tails());
        };
        let start = |length: u64| length.saturating_sub(TAIL_BYTES_MAX as u64);
        let stdout = read_from(&stem, LogStream::Stdout, start, TAIL_BYTES_MAX)?;
        let stderr = read_from(&stem, LogStream::Stderr, start, TAIL_BYTES_MAX)?;
        // The part may have been stopped, and its files removed, during the reads.
        Ok(self.saved_tails().or(Some(Tails { stdout, stderr })))
    }

    /// Returns the ends of the streams of a stopped part. It performs no I/O.
    pub fn saved_tails(&self) -> Option<Tails> {
        if let Source::Stopped(tails) = &*self.source.borrow() {
            Some(tails.clone())
        } else {
            None
        }
    }
}

impl Drop for SaveTails<'_> {
    // A drop cannot wait for another thread, so this blocks for two small reads.
    fn drop(&mut self) {
        let Self(logs) = self;
        match logs.tails() {
            Ok(tails) => drop(
                logs.source
                    .send_replace(tails.map_or(Source::Empty, Source::Stopped)),
            ),
            Err(error) => {
                tracing::warn!(rate_limited = true, %error, "cannot keep the logs of a stopped job")
            }
        }
    }
}

/// Reads a stream from the offset that `start` chooses for its length.
fn read_from(
    stem: &Path,
    stream: LogStream,
    start: impl Fn(u64) -> u64,
    max_bytes: usize,
) -> io::Result<Tail> {
    let mut file = match File::open(log_path(stem, stream)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Tail::default()),
        opened => opened?,
    };
    let offset = file.seek(SeekFrom::Start(start(file.metadata()?.len())))?;
    let mut bytes = Vec::new();
    file.take(max_bytes as u64).read_to_end(&mut bytes)?;
    Ok(Tail { offset, bytes })
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn tails_are_saved_before_a_dropped_run_removes_its_files() {
        let temp = tempfile::tempdir().unwrap();
        let stem = temp.path().join("0");
        std::fs::write(
            log_path(&stem, LogStream::Stderr),
            vec![b'e'; TAIL_BYTES_MAX + 3],
        )
        .unwrap();
        let logs = Logs::default();
        let mut run = Box::pin(logs.follow(stem, async move {
            let _removed_on_drop = temp;
            std::future::pending::<()>().await;
        }));
        assert!(
            run.as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        drop(run);
        let stderr = Tail {
            offset: 3,
            bytes: vec![b'e'; TAIL_BYTES_MAX],
        };
        assert_eq!(
            logs.saved_tails(),
            Some(Tails {
                stdout: Tail::default(),
                stderr
            })
        );
    }
}
