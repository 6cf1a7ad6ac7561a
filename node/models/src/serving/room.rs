//! The memory that a model may use on a node: the owner's limit, and the memory of the GPUs.

use mesh30k_tasks::{GpuNeed, ModelLimits, ModelNeeds};
use mesh30k_types::failure::Failure;

use super::llama::Llama;
use super::process::output_of;

/// What a process needs on a GPU besides the model, for the driver's context and kernels.
const GPU_PROCESS_BYTES: u64 = 512 << 20;
/// The host memory of a model on a GPU, for its token embeddings and the driver.
const HOST_BYTES_MIN: u64 = 1 << 30;
/// The backends of llama.cpp that use only the GPUs that the node has reserved.
const BACKENDS: [&str; 2] = ["CUDA", "ROCm"];

/// What one model may use. llama.cpp fills the GPUs, and keeps the rest of the model in host
/// memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Room {
    pub(super) host_bytes: u64,
    gpus: u32,
    /// The memory for the model on these GPUs together.
    gpu_bytes: u64,
    /// Whether the machine has a smaller card than the one that the model is sized for.
    has_smaller_card: bool,
}

impl Room {
    /// Returns the room of a model that uses `gpus` cards. A single card is assumed to be the
    /// largest. Several cards could be any of them, so the smallest are assumed.
    pub(super) fn new(limits: &ModelLimits, gpus: u32) -> Self {
        let all = &limits.gpu_bytes;
        let cards = all
            .iter()
            .skip(if gpus == 1 {
                all.len().saturating_sub(1)
            } else {
                0
            })
            .take(gpus as usize);
        let gpu_bytes = cards
            .map(|bytes| bytes.saturating_sub(GPU_PROCESS_BYTES))
            .fold(0, u64::saturating_add);
        Self {
            host_bytes: limits.memory_bytes,
            gpus,
            gpu_bytes,
            has_smaller_card: all.first() != all.last(),
        }
    }

    /// Returns whether a model that needs `needed_bytes` fits on one card.
    pub(super) const fn fits_on_one_card(self, needed_bytes: u64) -> bool {
        self.gpus == 1 && needed_bytes <= self.gpu_bytes
    }

    pub(super) const fn total_bytes(self) -> u64 {
        self.host_bytes.saturating_add(self.gpu_bytes)
    }

    /// Returns the sizes within which a model should stay, the best first. A desktop may need a
    /// part of the GPU, and layers in host memory are slow.
    pub(super) fn limits_bytes(self) -> Vec<u64> {
        match self.gpu_bytes {
            0 => vec![self.host_bytes],
            gpu_bytes => vec![gpu_bytes - gpu_bytes / 8, gpu_bytes, self.total_bytes()],
        }
    }

    /// Returns what a model that needs `needed_bytes` in all must reserve. One that fits on a card
    /// shares it.
    pub(super) fn needs(self, needed_bytes: u64) -> ModelNeeds {
        let gpu = match self.gpus {
            0 => GpuNeed::None,
            // Ask for a share if the card's size matters, because `Whole` cannot state a size.
            1 if self.fits_on_one_card(needed_bytes) || self.has_smaller_card => GpuNeed::Share {
                bytes: needed_bytes.min(self.gpu_bytes) + GPU_PROCESS_BYTES,
            },
            count => GpuNeed::Whole { count },
        };
        let least_bytes = needed_bytes.min(HOST_BYTES_MIN).min(self.host_bytes);
        ModelNeeds {
            memory_bytes: needed_bytes.saturating_sub(self.gpu_bytes).max(least_bytes),
            gpu,
        }
    }

    /// Fails if a model that needs `needed_bytes` does not fit on this node alone.
    pub(super) fn check(self, needed_bytes: u64) -> Result<(), Failure> {
        if needed_bytes <= self.total_bytes() {
            return Ok(());
        }
        let on_gpus = if self.gpu_bytes == 0 {
            String::new()
        } else {
            format!(" and {} MiB on GPUs", self.gpu_bytes >> 20)
        };
        Err(Failure::declined(format!(
            "the model needs {} MiB or more, but the host offers {} MiB{on_gpus} \
             (`resources.memory_mib`)",
            needed_bytes.div_ceil(1 << 20),
            self.host_bytes >> 20
        )))
    }
}

/// Returns whether this build of llama.cpp can use a GPU of this machine. Blocks.
pub(super) fn can_use_gpus(llama: &Llama) -> bool {
    let is_gpu = |line: &str| {
        BACKENDS
            .iter()
            .any(|backend| line.trim_start().starts_with(backend))
    };
    output_of(llama.list_devices()).is_some_and(|list| list.lines().any(is_gpu))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn room(gpus: u32) -> Room {
        Room::new(
            &ModelLimits {
                memory_bytes: 4 * GIB,
                gpu_bytes: vec![7 * GIB, 23 * GIB],
            },
            gpus,
        )
    }

    #[test]
    fn model_that_is_too_large_names_its_size_and_the_limit() {
        let reason = room(0).check(5 * GIB).unwrap_err().to_string();
        assert!(
            reason.contains("needs 5120 MiB or more, but the host offers 4096 MiB"),
            "{reason}"
        );
        assert!(room(1).check(26 * GIB).is_ok() && room(1).check(27 * GIB).is_err());
    }

    #[test]
    fn model_reserves_a_share_of_a_card_and_the_rest_on_the_host() {
        let needs = |memory_bytes, gpu| ModelNeeds { memory_bytes, gpu };
        assert_eq!(room(0).needs(3 * GIB), needs(3 * GIB, GpuNeed::None));
        assert_eq!(
            room(1).needs(20 * GIB),
            needs(
                GIB,
                GpuNeed::Share {
                    bytes: 20 * GIB + GPU_PROCESS_BYTES
                }
            )
        );
        assert_eq!(
            room(1).needs(25 * GIB),
            needs(
                2 * GIB + GPU_PROCESS_BYTES,
                GpuNeed::Share { bytes: 23 * GIB }
            )
        );
        assert_eq!(
            room(2).needs(25 * GIB),
            needs(GIB, GpuNeed::Whole { count: 2 })
        );
    }
}
