//! The progress of a model's download, on stderr.

use std::io::{self, IsTerminal as _};

use mesh30k_terminal::{erase_line, percent, prompt};

use crate::output::note;
use crate::units::size;

/// A terminal's progress line is redrawn after this many bytes.
const REDRAW_BYTES: u64 = 1 << 20;
/// Without a terminal, progress is printed after each tenth of the download, but at most once for this many bytes.
const PROGRESS_BYTES_MIN: u64 = 64 << 20;

/// Shows how much of a download has arrived. Dropping it erases its line on a terminal.
pub(super) struct Progress {
    total_bytes: u64,
    shown_bytes: u64,
    is_terminal: bool,
}

impl Progress {
    pub(super) fn new(done_bytes: u64, total_bytes: u64) -> Self {
        Self { total_bytes, shown_bytes: done_bytes, is_terminal: io::stderr().is_terminal() }
    }

    pub(super) fn show(&mut self, done_bytes: u64) {
        let Some(line) = self.advance(done_bytes) else { return };
        if self.is_terminal {
            erase_line();
            prompt(&line);
        } else {
            note(line);
        }
    }

    /// Returns the line to show, if the download has advanced enough since the last one.
    fn advance(&mut self, done_bytes: u64) -> Option<String> {
        let step = if self.is_terminal { REDRAW_BYTES } else { (self.total_bytes / 10).max(PROGRESS_BYTES_MIN) };
        // The total may be only a seller's claim.
        let done_bytes = done_bytes.min(self.total_bytes);
        if done_bytes / step <= self.shown_bytes / step {
            return None;
        }
        self.shown_bytes = done_bytes;
        let share = percent(done_bytes, self.total_bytes);
        Some(format!("  {} of {} ({share})", size(done_bytes), size(self.total_bytes)))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal {
            erase_line();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_gets_one_line_for_each_tenth_and_none_for_a_step_back() {
        let mut progress = Progress { total_bytes: 5 << 30, shown_bytes: 0, is_terminal: false };
        let polled_mib = (0..=6_000_u64).chain([0]);
        let lines: Vec<String> = polled_mib.filter_map(|mib| progress.advance(mib << 20)).collect();
        assert_eq!(lines.len(), 10, "{lines:?}");
        assert_eq!(lines[9], "  5.0 GiB of 5.0 GiB (100.0 %)");
    }
}
