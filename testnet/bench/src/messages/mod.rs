//! Message benchmark (`bench messages`): measures message throughput in two ways.
//!
//! - [`deciding`] times decoding, the cluster lead's state machine and encoding on one core, without sockets.
//! - [`linking`] sends the same frames between processes, over mesh lanes ([`link_mesh`]) and over NATS
//!   ([`link_nats`]).
//!
//! [`run`] repeats both and returns a [`MessagesReport`].

pub mod child;
pub mod deciding;
pub mod frames;
pub mod link_mesh;
pub mod link_nats;
pub mod linking;

use std::time::Duration;

use anyhow::Result;
use mesh30k_terminal::{grouped, table};
use serde::Serialize;

pub use self::child::ChildConfig;
use self::child::TransportKind;
pub use self::deciding::Rate;
pub use self::linking::LinkRate;
use crate::tools::median;

/// Options of `bench messages`.
#[derive(Clone, Copy, Debug)]
pub struct MessagesOptions {
    /// Duration of each transport measurement.
    pub duration: Duration,
    /// Number of runs; the median is reported.
    pub runs: usize,
    /// Measure only single-core processing.
    pub core_only: bool,
}

/// The results of all runs.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MessagesReport {
    /// Single-core throughput, one entry per run.
    pub decided: Vec<Vec<Rate>>,
    /// Throughput between processes, one entry per run.
    pub carried: Vec<Vec<LinkRate>>,
}

/// Runs the benchmark.
///
/// # Errors
/// Fails if any measured operation fails, because the results would be invalid.
pub fn run(options: &MessagesOptions, mut progress: impl FnMut(&str)) -> Result<MessagesReport> {
    let mut report = MessagesReport::default();
    for run in 1..=options.runs {
        progress(&format!("run {run} of {}", options.runs));
        report.decided.push(deciding::rates()?);
        if !options.core_only {
            report.carried.push(linking::rates(options.duration, &mut progress)?);
        }
    }
    Ok(report)
}

impl MessagesReport {
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!(
            "processed on one core (decode, handle, encode), one message per agent; median of {} runs",
            self.decided.len()
        )];
        lines.extend(table(&["kind", "per frame", "messages/s"], &[1, 2], self.decided_rows()));
        if self.carried.iter().any(|run| !run.is_empty()) {
            lines.push(format!("sent between processes; median of {} runs", self.carried.len()));
            let headings = ["transport", "processes", "per frame", "messages/s", "frames/s", "CPU, cores"];
            lines.extend(table(&headings, &[1, 2, 3, 4, 5], self.carried_rows()));
            if !self.carried.iter().flatten().any(|rate| rate.carrier == TransportKind::Nats) {
                lines.push(
                    "nats-server is not installed; skipping the comparison. Install it with `apt-get install \
                     nats-server`."
                        .to_owned(),
                );
            }
        }
        lines
    }

    fn decided_rows(&self) -> Vec<Vec<String>> {
        let Some(first) = self.decided.first() else { return Vec::new() };
        let row = |(at, rate): (usize, &Rate)| {
            let samples = self.decided.iter().filter_map(|run| run.get(at)).map(Rate::per_s).collect();
            vec![rate.kind.to_owned(), rate.per_frame.to_string(), grouped(median(samples) as u64)]
        };
        first.iter().enumerate().map(row).collect()
    }

    fn carried_rows(&self) -> Vec<Vec<String>> {
        let Some(first) = self.carried.first() else { return Vec::new() };
        let row = |(at, rate): (usize, &LinkRate)| {
            let of = |value: fn(&LinkRate) -> f64| {
                median(self.carried.iter().filter_map(|run| run.get(at)).map(value).collect())
            };
            vec![
                rate.carrier.to_string(),
                rate.processes.to_string(),
                rate.per_frame.to_string(),
                grouped(of(|rate| rate.messages_per_s) as u64),
                grouped(of(|rate| rate.frames_per_s) as u64),
                format!("{:.2}", of(|rate| rate.cpu_ppm as f64) / 1e6),
            ]
        };
        first.iter().enumerate().map(row).collect()
    }
}
