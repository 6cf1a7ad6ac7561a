//! The limits of each part, which `mesh30k run` sets and `mesh30k task retry` changes.

use anyhow::{Result, bail};
use clap::{Args, value_parser};
use mesh30k_api::tasks::NewLimits;
use mesh30k_types::native::ResourceRequest;
use mesh30k_types::output::Exit;

use super::quantity;
use crate::when::Span;

/// A smaller `--memory` for a native job is taken for a missing unit: in Slurm, a plain number
/// means MiB.
const MEMORY_BYTES_MIN: u64 = 1 << 20;

#[derive(Args)]
pub(super) struct LimitArgs {
    /// Reserve this many cores for each part of a native job [default for a new task: 1]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = "Resources")]
    pub(super) cpus: Option<u32>,
    /// Limit the memory of each part
    /// [default for a new task: the host's memory per core times --cpus, or 1GiB for WebAssembly]
    #[arg(long, value_name = "SIZE", value_parser = quantity::parse_bytes, help_heading = "Resources")]
    pub(super) memory: Option<u64>,
    /// Reserve this much memory on one GPU, which other jobs may share, instead of a whole GPU.
    #[arg(long, value_name = "SIZE", value_parser = quantity::parse_bytes, help_heading = "Resources")]
    pub(super) gpu_memory: Option<u64>,
    /// Stop each part of a native job after it has run for this time, such as 90s or 2h.
    #[arg(long, value_name = "DURATION", help_heading = "Resources")]
    pub(super) time: Option<Span>,
    /// Limit the stdout, stderr and files of each part, in total
    /// [default for a new task: the host's limit, or 256MiB for WebAssembly]
    #[arg(long, value_name = "SIZE", value_parser = quantity::parse_bytes, help_heading = "Resources")]
    pub(super) max_output: Option<u64>,
}

/// Twice the limits that the failed parts of a native task have reached.
#[derive(Default)]
pub(super) struct HigherLimits(NewLimits);

impl LimitArgs {
    pub(super) fn native(&self) -> Result<NewLimits> {
        for (option, bytes) in [("--memory", self.memory), ("--gpu-memory", self.gpu_memory)] {
            if let Some(bytes) = bytes.filter(|bytes| *bytes < MEMORY_BYTES_MIN) {
                bail!(
                    "{option} is {bytes} bytes, but a native job needs at least 1MiB; add a unit, \
                     as in 512MiB or 8GiB"
                );
            }
        }
        Ok(NewLimits {
            cpus: self.cpus,
            memory_bytes: self.memory,
            gpu_memory_bytes: self.gpu_memory,
            time_ms: self.time.map(|span| span.ms),
            output_bytes: self.max_output,
        })
    }
}

impl HigherLimits {
    /// Records how a part has ended. `request` is `None` unless the task is native.
    pub(super) fn add(&mut self, exit: &Exit, request: Option<ResourceRequest>) {
        let Some(request) = request else { return };
        let twice = |limit: u64| limit.saturating_mul(2);
        let higher = &mut self.0;

        match exit {
            // Use the limit that the host reported, because the default differs between hosts.
            Exit::OutOfMemory { limit_bytes } => {
                higher.memory_bytes = higher.memory_bytes.max(Some(twice(*limit_bytes)))
            }
            Exit::TimeLimit => higher.time_ms = request.time_ms.map(twice),
            Exit::OutputLimit => higher.output_bytes = request.output_bytes.map(twice),
            Exit::ProcessLimit { .. } => higher.cpus = Some(request.cpus.saturating_mul(2)),
            _ => {}
        }
    }

    /// Says how to run the failed parts of the task with the short id `id` again.
    pub(super) fn advice(&self, id: &str, is_native: bool) -> String {
        let size = |bytes: u64| in_whole_units(bytes, &[(1 << 20, "MiB"), (1 << 30, "GiB")]);
        let span = |ms: u64| in_whole_units(ms, &[(1_000, "s"), (60_000, "m"), (3_600_000, "h")]);

        let options = [
            self.0.cpus.map(|cpus| format!(" --cpus {cpus}")),
            self.0
                .memory_bytes
                .map(|bytes| format!(" --memory {}", size(bytes))),
            self.0.time_ms.map(|ms| format!(" --time {}", span(ms))),
            self.0
                .output_bytes
                .map(|bytes| format!(" --max-output {}", size(bytes))),
        ];
        let options: String = options.into_iter().flatten().collect();

        let after_change = if is_native {
            "add --current"
        } else {
            "start a new task"
        };
        format!(
            "`mesh30k task retry --failed {id}{options}` runs the failed parts again, with the \
             same files. After a change to those, {after_change}."
        )
    }
}

/// Writes an amount in the largest of the rising `units` that divides it, or else rounds it up to
/// the smallest.
fn in_whole_units(amount: u64, units: &[(u64, &str)]) -> String {
    let (size, name) = units
        .iter()
        .rfind(|(size, _)| amount.is_multiple_of(*size))
        .unwrap_or(&units[0]);
    format!("{}{name}", amount.div_ceil(*size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_doubles_the_limits_that_were_reached() {
        let request = ResourceRequest {
            time_ms: Some(2_700_000),
            output_bytes: Some(9),
            ..ResourceRequest::default()
        };
        let mut higher = HigherLimits::default();
        higher.add(&Exit::Code(1), Some(request));
        assert!(
            higher
                .advice("ab", true)
                .starts_with("`mesh30k task retry --failed ab` ")
        );
        for exit in [
            Exit::OutOfMemory {
                limit_bytes: 8 << 30,
            },
            Exit::OutOfMemory { limit_bytes: 1 },
            Exit::TimeLimit,
        ] {
            higher.add(&exit, Some(request));
        }
        assert!(
            higher
                .advice("ab", true)
                .contains("ab --memory 16GiB --time 90m` ")
        );
    }
}
