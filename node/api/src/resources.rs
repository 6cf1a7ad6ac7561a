//! `GET /v1/resources`: what the machine has, what its owner allows, and what the node offers to
//! other nodes.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/resources`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Resources {
    pub readings: Readings,
    pub limits: OwnerLimits,
    pub offer: ResourceOffer,
}

/// The hardware and the current state of a machine. A value is absent if the system does not report
/// it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Readings {
    /// Number of cores that the node may use, within its CPU affinity and cgroup limit.
    pub cores: u32,
    /// Number of cores of the whole machine.
    pub machine_cores: u32,
    /// CPU use of other programs on the whole machine, in thousandths of a core. Niced processes do
    /// not count.
    pub load_millicores: Option<u32>,
    /// CPU use of all programs on the whole machine, including the node and its jobs.
    pub used_millicores: Option<u32>,
    /// Memory use of all programs on the whole machine.
    pub used_memory_mib: u64,
    /// The memory that the node may use, within its cgroup limit.
    pub memory_mib: u64,
    pub available_memory_mib: u64,
    /// Free space on the disk of the data directory.
    pub disk_free_mib: Option<u64>,
    /// Temperature of the hottest CPU sensor, in degrees Celsius.
    pub temperature_c: Option<u32>,
    pub battery: Option<Battery>,
    /// GPUs and other accelerators. Sandboxed jobs cannot use them, but attached programs can.
    pub accelerators: Vec<Accelerator>,
}

/// The state of a machine's battery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Battery {
    /// True if the machine runs on the battery.
    pub is_discharging: bool,
    pub charge_percent: Option<u32>,
}

/// A GPU or another accelerator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Accelerator {
    pub name: String,
    /// The device's own memory.
    pub memory_mib: Option<u64>,
}

/// What the owner allows other nodes' jobs to use. Automatic settings are resolved to this
/// machine's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnerLimits {
    /// The setting `tasks.enabled`.
    pub is_enabled: bool,
    pub cores: u32,
    /// The memory of all such jobs together.
    pub memory_mib: u64,
    pub back_off_when_busy: bool,
    pub back_off_when_hot: bool,
    pub back_off_on_battery: bool,
    /// The CPU temperature from which the machine counts as hot, in degrees Celsius.
    pub temperature_c: u32,
}

/// What a node currently offers to other nodes' jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResourceOffer {
    pub state: OfferState,
    /// Number of jobs that may run at once. 0 means that the node accepts no new jobs.
    pub slots: u32,
    /// The memory of all jobs together.
    pub memory_mib: u64,
    /// Explains the state, in lower case and without a full stop.
    pub reason: String,
}

/// Whether a node offers all that its owner allows, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OfferState {
    Available,
    /// Other programs use some cores, so the node offers only the rest.
    Busy,
    /// Other programs use every core. The node offers one slot, which gets little CPU time.
    Saturated,
    Hot,
    OnBattery,
    /// `tasks.enabled` is false.
    Disabled,
    /// The owner has run `mesh30k node drain`.
    Draining,
}

impl OfferState {
    /// Returns whether other programs need cores that the node would otherwise offer.
    pub const fn is_busy(self) -> bool {
        matches!(self, Self::Busy | Self::Saturated)
    }
}

impl fmt::Display for OfferState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Self::Available => "available",
            Self::Busy => "busy",
            Self::Saturated => "saturated",
            Self::Hot => "hot",
            Self::OnBattery => "on battery",
            Self::Disabled => "disabled",
            Self::Draining => "draining",
        })
    }
}
