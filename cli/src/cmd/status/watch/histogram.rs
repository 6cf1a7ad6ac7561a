//! Histogram of release times relative to T. All events use the same bins, so they are easy to
//! compare.

use mesh30k_api::events::EventReport;
use mesh30k_terminal::{Line, Tone, grouped};

use crate::screen::label;

/// Bin edges, in microseconds relative to T. They align with the bucket edges of the node's
/// histogram.
const EDGES_US: [i64; 6] = [-10_000, -2_000, 2_000, 10_000, 50_000, 250_000];
/// Label and style of each bin. A numeric label shows the bin's outer edge. The last bin counts
/// agents that reported no start time.
const BINS: [(&str, Tone); EDGES_US.len() + 2] = [
    ("early", Tone::Warn),
    ("-10 ms", Tone::Good),
    ("T ±2", Tone::Good),
    ("+10 ms", Tone::Good),
    ("+50", Tone::Warn),
    ("+250", Tone::Warn),
    ("later", Tone::Warn),
    ("no time", Tone::Bad),
];
const BIN_COLUMNS: usize = 8;
const EIGHTHS: [&str; 9] = [" ", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

/// Renders `height` lines of labelled bars and the axis. Returns no lines if the window is too
/// narrow.
pub(super) fn histogram(event: &EventReport, columns: usize, height: usize) -> Vec<Line> {
    let axis = BINS.iter().fold(label(Tone::Dim, ""), |line, (name, _)| {
        line.and(Tone::Dim, format!("{name:^BIN_COLUMNS$}"))
    });
    if axis.width() > columns {
        return Vec::new();
    }

    let counts = counts(event);
    let most = counts.into_iter().fold(1, u64::max);
    let rows = (0..height as u64).rev().map(|row| {
        counts
            .iter()
            .zip(BINS)
            .fold(label(Tone::Dim, ""), |line, (agents, (_, tone))| {
                let eighths = agents
                    .saturating_mul(8 * height.saturating_sub(1) as u64)
                    .div_ceil(most);
                if *agents > 0 && row == eighths.div_ceil(8) {
                    return line.and(Tone::Plain, format!("{:^BIN_COLUMNS$}", grouped(*agents)));
                }

                line.and(
                    tone,
                    format!(
                        "{} ",
                        EIGHTHS[eighths.saturating_sub(row * 8).min(8) as usize]
                            .repeat(BIN_COLUMNS - 1)
                    ),
                )
            })
    });
    rows.chain([axis]).collect()
}

fn counts(event: &EventReport) -> [u64; BINS.len()] {
    let mut counts = [0_u64; BINS.len()];
    let mut untimed = event.selected;
    for row in &event.errors {
        let bin = row.from_us.map_or(0, |from_us| {
            EDGES_US.partition_point(|edge| *edge <= from_us)
        });
        counts[bin] = counts[bin].saturating_add(row.count);
        untimed = untimed.saturating_sub(row.count);
    }
    counts[BINS.len() - 1] = untimed;
    counts
}
