//! Progress bars with an estimate of the remaining time. They go to stderr.

use std::io::{self, IsTerminal as _};

use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_runtime::clock::monotonic;
use mesh30k_terminal::{erase_line, grouped, prompt};

use crate::output::note;
use crate::units::size;

const BAR_COLUMNS: u64 = 20;
/// The shortest interval between two drawings on a terminal.
const REDRAW_INTERVAL_MS: u64 = 100;
/// An estimate needs at least this much history.
const HISTORY_MIN_MS: u64 = 2_000;

/// The progress of work that advances steadily. A terminal shows it on one line, which is erased
/// when this is dropped. Any other stderr gets a line after each tenth.
pub(crate) struct Progress {
    unit: Unit,
    total: u64,
    /// The amount that was done before this command started, such as the first part of a resumed
    /// download.
    initial: u64,
    started: TimeMs,
    /// What was done at the last line or drawing.
    shown: u64,
    drawn_at: Option<TimeMs>,
}

enum Unit {
    Bytes,
    Questions { model: String },
}

/// Draws a bar of a fixed width. It is full only if all is done.
pub(crate) fn bar(done: u64, total: u64) -> String {
    let filled = done
        .min(total)
        .saturating_mul(BAR_COLUMNS)
        .checked_div(total)
        .unwrap_or(0)
        .min(BAR_COLUMNS);
    "━".repeat(filled as usize) + &"╌".repeat((BAR_COLUMNS - filled) as usize)
}

/// Formats an estimate, rounded up to whole seconds or minutes: `about 4 min left`. The dashboard
/// rounds in the same way.
pub(crate) fn time_left(remaining_ms: u64) -> String {
    let step_ms = if remaining_ms < 60_000 { 1_000 } else { 60_000 };
    format!(
        "about {} left",
        SpanMs(
            remaining_ms
                .div_ceil(step_ms)
                .max(1)
                .saturating_mul(step_ms)
        )
    )
}

/// Replaces the current line of a terminal. The text is cut to fit, because a wrapped line could
/// not be erased.
pub(crate) fn draw(text: &str) {
    let size = rustix::termios::tcgetwinsize(io::stderr())
        .ok()
        .filter(|size| size.ws_col > 0);
    let columns = size.map_or(usize::MAX, |size| usize::from(size.ws_col));
    erase_line();
    prompt(&text.chars().take(columns - 1).collect::<String>());
}

impl Progress {
    pub(crate) fn of_bytes(done_bytes: u64, total_bytes: u64) -> Self {
        Self::new(Unit::Bytes, done_bytes, total_bytes)
    }

    pub(crate) fn of_questions(model: &str, total: usize) -> Self {
        Self::new(
            Unit::Questions {
                model: model.to_owned(),
            },
            0,
            total as u64,
        )
    }

    fn new(unit: Unit, done: u64, total: u64) -> Self {
        Self {
            unit,
            total,
            initial: done,
            started: monotonic(),
            shown: done,
            drawn_at: None,
        }
    }

    /// Shows that this much is done.
    pub(crate) fn show(&mut self, done: u64) {
        // The total may be only a seller's claim.
        let done = done.min(self.total);
        let now = monotonic();
        if !io::stderr().is_terminal() {
            if self.advance_to_next_tenth(done) {
                note(self.describe(done, now.since_ms(self.started)));
            }
        } else if self
            .drawn_at
            .is_none_or(|at| now.since_ms(at) >= REDRAW_INTERVAL_MS)
        {
            self.drawn_at = Some(now);
            draw(&format!(
                "{} {}",
                bar(done, self.total),
                self.describe(done, now.since_ms(self.started))
            ));
        }
    }

    /// Erases the line on a terminal, so that other text can be printed.
    pub(crate) fn hide(&mut self) {
        if self.drawn_at.take().is_some() {
            erase_line();
        }
    }

    fn advance_to_next_tenth(&mut self, done: u64) -> bool {
        // Short work needs no lines in a log.
        let step_min = match self.unit {
            Unit::Bytes => 64 << 20,
            Unit::Questions { .. } => 10,
        };
        let step = (self.total / 10).max(step_min);
        let has_passed = done / step > self.shown / step;
        self.shown = self.shown.max(done);
        has_passed
    }

    fn describe(&self, done: u64, elapsed_ms: u64) -> String {
        let amount = match &self.unit {
            Unit::Bytes => format!("{} of {}", size(done), size(self.total)),
            Unit::Questions { model } => format!(
                "{model}: {} of {} questions",
                grouped(done),
                grouped(self.total)
            ),
        };

        let left = u128::from(self.total - done);
        let remaining_ms =
            (u128::from(elapsed_ms) * left).checked_div(done.saturating_sub(self.initial).into());
        match remaining_ms.and_then(|ms| u64::try_from(ms).ok()) {
            Some(remaining_ms) if left > 0 && elapsed_ms >= HISTORY_MIN_MS => {
                format!("{amount}, {}", time_left(remaining_ms))
            }
            _ => amount,
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.hide();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_gets_one_line_for_each_tenth_and_none_for_a_step_back() {
        let mut progress = Progress::of_bytes(0, 5 << 30);
        let polled_mib = (0..=5_120_u64).chain([0, 5_120]);
        assert_eq!(
            polled_mib
                .filter(|mib| progress.advance_to_next_tenth(mib << 20))
                .count(),
            10
        );
    }

    #[test]
    fn resumed_download_is_estimated_from_its_own_speed() {
        let progress = Progress::of_bytes(3 << 30, 5 << 30);
        assert_eq!(
            progress.describe(4 << 30, 30_000),
            "4.0 GiB of 5.0 GiB, about 30 s left"
        );
        assert_eq!(progress.describe(3 << 30, 30_000), "3.0 GiB of 5.0 GiB");
    }

    #[test]
    fn bar_is_full_only_at_the_end() {
        assert_eq!(bar(99_999, 100_000), "━━━━━━━━━━━━━━━━━━━╌");
        assert_eq!(bar(3, 3), "━━━━━━━━━━━━━━━━━━━━");
        assert_eq!(bar(0, 0), "╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌╌");
    }
}
