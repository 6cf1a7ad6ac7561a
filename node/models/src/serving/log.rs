//! The log of one model: what the node did with it, and what its servers wrote.

use std::collections::VecDeque;
use std::sync::Arc;

use mesh30k_agents::one_line;
use mesh30k_api::agents::LogRow;
use mesh30k_ledger::types::TimeMs;
use mesh30k_tasks::now;
use parking_lot::Mutex;

/// Maximum numbers of the node's own lines and of server output. They are separate, because
/// llama.cpp writes a dozen lines per request, which must not push out a crash report.
const EVENTS_MAX: usize = 300;
const OUTPUT_MAX: usize = 500;
/// The last lines of a server that has failed are kept like events.
const LAST_LINES: usize = 24;

/// A ring buffer of lines. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct ModelLog(Arc<Mutex<Lines>>);

/// Each line has a sequence number, by which events and output are merged.
#[derive(Default)]
struct Lines {
    count: u64,
    events: VecDeque<(u64, LogRow)>,
    output: VecDeque<(u64, LogRow)>,
    /// The number of the last event. Later output comes from one server.
    last_event: u64,
    crashed_at: Option<TimeMs>,
}

impl ModelLog {
    /// Adds a line from the node.
    pub(super) fn note(&self, text: &str) {
        let mut lines = self.0.lock();
        let line = lines.next(&format!("mesh30k: {text}"));
        lines.last_event = line.0;
        push(&mut lines.events, line, EVENTS_MAX);
    }

    /// Adds a line from a server.
    pub(super) fn add_output(&self, text: &str) {
        let mut lines = self.0.lock();
        let line = lines.next(text.trim_end());
        push(&mut lines.output, line, OUTPUT_MAX);
    }

    /// Keeps the last lines of a server that has failed, and returns them.
    pub(super) fn keep_last_output(&self) -> Vec<String> {
        let lines = &mut *self.0.lock();
        let recent = lines
            .output
            .iter()
            .rev()
            .take(LAST_LINES)
            .take_while(|(number, _)| *number > lines.last_event);
        let last = lines.output.split_off(lines.output.len() - recent.count());
        let texts = last.iter().map(|(_, row)| row.text.clone()).collect();
        for line in last {
            push(&mut lines.events, line, EVENTS_MAX);
        }
        texts
    }

    /// Records that a loaded server has exited or hung.
    pub(super) fn on_crashed(&self, how: &str) {
        self.keep_last_output();
        self.note(&format!("the server crashed: {how}"));
        self.0.lock().crashed_at = Some(now());
    }

    pub(super) fn crashed_at(&self) -> Option<TimeMs> {
        self.0.lock().crashed_at
    }

    /// Returns all lines, the oldest first.
    pub(super) fn rows(&self) -> Vec<LogRow> {
        let lines = self.0.lock();
        let mut all: Vec<_> = lines.events.iter().chain(&lines.output).collect();
        all.sort_by_key(|(number, _)| *number);
        all.into_iter().map(|(_, row)| row.clone()).collect()
    }
}

impl Lines {
    fn next(&mut self, text: &str) -> (u64, LogRow) {
        self.count += 1;
        (
            self.count,
            LogRow {
                at: now(),
                text: one_line(text),
            },
        )
    }
}

fn push(lines: &mut VecDeque<(u64, LogRow)>, line: (u64, LogRow), lines_max: usize) {
    lines.push_back(line);
    if lines.len() > lines_max {
        lines.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_and_its_last_lines_outlast_the_output_of_the_next_server() {
        let log = ModelLog::default();
        log.add_output("from an earlier server");
        log.note("loaded");
        log.add_output("out of memory\n");
        log.on_crashed("signal 9");
        for _ in 0..2 * OUTPUT_MAX {
            log.add_output("request");
        }
        let texts: Vec<String> = log.rows().into_iter().map(|row| row.text).collect();
        assert_eq!(
            texts[..4],
            [
                "mesh30k: loaded",
                "out of memory",
                "mesh30k: the server crashed: signal 9",
                "request"
            ]
        );
        assert_eq!(texts.len(), 3 + OUTPUT_MAX);
    }
}
