//! Measures the energy of NVIDIA GPUs with `nvidia-smi`, the driver's command for its management
//! library (NVML).

use std::convert::Infallible;
use std::pin::Pin;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::gpu::{GpuSet, output_of};

/// The pause between two readings.
const READ_PAUSE: Duration = Duration::from_secs(2);

/// The readings of the total power of a part's GPUs.
#[derive(Default)]
struct Readings {
    sum_w: f64,
    count: u32,
    failures: u32,
}

impl GpuSet {
    /// Runs `work`, and returns the energy of these GPUs meanwhile, in millijoules. It is `None`
    /// without GPUs, with one of another vendor, and if most readings failed.
    pub(crate) async fn measure<F: Future>(&self, work: Pin<Box<F>>) -> (F::Output, Option<u64>) {
        let is_measurable = self.nvidia_uuids().len() == self.cards().len();
        let Some(mut command) = self
            .nvidia_smi("power.draw", "csv,noheader")
            .filter(|_| is_measurable)
        else {
            return (work.await, None);
        };
        let started = Instant::now();
        let mut readings = Readings::default();
        let output = tokio::select! {
            output = work => output,
            never = Box::pin(readings.keep_reading(&mut command)) => match never {},
        };
        (output, readings.energy_mj(started.elapsed()))
    }
}

impl Readings {
    async fn keep_reading(&mut self, command: &mut Command) -> Infallible {
        loop {
            self.read(command).await;
            sleep(READ_PAUSE).await;
        }
    }

    async fn read(&mut self, command: &mut Command) {
        if let Some(power_w) = output_of(command).await.as_deref().and_then(total_w) {
            self.sum_w += power_w;
            self.count = self.count.saturating_add(1);
        } else {
            self.failures = self.failures.saturating_add(1);
        }
    }

    fn energy_mj(&self, elapsed: Duration) -> Option<u64> {
        let mean_w = (self.count > self.failures).then(|| self.sum_w / f64::from(self.count))?;
        Some((mean_w * elapsed.as_secs_f64() * 1e3).round() as u64)
    }
}

/// Sums lines such as `75.20 W`, one for each GPU. A GPU without a sensor prints `[N/A]`.
fn total_w(output: &str) -> Option<f64> {
    let lines = output
        .lines()
        .map(|line| line.trim().strip_suffix(" W")?.parse::<f64>().ok());
    lines
        .sum::<Option<f64>>()
        .filter(|sum_w| sum_w.is_finite() && *sum_w > 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn energy_of_ten_seconds_mj(outputs: &[&str]) -> Option<u64> {
        let mut readings = Readings::default();
        for output in outputs {
            readings.read(Command::new("echo").arg(output)).await;
        }
        readings.energy_mj(Duration::from_secs(10))
    }

    /// The values are from a published log of an H100, idle and under load (M. Bains, "H100 load
    /// ramp test", 2026-05-07). Their combinations and the failures are written by hand.
    #[tokio::test]
    async fn energy_is_the_mean_power_of_all_gpus_times_the_duration() {
        assert_eq!(
            energy_of_ten_seconds_mj(&["75.20 W", "591.49 W"]).await,
            Some(3_333_450)
        );
        assert_eq!(
            energy_of_ten_seconds_mj(&["75.20 W\n591.49 W"]).await,
            Some(6_666_900)
        );
        assert_eq!(
            energy_of_ten_seconds_mj(&["75.20 W", "[N/A]", "75.18 W"]).await,
            Some(751_900)
        );
        for unusable in [
            "",
            "[N/A]",
            "75.20 W\n[N/A]",
            "No devices were found",
            "inf W",
        ] {
            assert_eq!(
                energy_of_ten_seconds_mj(&[unusable]).await,
                None,
                "{unusable}"
            );
        }
    }
}
