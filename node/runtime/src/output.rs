//! Lines for standard output and standard error. Whoever writes one never waits: nobody may read them, and the disk under them may stand
//! still or be full. What can't be written is lost, and counted.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{LazyLock, OnceLock};
use std::thread;
use std::time::Duration;

use mesh30k_ledger::types::visible;
use prometheus::IntCounter;

use crate::priority::give_way;

/// Lines that may wait to be written.
const WAITING_MAX: usize = 1_024;
/// How long the end of the process waits for its last lines.
const FLUSH_MAX: Duration = Duration::from_millis(500);
/// What follows an escape where `tracing-subscriber` styles a line; none of it hides or moves text.
const STYLES: [&str; 9] = ["[0m", "[1m", "[2m", "[3m", "[31m", "[32m", "[33m", "[34m", "[35m"];

/// Lines of this process that were lost.
#[expect(clippy::expect_used, reason = "the name is a valid one, and it is written here")]
pub static LOST: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Lines for standard output and standard error that could not be written.";
    IntCounter::new("mesh30k_log_lines_lost_total", help).expect("a name of letters")
});

enum Job {
    Write(Vec<u8>),
    /// Says so when everything before it is written.
    Tell(SyncSender<()>),
}

/// The way to one of the two; a thread behind it does the writing and ends with the last clone.
#[derive(Clone)]
pub struct Lines(SyncSender<Job>);

impl Lines {
    /// Begins to write to what `stream` is now.
    ///
    /// # Errors
    /// When the system has no file descriptor or no thread left.
    pub fn to(stream: impl AsFd) -> io::Result<Self> {
        // A file of its own: those of the standard library have locks, which a writer that waits for ever would hold.
        Self::begin(File::from(stream.as_fd().try_clone_to_owned()?))
    }

    #[expect(clippy::disallowed_methods, reason = "a panic here could not be logged")]
    fn begin(out: impl Write + Send + 'static) -> io::Result<Self> {
        let (jobs, waiting) = sync_channel(WAITING_MAX);
        let write = move || {
            give_way();
            write_all(&waiting, out);
        };
        thread::Builder::new().name("output".to_owned()).spawn(write)?;
        Ok(Self(jobs))
    }

    /// Writes a line that has its end.
    fn put(&self, line: Vec<u8>) {
        if self.0.try_send(Job::Write(line)).is_err() {
            LOST.inc();
        }
    }

    /// Writes a line.
    pub fn line(&self, text: &str) {
        self.put(format!("{text}\n").into_bytes());
    }

    /// Waits until what was written before is out, for a moment at most.
    pub fn flush(&self) {
        let (tell, told) = sync_channel(1);
        // Where the queue is full nobody reads.
        if self.0.try_send(Job::Tell(tell)).is_ok() {
            let _ = told.recv_timeout(FLUSH_MAX);
        }
    }
}

fn write_all(waiting: &Receiver<Job>, mut out: impl Write) {
    while let Ok(job) = waiting.recv() {
        match job {
            Job::Write(line) => {
                if out.write_all(one_line(&line).as_bytes()).is_err() {
                    LOST.inc();
                }
            }
            // Who waited may have given up.
            Job::Tell(tell) => drop(tell.try_send(())),
        }
    }
}

/// What a line says, on one line and without what steers a terminal, but for the log's own styles: values of fields come here as strangers
/// wrote them.
fn one_line(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(line));
    let mut parts = text.split('\u{1b}').map(visible);
    let mut shown = parts.next().unwrap_or_default().into_owned();
    for part in parts {
        shown.push_str(if STYLES.iter().any(|style| part.starts_with(style)) { "\u{1b}" } else { "\\u001b" });
        shown.push_str(&part);
    }
    shown + "\n"
}

/// Each call of `write` is a whole line, as `tracing-subscriber` makes them.
impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.put(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Where the log goes, once it is set up.
static LOG: OnceLock<Lines> = OnceLock::new();

/// Has the end of the process wait for what was logged.
pub(crate) fn keep_log(lines: Lines) {
    // Set up once in a process.
    let _ = LOG.set(lines);
}

/// Waits until the log is out, for a moment at most; called before the process ends.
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
    fn lines_come_out_whole_and_in_order() {
        let (mut reader, writer) = io::pipe().unwrap();
        let lines = Lines::to(&writer).unwrap();
        drop(writer);
        (0..1_000).for_each(|n| lines.line(&n.to_string()));
        lines.flush();
        drop(lines);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(
            text.lines().map(|line| line.parse::<u32>().unwrap()).collect::<Vec<_>>(),
            (0..1_000).collect::<Vec<_>>()
        );
    }

    #[test]
    fn one_event_is_one_line_and_steers_nothing() {
        assert_eq!(one_line(b"why=\x1b[2J\x1b[8m\x1b]0;x\x1b"), "why=\\u001b[2J\\u001b[8m\\u001b]0;x\\u001b\n");
        let logged = "\u{1b}[32m INFO\u{1b}[0m refused: x\n2026 INFO all is well \u{202e}\n";
        assert_eq!(
            one_line(logged.as_bytes()),
            "\u{1b}[32m INFO\u{1b}[0m refused: x\\u000a2026 INFO all is well \\u202e\n"
        );
    }

    #[test]
    fn nobody_waits_for_a_reader_and_each_lost_line_is_counted() {
        let before = LOST.get();
        let full = Lines::to(File::options().write(true).open("/dev/full").unwrap()).unwrap();
        (0..10).for_each(|_| full.line("no room"));
        full.flush();
        assert!(LOST.get() >= before + 10);

        let (reader, writer) = io::pipe().unwrap();
        let stuck = Lines::to(&writer).unwrap();
        let line = "x".repeat(4_096);
        let before = LOST.get();
        // Some fit the pipe and some the queue.
        (0..10 * WAITING_MAX).for_each(|_| stuck.line(&line));
        assert!(LOST.get() >= before + 8 * WAITING_MAX as u64, "{} of {} lost", LOST.get() - before, 10 * WAITING_MAX);
        drop(reader);
        stuck.flush();
    }
}
