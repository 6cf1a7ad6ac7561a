//! Live output of a running part.
//!
//! Live output is provisional, because the part may start again on another host. At the end, a hash
//! of the printed bytes shows whether they are a prefix of the final output.

use std::io;

use anyhow::Result;
use mesh30k_api::tasks::{LogSource, PartRow};
use mesh30k_client::tasks::stream_name;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_types::output::LogStream;

use super::archive::{Archive, copy_exact};
use crate::cmd::task::report::part_label;
use crate::output::note;

/// Maximum number of requests for one stream in one poll, so that endless output does not starve
/// the other streams.
const CHUNKS_MAX: usize = 256;

/// What has been printed of one part.
pub(crate) struct LivePart {
    pub(crate) stdout: LiveStream,
    pub(crate) stderr: LiveStream,
    chunks_max: usize,
}

/// What has been printed of one stream.
pub(crate) struct LiveStream {
    stream: LogStream,
    source: Option<LogSource>,
    printed: blake3::Hasher,
    /// If set, a second attempt is not printed live, because a program reads the stream and must
    /// not get bytes twice.
    is_piped: bool,
    /// True if a piped stream waits for the result.
    is_paused: bool,
}

impl LivePart {
    pub(crate) fn new(is_stdout_piped: bool) -> Self {
        Self {
            stdout: LiveStream::new(LogStream::Stdout, is_stdout_piped),
            stderr: LiveStream::new(LogStream::Stderr, false),
            chunks_max: CHUNKS_MAX,
        }
    }

    /// Sets the maximum number of requests for one stream in one poll.
    pub(super) const fn with_chunks_max(mut self, chunks_max: usize) -> Self {
        self.chunks_max = chunks_max;
        self
    }

    /// Passes the new output to `print`. Returns the reason if the log is unavailable for now.
    pub(crate) fn poll(
        &mut self,
        client: &ApiClient,
        task: &Hash,
        part: u32,
        mut print: impl FnMut(LogStream, &[u8]) -> Result<()>,
    ) -> Result<Option<ClientError>> {
        for live in [&mut self.stdout, &mut self.stderr]
            .into_iter()
            .filter(|live| !live.is_paused)
        {
            for _ in 0..self.chunks_max {
                let chunk = match client.part_log(task, part, live.stream, live.printed_bytes()) {
                    Ok(chunk) => chunk,
                    Err(error) => return Ok(Some(error)),
                };
                let Some(source) = chunk.source else { break };
                if live.move_to(source) {
                    let next = if live.is_paused {
                        "continues when it ends"
                    } else {
                        "starts again"
                    };
                    note(format_args!(
                        "part {part} runs again; its {} {next}",
                        stream_name(live.stream)
                    ));
                    break;
                }

                let bytes = chunk.data.into_bytes()?;
                if bytes.is_empty() {
                    break;
                }
                print(live.stream, &bytes)?;
                live.printed.update(&bytes);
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
            printed: blake3::Hasher::new(),
            is_piped,
            is_paused: false,
        }
    }

    fn printed_bytes(&self) -> u64 {
        self.printed.count()
    }

    /// Reads the final stream of `bytes` bytes, and passes to `print` what has not been printed
    /// yet.
    pub(crate) fn print_rest(
        &self,
        archive: &mut impl io::Read,
        bytes: u64,
        mut print: impl FnMut(LogStream, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let skipped_bytes = self.printed_bytes().min(bytes);
        copy_exact(archive, skipped_bytes, &mut io::sink())?;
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

    /// Records the attempt from which the log now comes. Returns `true` if the printed bytes came
    /// from another attempt. A piped stream is then paused, and any other restarts.
    fn move_to(&mut self, source: LogSource) -> bool {
        let has_moved = self.source.replace(source) != Some(source) && self.printed_bytes() > 0;
        if has_moved && self.is_piped {
            self.is_paused = true;
        } else if has_moved {
            self.printed.reset();
        }
        has_moved
    }

    /// Reads the final stream of `bytes` bytes, and returns whether it starts with the printed
    /// bytes.
    fn is_prefix_of(&self, archive: &mut impl io::Read, bytes: u64) -> io::Result<bool> {
        let prefix_bytes = self.printed_bytes().min(bytes);
        let mut prefix = blake3::Hasher::new();
        copy_exact(archive, prefix_bytes, &mut prefix)?;
        copy_exact(archive, bytes - prefix_bytes, &mut io::sink())?;
        Ok(prefix.finalize() == self.printed.finalize())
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

    fn printed(text: &str, is_piped: bool) -> LiveStream {
        let mut live = LiveStream::new(LogStream::Stdout, is_piped);
        assert!(!live.move_to(FIRST));
        live.printed.update(text.as_bytes());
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
    fn pipe_gets_no_byte_twice_after_a_move() {
        for (is_piped, expected) in [(true, "c"), (false, "abc")] {
            let mut live = printed("ab", is_piped);
            assert!(
                !live.move_to(FIRST)
                    && live.move_to(LogSource {
                        attempt: 1,
                        ..FIRST
                    })
            );
            let mut rest = Vec::new();
            live.print_rest(&mut b"abc".as_slice(), 3, |_, bytes| {
                Ok(io::Write::write_all(&mut rest, bytes)?)
            })
            .unwrap();
            assert_eq!(rest, expected.as_bytes());
        }
    }
}
