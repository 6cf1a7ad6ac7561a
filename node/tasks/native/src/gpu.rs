//! GPU detection and selection. A part can open only the device files of its own GPUs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{Access, access};
use tokio::process::Command;
use tokio::time::timeout;

const AMD_PCI_VENDOR: &str = "0x1002";
/// A driver that has not answered after this long gives no reading.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The maker of a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GpuVendor {
    Nvidia,
    Amd,
}

/// A GPU whose compute driver is loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gpu {
    pub vendor: GpuVendor,
    pub name: String,
    /// The name by which CUDA or ROCm selects it. Unlike an index, it does not depend on which GPUs
    /// a process can open.
    pub uuid: Option<String>,
    /// Its own device file, followed by those that all GPUs of the driver share.
    pub devices: Vec<PathBuf>,
    /// The directory in which AMD's driver reports its memory.
    pub(crate) sysfs_dir: Option<PathBuf>,
}

/// The GPUs of a machine, or those of one part or model. The host's queue decides who gets which.
pub struct GpuSet(Vec<Gpu>);

impl GpuSet {
    /// Finds the GPUs in the file system at `root` that this process may use. `variable` reads its
    /// environment.
    pub(crate) fn detect(root: &Path, variable: impl Fn(&str) -> Option<String>) -> Self {
        let of_nvidia = list(&root.join("proc/driver/nvidia/gpus"))
            .filter_map(|dir| nvidia(root, &dir))
            .collect();
        let of_amd = list(&root.join("sys/class/drm"))
            .filter_map(|dir| amd(root, &dir))
            .collect();
        let mut all = allocated(of_nvidia, variable("CUDA_VISIBLE_DEVICES").as_deref());
        all.extend(allocated(
            of_amd,
            variable("ROCR_VISIBLE_DEVICES").as_deref(),
        ));
        all.sort_by(|left, right| left.devices.cmp(&right.devices));
        Self(all)
    }

    /// Returns the GPUs in the order of their indices.
    pub fn cards(&self) -> &[Gpu] {
        &self.0
    }

    /// Returns the GPUs that have these indices.
    #[must_use]
    pub fn select(&self, indices: &[usize]) -> Self {
        Self(
            indices
                .iter()
                .filter_map(|index| self.0.get(*index).cloned())
                .collect(),
        )
    }

    pub(crate) fn devices(&self) -> impl Iterator<Item = &PathBuf> {
        self.0
            .iter()
            .flat_map(|gpu| &gpu.devices)
            .filter(|device| device.exists())
    }

    /// Returns the UUIDs of NVIDIA's GPUs.
    pub(crate) fn nvidia_uuids(&self) -> Vec<&str> {
        self.0
            .iter()
            .filter(|gpu| gpu.vendor == GpuVendor::Nvidia)
            .filter_map(|gpu| gpu.uuid.as_deref())
            .collect()
    }

    /// Returns the command that prints `fields` for each of [`Self::nvidia_uuids`], unless there
    /// are none.
    pub(crate) fn nvidia_smi(&self, fields: &str, format: &str) -> Option<Box<Command>> {
        let uuids = self.nvidia_uuids().join(",");
        if uuids.is_empty() {
            return None;
        }
        let mut command = Box::new(Command::new("nvidia-smi"));
        command.args([
            format!("--query-gpu={fields}"),
            format!("--format={format}"),
            format!("--id={uuids}"),
        ]);
        Some(command)
    }

    /// Returns the environment variables that select these GPUs. For an unconfined job, they are
    /// the only restriction.
    pub fn variables(&self) -> BTreeMap<String, String> {
        let names = [
            (GpuVendor::Nvidia, "CUDA_VISIBLE_DEVICES"),
            (GpuVendor::Amd, "ROCR_VISIBLE_DEVICES"),
        ];
        let variable = |(vendor, name): (GpuVendor, &str)| {
            let own = self.0.iter().filter(|gpu| gpu.vendor == vendor);
            let uuids: Vec<_> = own.map(|gpu| gpu.uuid.as_deref()).collect::<Option<_>>()?;
            // ROCm also obeys CUDA's variable, so an empty one would hide an AMD GPU.
            (self.0.is_empty() || !uuids.is_empty()).then(|| (name.to_owned(), uuids.join(",")))
        };
        names.into_iter().filter_map(variable).collect()
    }
}

/// Runs a driver's command, and returns its stdout if it succeeds in time.
pub(crate) async fn output_of(command: &mut Command) -> Option<String> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    match timeout(READ_TIMEOUT, Box::pin(command.output())).await {
        Ok(Ok(output)) if output.status.success() => {
            Some(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        outcome => {
            tracing::debug!(?outcome, "a command of the GPU driver has failed");
            None
        }
    }
}

/// Returns the GPUs that a batch system has left to this process. `visible` lists indices or
/// prefixes of UUIDs. As in CUDA, an index counts only the devices that the cgroup allows, and an
/// unknown entry ends the list.
fn allocated(mut gpus: Vec<Gpu>, visible: Option<&str>) -> Vec<Gpu> {
    gpus.retain(|gpu| {
        gpu.devices
            .first()
            .is_some_and(|own| access(own, Access::READ_OK | Access::WRITE_OK).is_ok())
    });
    let Some(visible) = visible else { return gpus };

    let find = |entry: &str| match entry.parse::<usize>() {
        Ok(index) => gpus.get(index),
        Err(_) if entry.is_empty() => None,
        Err(_) => gpus.iter().find(|gpu| {
            gpu.uuid
                .as_ref()
                .is_some_and(|uuid| uuid.starts_with(entry))
        }),
    };

    let named: Vec<&Gpu> = visible.split(',').map(str::trim).map_while(find).collect();
    gpus.iter()
        .filter(|gpu| named.contains(gpu))
        .cloned()
        .collect()
}

/// Lists a driver's directory in bus order. It is missing on a machine without that driver.
fn list(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .collect::<BTreeSet<_>>()
        .into_iter()
}

fn nvidia(root: &Path, dir: &Path) -> Option<Gpu> {
    let information = fs::read_to_string(dir.join("information")).ok()?;
    let field = |label| {
        information
            .lines()
            .find_map(|line| line.strip_prefix(label))
            .map(str::trim)
    };

    let own = format!("nvidia{}", field("Device Minor:")?);
    let devices = [&own, "nvidiactl", "nvidia-uvm", "nvidia-uvm-tools"]
        .map(|name| root.join("dev").join(name));
    let name = field("Model:")?.to_owned();
    let uuid = field("GPU UUID:")
        .filter(|uuid| !uuid.contains('?'))
        .map(str::to_owned);

    devices[0].exists().then(|| Gpu {
        vendor: GpuVendor::Nvidia,
        name,
        uuid,
        devices: devices.to_vec(),
        sysfs_dir: None,
    })
}

fn amd(root: &Path, dir: &Path) -> Option<Gpu> {
    let own = dir
        .file_name()?
        .to_str()
        .filter(|name| name.starts_with("renderD"))?;
    let field = |name| {
        Some(
            fs::read_to_string(dir.join("device").join(name))
                .ok()?
                .trim()
                .to_owned(),
        )
    };

    let devices = vec![root.join("dev/dri").join(own), root.join("dev/kfd")];
    let is_usable =
        field("vendor")? == AMD_PCI_VENDOR && devices.iter().all(|device| device.exists());
    let name = field("product_name").unwrap_or_else(|| "AMD GPU".to_owned());
    let uuid = field("unique_id").map(|id| format!("GPU-{id}"));

    is_usable.then_some(Gpu {
        vendor: GpuVendor::Amd,
        name,
        uuid,
        devices,
        sysfs_dir: Some(dir.join("device")),
    })
}

#[cfg(test)]
mod tests {
    use mesh30k_types::native::GpuMemory;

    use super::*;

    #[tokio::test]
    async fn each_usable_gpu_is_found_and_selected_alone() {
        let root = tempfile::tempdir().unwrap();
        let information = [
            (
                "proc/driver/nvidia/gpus/a/information",
                "Model: \t RTX 4090\nGPU UUID: \t GPU-a\nDevice Minor: \t 1\n",
            ),
            (
                "proc/driver/nvidia/gpus/b/information",
                "Model: \t Outside the container\nDevice Minor: \t 0\n",
            ),
            ("sys/class/drm/renderD128/device/vendor", "0x8086\n"),
            ("sys/class/drm/renderD129/device/vendor", "0x1002\n"),
            (
                "sys/class/drm/renderD129/device/mem_info_vram_total",
                "8192\n",
            ),
            (
                "sys/class/drm/renderD129/device/mem_info_vram_used",
                "512\n",
            ),
            ("sys/class/drm/card1/device/vendor", "0x1002\n"),
        ];
        let devices = [
            "dev/dri/renderD129",
            "dev/kfd",
            "dev/nvidia1",
            "dev/nvidiactl",
            "dev/dri/renderD128",
        ];
        for (path, text) in information
            .into_iter()
            .chain(devices.map(|path| (path, "")))
        {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let devices = devices.map(|path| root.path().join(path));
        for (visible, count) in [
            ("", 0),
            ("NoDevFiles", 0),
            ("-1,0", 0),
            ("1", 0),
            ("GPU-a", 1),
            ("0,0", 2),
        ] {
            assert_eq!(
                GpuSet::detect(root.path(), |_| Some(visible.to_owned()))
                    .cards()
                    .len(),
                count,
                "{visible}"
            );
        }
        let all = GpuSet::detect(root.path(), |_| None);
        assert!(
            all.cards()
                .iter()
                .map(|gpu| &gpu.name)
                .eq(["AMD GPU", "RTX 4090"])
        );

        let amd = all.select(&[0]);
        let nvidia = all.select(&[1]);
        assert!(amd.devices().eq(&devices[..2]));
        assert!(nvidia.devices().eq(&devices[2..4]));
        assert!(amd.variables().is_empty());
        assert_eq!(
            (amd.nvidia_uuids(), nvidia.nvidia_uuids()),
            (vec![], vec!["GPU-a"])
        );
        assert_eq!(nvidia.variables()["CUDA_VISIBLE_DEVICES"], "GPU-a");
        assert_eq!(all.select(&[]).variables()["CUDA_VISIBLE_DEVICES"], "");
        assert_eq!(
            amd.read_memory().await,
            [Some(GpuMemory {
                total_bytes: 8_192,
                used_bytes: 512
            })]
        );
        fs::remove_file(
            root.path()
                .join("sys/class/drm/renderD129/device/mem_info_vram_used"),
        )
        .unwrap();
        assert_eq!(amd.read_memory().await, [None]);
    }
}
