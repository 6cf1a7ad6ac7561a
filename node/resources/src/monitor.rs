//! Connects the sensors, the owner's limits and the policy.

use mesh30k_api::resources::{OwnerLimits, Readings, Resources};
use mesh30k_home::config::{Config, ResourceSettings};
use mesh30k_ledger::types::TimeMs;
use parking_lot::Mutex;

use crate::policy::Policy;
use crate::sensors::Sensors;

/// The automatic memory allowance is at least the default memory limit of one job, in MiB.
const AUTOMATIC_MEMORY_MIB_MIN: u64 = 1_024;

/// Watches this machine, and knows what the node offers to other nodes.
pub struct Monitor {
    limits: OwnerLimits,
    sampler: Mutex<(Sensors, Policy)>,
    /// This has its own lock, so that a slow sensor does not block readers.
    latest: Mutex<Resources>,
}

impl Monitor {
    /// Detects the hardware and takes the first readings, which include no load. `now` is on a
    /// monotonic clock.
    pub fn new(config: &Config, now: TimeMs) -> Self {
        let sensors = Sensors::new(config.node.data_dir.clone(), now);
        let mut policy = Policy::default();
        let readings = sensors.readings().clone();
        let limits = resolve(config.tasks.enabled, &config.resources, &readings);
        let latest = Resources {
            offer: policy.offer(&readings, &limits, now),
            readings,
            limits,
        };
        Self {
            limits,
            sampler: Mutex::new((sensors, policy)),
            latest: Mutex::new(latest),
        }
    }

    pub const fn limits(&self) -> OwnerLimits {
        self.limits
    }

    /// Reads the sensors and updates the offer. This may block. The load is the average since the
    /// previous sample.
    pub fn sample(&self, now: TimeMs) -> Resources {
        let mut sampler = self.sampler.lock();
        let (sensors, policy) = &mut *sampler;
        sensors.refresh(now);
        let readings = sensors.readings().clone();
        let limits = self.limits;
        let resources = Resources {
            offer: policy.offer(&readings, &limits, now),
            readings,
            limits,
        };
        *self.latest.lock() = resources.clone();
        resources
    }

    /// Returns the latest sample.
    pub fn latest(&self) -> Resources {
        self.latest.lock().clone()
    }
}

/// Replaces automatic settings with this machine's values.
fn resolve(is_enabled: bool, settings: &ResourceSettings, machine: &Readings) -> OwnerLimits {
    OwnerLimits {
        is_enabled,
        cores: if settings.cores == 0 {
            machine.cores
        } else {
            settings.cores.min(machine.cores)
        },
        memory_mib: match settings.memory_mib {
            0 => (machine.memory_mib / 2).max(AUTOMATIC_MEMORY_MIB_MIN),
            mib => mib,
        },
        back_off_when_busy: settings.back_off_when_busy,
        back_off_when_hot: settings.back_off_when_hot,
        back_off_on_battery: settings.back_off_on_battery,
        temperature_c: settings.temperature_c,
    }
}
