//! Live output of a running part.
//!
//! Live output is provisional, because the part may start again on another host. At the end, a hash
//! of the printed bytes shows whether they are a prefix of the final output.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;
use std::{io, thread};

use anyhow::Result;
use mesh30k_api::tasks::{LiveFrame, LogSource, PartRow};
use mesh30k_client::tasks::stream_name;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::output::LogStream;

use super::archive::{Archive, ArchiveBytes, copy_exact};
use crate::cmd::task::report::part_label;
use crate::output::note;

/// Maximum number of requests for one stream in one poll, so that endless output does not starve
/// the other streams.
const CHUNKS_MAX: usize = 256;
/// How long [`LivePart::follow`] prints before its caller looks at the task again.
const TURN_MS: u64 = 250;
/// Maximum number of frames that wait to be printed.
const FRAMES_MAX: usize = 4;

/// What has been printed of one part.
pub(crate) struct LivePart {
    pub(crate) stdout: LiveStream,
    pub(crate) stderr: LiveStream,
    chunks_max: usize,
    /// The frames of the open response. A thread reads it, because a suspended node would block
    /// this one without a timeout.
    feed: Option<Receiver<Result<LiveFrame, ClientError>>>,
}

/// What has been printed of one stream.
pub(crate) struct LiveStream {
    stream: LogStream,
    source: Option<LogSource>,
    /// How many bytes have come from `source`.
    received_bytes: u64,
    printed: blake3::Hasher,
    /// If set, a program reads the stream and must not get bytes twice.
    is_piped: bool,
    state: State,
}

enum State {
    Printing,
    /// A further attempt repeats what a pipe has got. This is the hash of its bytes so far.
    Repeating(Box<blake3::Hasher>),
    /// That attempt has written other bytes, so the pipe waits for the result.
    Diverged,
}

impl LivePart {
    pub(crate) fn new(is_stdout_piped: bool) -> Self {
        Self {
            stdout: LiveStream::new(LogStream::Stdout, is_stdout_piped),
            stderr: LiveStream::new(LogStream::Stderr, false),
            chunks_max: CHUNKS_MAX,
            feed: None,
        }
    }

    /// Sets the maximum number of requests for one stream in one poll.
    pub(super) const fn with_chunks_max(mut self, chunks_max: usize) -> Self {
        self.chunks_max = chunks_max;
        self
    }

    /// Returns whether the node is sending the output. It stops as soon as the part ends.
    pub(super) const fn is_following(&self) -> bool {
        self.feed.is_some()
    }

    /// Asks the node for the output of the task's first part, unless it is sending that.
    pub(super) fn connect(&mut self, client: &ApiClient, task: Hash) {
        if self.is_following() {
            return;
        }
        let client = client.clone();
        let offsets = [self.stdout.received_bytes, self.stderr.received_bytes];
        let (sender, feed) = sync_channel(FRAMES_MAX);
        self.feed = Some(feed);
        thread::spawn(move || match client.live_output(&task, 0, offsets) {
            Ok(mut frames) => frames.try_for_each(|frame| sender.send(Ok(frame)).ok()),
            Err(error) => sender.send(Err(error)).ok(),
        });
    }

    /// Passes the output of the task's first part to `print` as it arrives, for one turn or until
    /// the attempt ends.
    pub(super) fn follow(
        &mut self,
        client: &ApiClient,
        task: Hash,
        mut print: impl FnMut(LogStream, &[u8]) -> Result<()>,
    ) -> Result<()> {
        self.connect(client, task);
        let started = monotonic();
        while let Some(feed) = &self.feed
            && let Some(left_ms) = TURN_MS.checked_sub(monotonic().since_ms(started))
        {
            match feed.recv_timeout(Duration::from_millis(left_ms)) {
                Ok(Ok(LiveFrame::Output(LogStream::Stdout, bytes))) => {
                    self.stdout.receive(&bytes, &mut print)?;
                }
                Ok(Ok(LiveFrame::Output(LogStream::Stderr, bytes))) => {
                    self.stderr.receive(&bytes, &mut print)?;
                }
                Ok(Ok(LiveFrame::Source(source))) => {
                    let moves =
                        [&mut self.stdout, &mut self.stderr].map(|it| it.move_to(source, 0));
                    // The response has skipped as many bytes as the earlier attempt had sent.
                    if moves.contains(&true) {
                        self.feed = None;
                        self.connect(client, task);
                    }
                }
                // The node may have reached its limit of followers. An unavailable log only delays
                // the output, because the result contains it too.
                Ok(Err(_)) => {
                    self.feed = None;
                    self.poll(client, &task, 0, &mut print)?;
                }
                Err(RecvTimeoutError::Disconnected) => self.feed = None,
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        Ok(())
    }

    /// Passes the new output to `print`. Returns the reason if the log is unavailable for now.
    pub(crate) fn poll(
        &mut self,
        client: &ApiClient,
        task: &Hash,
        part: u32,
        mut print: impl FnMut(LogStream, &[u8]) -> Result<()>,
    ) -> Result<Option<ClientError>> {
        for live in [&mut self.stdout, &mut self.stderr] {
            for _ in 0..self.chunks_max {
                let chunk = match client.part_log(task, part, live.stream, live.received_bytes) {
                    Ok(chunk) => chunk,
                    Err(error) => return Ok(Some(error)),
                };
                let Some(source) = chunk.source else { break };
                if live.move_to(source, part) {
                    break;
                }

                let bytes = chunk.data.into_bytes()?;
                if bytes.is_empty() {
                    break;
                }
                live.receive(&bytes, &mut print)?;
            }
        }
        Ok(None)
    }

    /// Compares the printed bytes with the part's result, and rewinds each stream that differs.
    /// Returns whether a piped stream has received wrong bytes.
    pub(crate) fn reconcile(
        &mut self,
        client: &ApiClient,
        task: Hash,
        row: &PartRow,
    ) -> Result<bool> {
        if self.stdout.printed_bytes() == 0 && self.stderr.printed_bytes() == 0 {
            return Ok(false);
        }

        let mut archive = Archive::open(client, task, row)?;
        let index = archive.read_index()?;
        let mut is_pipe_wrong = false;
        for (live, bytes) in [
            (&mut self.stdout, index.stdout_bytes),
            (&mut self.stderr, index.stderr_bytes),
        ] {
            if !live.is_prefix_of(&mut archive, bytes)? {
                let name = stream_name(live.stream);
                note(format_args!(
                    "the final {name} of {} differs from its live output, and follows in full",
                    part_label(row)
                ));
                live.printed.reset();
                is_pipe_wrong |= live.is_piped && index.exit.code() == 0;
            }
        }

        Ok(is_pipe_wrong)
    }
}

impl LiveStream {
    fn new(stream: LogStream, is_piped: bool) -> Self {
        Self {
            stream,
            source: None,
            received_bytes: 0,
            printed: blake3::Hasher::new(),
            is_piped,
            state: State::Printing,
        }
    }

    fn printed_bytes(&self) -> u64 {
        self.printed.count()
    }

    /// Reads the final stream of `bytes` bytes, and passes to `print` what has not been printed
    /// yet.
    pub(crate) fn print_rest(
        &self,
        archive: &mut impl ArchiveBytes,
        bytes: u64,
        mut print: impl FnMut(LogStream, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let skipped_bytes = self.printed_bytes().min(bytes);
        archive.skip(skipped_bytes)?;
        let mut left_bytes = bytes - skipped_bytes;
        let mut chunk = Vec::new();
        while left_bytes > 0 {
            chunk.clear();
            copy_exact(archive, left_bytes.min(64 << 10), &mut chunk)?;
            print(self.stream, &chunk)?;
            left_bytes -= chunk.len() as u64;
        }
        Ok(())
    }

    /// Records the attempt from which the log now comes. Returns `true` if the received bytes came
    /// from another attempt, so that the log must be read from its start.
    fn move_to(&mut self, source: LogSource, part: u32) -> bool {
        if self.source.replace(source) == Some(source) || self.received_bytes == 0 {
            return false;
        }

        self.received_bytes = 0;
        let next = if self.is_piped {
            self.state = State::Repeating(Box::default());
            "continues after the bytes that were printed"
        } else {
            self.printed.reset();
            "starts again"
        };
        let name = stream_name(self.stream);
        note(format_args!("part {part} runs again; its {name} {next}"));
        true
    }

    /// Takes the next bytes of the current attempt, and prints those that are due.
    fn receive(
        &mut self,
        mut bytes: &[u8],
        mut print: impl FnMut(LogStream, &[u8]) -> Result<()>,
    ) -> Result<()> {
        self.received_bytes += bytes.len() as u64;
        if let State::Repeating(repeated) = &mut self.state {
            let missing_bytes = self.printed.count() - repeated.count();
            let (old, new) = bytes.split_at(missing_bytes.min(bytes.len() as u64) as usize);
            repeated.update(old);
            bytes = new;
            if repeated.count() == self.printed.count() {
                let is_equal = repeated.finalize() == self.printed.finalize();
                self.state = if is_equal {
                    State::Printing
                } else {
                    State::Diverged
                };
            }
        }

        if matches!(self.state, State::Printing) && !bytes.is_empty() {
            print(self.stream, bytes)?;
            self.printed.update(bytes);
        }
        Ok(())
    }

    /// Skips the final stream of `bytes` bytes, and returns whether it starts with the printed
    /// bytes.
    fn is_prefix_of(&self, archive: &mut impl ArchiveBytes, bytes: u64) -> io::Result<bool> {
        let prefix_bytes = self.printed_bytes().min(bytes);
        let prefix = archive.hash_next(prefix_bytes)?;
        archive.skip(bytes - prefix_bytes)?;
        Ok(self.printed.finalize() == prefix.0)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;

    use super::*;

    const FIRST: LogSource = LogSource {
        host: NodeId(1),
        attempt: 0,
    };
    const SECOND: LogSource = LogSource {
        attempt: 1,
        ..FIRST
    };

    fn printed(text: &str, is_piped: bool) -> LiveStream {
        let mut live = LiveStream::new(LogStream::Stdout, is_piped);
        assert!(!live.move_to(FIRST, 0));
        live.receive(text.as_bytes(), |_, _| Ok(())).unwrap();
        live
    }

    #[test]
    fn result_must_continue_the_live_output() {
        for (result, is_continued) in [("abc", true), ("ab", true), ("a", false), ("xbc", false)] {
            let is_prefix =
                printed("ab", true).is_prefix_of(&mut result.as_bytes(), result.len() as u64);
            assert_eq!(is_prefix.unwrap(), is_continued, "{result}");
        }
    }

    #[test]
    fn pipe_continues_only_if_the_next_attempt_repeats_its_bytes() {
        for (again, expected) in [("abcde", "de"), ("abc", ""), ("ab", ""), ("aXcde", "")] {
            for piece_bytes in 1..=5 {
                let mut live = printed("abc", true);
                assert!(live.move_to(SECOND, 0));
                let mut rest = Vec::new();
                for piece in again.as_bytes().chunks(piece_bytes) {
                    live.receive(piece, |_, bytes| {
                        Ok(io::Write::write_all(&mut rest, bytes)?)
                    })
                    .unwrap();
                }
                assert_eq!(rest, expected.as_bytes(), "{again} in {piece_bytes}s");
            }
        }
    }

    #[test]
    fn pipe_gets_no_byte_twice_after_a_move() {
        for (is_piped, expected) in [(true, "c"), (false, "abc")] {
            let mut live = printed("ab", is_piped);
            assert!(!live.move_to(FIRST, 0) && live.move_to(SECOND, 0));
            let mut rest = Vec::new();
            live.print_rest(&mut b"abc".as_slice(), 3, |_, bytes| {
                Ok(io::Write::write_all(&mut rest, bytes)?)
            })
            .unwrap();
            assert_eq!(rest, expected.as_bytes());
        }
    }
}
