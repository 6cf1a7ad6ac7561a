//! Non-blocking line writer for stdout and stderr.
//!
//! Callers never block, even if the pipe has no reader or the disk is stalled or full. Lines that
//! cannot be written are dropped and counted.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{LazyLock, OnceLock};
use std::thread;
use std::time::Duration;

use mesh30k_ledger::types::visible;
use prometheus::IntCounter;

use crate::priority::lower_thread_priority;

/// Capacity of the line queue.
const WAITING_MAX: usize = 1_024;
/// Maximum time to wait for queued lines when the process exits.
const FLUSH_MAX: Duration = Duration::from_millis(500);
/// ANSI style sequences allowed in log output, without the leading escape character.
/// `tracing-subscriber` emits these, and none of them hides or moves text.
const STYLES: [&str; 9] = [
    "[0m", "[1m", "[2m", "[3m", "[31m", "[32m", "[33m", "[34m", "[35m",
];

/// Number of lines that this process has dropped.
#[expect(clippy::expect_used, reason = "the metric name is a valid constant")]
pub static LOST: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Lines for stdout or stderr that were dropped.";
    IntCounter::new("mesh30k_log_lines_dropped_total", help).expect("the metric name is valid")
});

enum Message {
    Write(Vec<u8>),
    /// Flush marker: signals the sender once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// Non-blocking handle to an output stream. A background thread does the writing and exits when the
/// last clone is dropped.
#[derive(Clone)]
pub struct Lines(SyncSender<Message>);

impl Lines {
    /// Starts a writer thread on a duplicate of the file descriptor of `stream`.
    pub fn to(stream: impl AsFd) -> io::Result<Self> {
        // Use a separate `File`: std's stdout and stderr have locks, which a blocked writer would
        // hold forever.
        Self::begin(File::from(stream.as_fd().try_clone_to_owned()?))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "a panic here could not be logged"
    )]
    fn begin(out: impl Write + Send + 'static) -> io::Result<Self> {
        let (messages, waiting) = sync_channel(WAITING_MAX);
        let write = move || {
            lower_thread_priority();
            write_all(&waiting, out);
        };
        thread::Builder::new()
            .name("output".to_owned())
            .spawn(write)?;
        Ok(Self(messages))
    }

    /// Queues a line that already ends with a newline.
    fn put(&self, line: Vec<u8>) {
        if self.0.try_send(Message::Write(line)).is_err() {
            LOST.inc();
        }
    }

    /// Queues a line for writing.
    pub fn line(&self, text: &str) {
        self.put(format!("{text}\n").into_bytes());
    }

    /// Waits up to 500 ms for all queued lines to be written.
    pub fn flush(&self) {
        let (done_sender, done) = sync_channel(1);
        // Do not wait if the queue is full, because the output is then stalled.
        if self.0.try_send(Message::Flush(done_sender)).is_ok() {
            let _ = done.recv_timeout(FLUSH_MAX);
        }
    }
}

fn write_all(waiting: &Receiver<Message>, mut out: impl Write) {
    while let Ok(message) = waiting.recv() {
        match message {
            Message::Write(line) => {
                if out.write_all(one_line(&line).as_bytes()).is_err() {
                    LOST.inc();
                }
            }
            // The waiter may have timed out.
            Message::Flush(done_sender) => drop(done_sender.try_send(())),
        }
    }
}

/// Escapes newlines and terminal control sequences, except the logger's own styles. This prevents
/// log injection, because field values may come from untrusted peers.
fn one_line(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line));
    let mut parts = text.split('\u{1b}').map(visible);
    let mut escaped = parts.next().unwrap_or_default().into_owned();
    for part in parts {
        escaped.push_str(if STYLES.iter().any(|style| part.starts_with(style)) {
            "\u{1b}"
        } else {
            "\\u001b"
        });
        escaped.push_str(&part);
    }
    escaped + "\n"
}

/// Treats each `write` call as one complete line, which is how `tracing-subscriber` writes.
impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.put(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The log writer, once logging is initialised.
static LOG: OnceLock<Lines> = OnceLock::new();

/// Registers the log writer so that it is flushed on exit.
pub(crate) fn keep_log(lines: Lines) {
    // Logging is initialised only once per process.
    let _ = LOG.set(lines);
}

/// Waits up to 500 ms for queued log lines to be written. Call this before the process exits.
pub fn flush_log() {
    if let Some(log) = LOG.get() {
        log.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read as _;

    #[test]
    fn lines_are_written_whole_and_in_order() {
        let (mut reader, writer) = io::pipe().unwrap();
        let lines = Lines::to(&writer).unwrap();
        drop(writer);
        for n in 0..1_000 {
            lines.line(&n.to_string());
        }
        lines.flush();
        drop(lines);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(
            text.lines()
                .map(|line| line.parse::<u32>().unwrap())
                .collect::<Vec<_>>(),
            (0..1_000).collect::<Vec<_>>()
        );
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            one_line(b"why=\x1b[2J\x1b[8m\x1b]0;x\x1b"),
            "why=\\u001b[2J\\u001b[8m\\u001b]0;x\\u001b\n"
        );
        let logged = "\u{1b}[32m INFO\u{1b}[0m refused: x\n2026 INFO all is well \u{202e}\n";
        assert_eq!(
            one_line(logged.as_bytes()),
            "\u{1b}[32m INFO\u{1b}[0m refused: x\\u000a2026 INFO all is well \\u202e\n"
        );
    }

    #[test]
    fn writer_never_blocks_and_counts_dropped_lines() {
        let before = LOST.get();
        let full = Lines::to(File::options().write(true).open("/dev/full").unwrap()).unwrap();
        for _ in 0..10 {
            full.line("no room");
        }
        full.flush();
        assert!(LOST.get() >= before + 10);

        let (reader, writer) = io::pipe().unwrap();
        let stuck = Lines::to(&writer).unwrap();
        let line = "x".repeat(4_096);
        let before = LOST.get();
        // Some lines fit in the pipe buffer and some in the queue.
        for _ in 0..10 * WAITING_MAX {
            stuck.line(&line);
        }
        assert!(
            LOST.get() >= before + 8 * WAITING_MAX as u64,
            "{} of {} lost",
            LOST.get() - before,
            10 * WAITING_MAX
        );
        drop(reader);
        stuck.flush();
    }
}
