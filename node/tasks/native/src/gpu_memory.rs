//! Reads the total and used memory of GPUs from their drivers: NVIDIA's `nvidia-smi`, and AMD's
//! files in sysfs.

use std::path::Path;

use mesh30k_types::native::GpuMemory;
use tokio::time::timeout;

use crate::gpu::{GpuSet, READ_TIMEOUT, output_of};

impl GpuSet {
    /// Returns the memory of each GPU, or `None` if its driver does not report it in time.
    pub async fn read_memory(&self) -> Vec<Option<GpuMemory>> {
        let mut of_nvidia = None;
        if let Some(mut command) =
            self.nvidia_smi("uuid,memory.total,memory.used", "csv,noheader,nounits")
        {
            of_nvidia = output_of(&mut command).await;
        }

        let mut readings = Vec::new();
        for gpu in self.cards() {
            let reading = match (&gpu.sysfs_dir, &gpu.uuid, &of_nvidia) {
                (Some(dir), _, _) => timeout(READ_TIMEOUT, amd_memory(dir)).await.ok().flatten(),
                (None, Some(uuid), Some(output)) => nvidia_memory(output, uuid),
                (None, _, _) => None,
            };
            readings.push(reading.filter(|memory| memory.total_bytes > 0));
        }
        readings
    }
}

async fn amd_memory(dir: &Path) -> Option<GpuMemory> {
    let total = tokio::fs::read_to_string(dir.join("mem_info_vram_total"))
        .await
        .ok()?;
    let used = tokio::fs::read_to_string(dir.join("mem_info_vram_used"))
        .await
        .ok()?;
    Some(GpuMemory {
        total_bytes: total.trim().parse().ok()?,
        used_bytes: used.trim().parse().ok()?,
    })
}

/// Finds a line such as `GPU-5e1f, 24564, 312`, which is in MiB. A GPU without memory of its own
/// prints `[N/A]`.
fn nvidia_memory(output: &str, uuid: &str) -> Option<GpuMemory> {
    let amounts = output
        .lines()
        .find_map(|line| line.strip_prefix(uuid)?.strip_prefix(','))?;
    let (total_mib, used_mib) = amounts.split_once(',')?;
    let bytes = |mib: &str| mib.trim().parse::<u64>().ok()?.checked_mul(1 << 20);
    Some(GpuMemory {
        total_bytes: bytes(total_mib)?,
        used_bytes: bytes(used_mib)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_nvidia_gpu_gets_its_own_line() {
        let output = "GPU-ab, 8192, 8000\nGPU-a, 24576, 512\nGPU-c, [N/A], [N/A]\nGPU-d, 8192\n";
        assert_eq!(
            nvidia_memory(output, "GPU-a"),
            Some(GpuMemory {
                total_bytes: 24 << 30,
                used_bytes: 512 << 20
            })
        );
        assert_eq!(
            ["GPU-c", "GPU-d", "GPU-e"].map(|uuid| nvidia_memory(output, uuid)),
            [None; 3]
        );
    }
}
