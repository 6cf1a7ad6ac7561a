//! Takes the readings of this machine.

use std::path::{Path, PathBuf};
use std::thread::available_parallelism;

use mesh30k_api::resources::{Accelerator, Battery, Readings};
use mesh30k_ledger::types::TimeMs;
use mesh30k_platform::hardware::{BUILT_IN_ACCELERATOR, SystemFiles};
use mesh30k_platform::machine::CpuTimes;
use sysinfo::{Component, Components, System};

use crate::allocation::Allocation;

/// The shortest interval between two readings of anything but the load. Batteries and thermometers
/// are slow to read.
const SLOW_INTERVAL_MS: u64 = 9_000;
/// Words in the labels of CPU thermometers. Others may be unconnected, or wake a device when they
/// are read.
const CPU_LABELS: [&str; 6] = ["coretemp", "k10temp", "zenpower", "cpu", "soc", "tdie"];

/// The sources of the readings.
pub(crate) struct Sensors {
    files: Option<SystemFiles>,
    allocation: Allocation,
    data_dir: PathBuf,
    thermometers: Option<Components>,
    cpu_times: Option<CpuTimes>,
    cpu_read: TimeMs,
    slow_read: TimeMs,
    readings: Readings,
}

impl Sensors {
    /// Detects the hardware and takes the first readings. The load is unknown until the first
    /// [`Self::refresh`].
    pub(crate) fn new(data_dir: PathBuf, now: TimeMs) -> Self {
        let files = SystemFiles::open()
            .inspect_err(|error| tracing::warn!(%error, "some hardware is unknown"))
            .ok();

        let thermometers = Components::new_with_refreshed_list()
            .inspect_err(|error| tracing::debug!(%error, "the temperature is unknown"))
            .ok();

        // On Linux, this respects the CPU affinity and the cgroup's CPU quota.
        let cores = available_parallelism()
            .map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(u32::MAX));
        let cpu_times = CpuTimes::read()
            .inspect_err(|error| tracing::warn!(%error, "the CPU load is unknown"))
            .ok();

        let detected = files.iter().flat_map(SystemFiles::accelerators);
        let mut accelerators: Vec<_> = detected
            .map(|device| Accelerator {
                name: device.name,
                memory_mib: device.memory_mib,
            })
            .collect();
        accelerators.extend(BUILT_IN_ACCELERATOR.map(|name| Accelerator {
            name: name.to_owned(),
            memory_mib: None,
        }));

        let machine_cores = cpu_times.map_or(0, |times| times.cores).max(cores);
        let allocation = Allocation::read(|name| std::env::var(name).ok());
        let cores = cores.min(allocation.cores.unwrap_or(u32::MAX));

        let readings = Readings {
            cores,
            machine_cores,
            accelerators,
            ..Readings::default()
        };
        let mut sensors = Self {
            files,
            allocation,
            data_dir,
            thermometers,
            cpu_times,
            cpu_read: now,
            slow_read: now,
            readings,
        };
        sensors.read_slow();
        sensors
    }

    pub(crate) const fn readings(&self) -> &Readings {
        &self.readings
    }

    /// Updates the readings. The load is the average since the previous call.
    pub(crate) fn refresh(&mut self, now: TimeMs) {
        let before = std::mem::replace(&mut self.cpu_times, CpuTimes::read().ok());
        self.readings.load_millicores = self
            .cpu_times
            .zip(before)
            .and_then(|(times, before)| times.load_millicores(&before));

        let elapsed_ms = now.since_ms(std::mem::replace(&mut self.cpu_read, now));
        let busy_us = self
            .cpu_times
            .zip(before)
            .map(|(times, before)| times.busy_us().saturating_sub(before.busy_us()));
        let all_millicores = self.readings.machine_cores.saturating_mul(1_000);
        let used_millicores =
            busy_us.and_then(|busy_us| u32::try_from(busy_us.checked_div(elapsed_ms)?).ok());
        self.readings.used_millicores = used_millicores.map(|used| used.min(all_millicores));

        if now.since_ms(self.slow_read) >= SLOW_INTERVAL_MS {
            self.slow_read = now;
            self.read_slow();
        }
    }

    fn read_slow(&mut self) {
        let readings = &mut self.readings;
        let (total_bytes, available_bytes) = read_memory()
            .inspect_err(|error| tracing::warn!(%error, "the memory is unknown"))
            .unwrap_or_default();

        let limit_bytes = self
            .files
            .as_ref()
            .and_then(SystemFiles::memory_limit_bytes);
        let memory_bytes = limit_bytes
            .into_iter()
            .chain(self.allocation.memory_bytes)
            .fold(total_bytes, u64::min);
        readings.memory_mib = memory_bytes >> 20;
        readings.available_memory_mib = available_bytes.min(memory_bytes) >> 20;
        readings.used_memory_mib = total_bytes.saturating_sub(available_bytes) >> 20;

        // The data directory may not exist yet.
        let disk = self
            .data_dir
            .ancestors()
            .chain([Path::new(".")])
            .find_map(|dir| rustix::fs::statvfs(dir).ok());
        readings.disk_free_mib = disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >> 20);

        let thermometers = self.thermometers.iter_mut().flatten();
        let degrees = thermometers.filter_map(read_cpu_celsius);
        readings.temperature_c = degrees
            .filter(|celsius| (1.0..125.0).contains(celsius))
            .map(|celsius| celsius as u32)
            .max();

        let battery = self.files.as_ref().and_then(SystemFiles::battery);
        readings.battery = battery.map(|battery| Battery {
            is_discharging: battery.is_discharging,
            charge_percent: battery.charge_percent,
        });
    }
}

/// Reads a thermometer if it belongs to the CPU.
fn read_cpu_celsius(thermometer: &mut Component) -> Option<f32> {
    let label = thermometer.label().to_lowercase();
    if !CPU_LABELS.iter().any(|word| label.contains(word)) {
        return None;
    }
    thermometer.refresh();
    thermometer.temperature()
}

/// Returns the machine's total and available memory, in bytes.
fn read_memory() -> Result<(u64, u64), sysinfo::Error> {
    let mut system = System::new()?;
    system.refresh_memory();
    Ok((system.total_memory(), system.available_memory()))
}
