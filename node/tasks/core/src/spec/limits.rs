//! New limits for the parts of a native task.

use mesh30k_types::native::ResourceRequest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Replaces those fields of a [`ResourceRequest`] that are set here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewLimits {
    pub cpus: Option<u32>,
    pub memory_bytes: Option<u64>,
    pub gpu_memory_bytes: Option<u64>,
    pub time_ms: Option<u64>,
    pub output_bytes: Option<u64>,
}

impl NewLimits {
    /// Returns `old` with these limits.
    pub fn applied_to(self, old: ResourceRequest) -> ResourceRequest {
        ResourceRequest {
            cpus: self.cpus.unwrap_or(old.cpus),
            memory_bytes: self.memory_bytes.or(old.memory_bytes),
            gpu_memory_bytes: self.gpu_memory_bytes.or(old.gpu_memory_bytes),
            time_ms: self.time_ms.or(old.time_ms),
            output_bytes: self.output_bytes.or(old.output_bytes),
            ..old
        }
    }
}
