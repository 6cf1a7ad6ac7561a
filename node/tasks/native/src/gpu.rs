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
/// ROCm supports no card with this little memory. The graphics in a processor report the share of
/// its memory that the firmware has set aside, which is rarely more.
const INTEGRATED_BYTES_MAX: u64 = 2 << 30;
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
    ///
    /// A job does not say which kind it needs, so all of them have one maker. NVIDIA comes first.
    pub(crate) fn detect(root: &Path, variable: impl Fn(&str) -> Option<String>) -> Self {
        let of_nvidia = list(&root.join("proc/driver/nvidia/gpus"))
            .filter_map(|dir| nvidia(root, &dir))
            .collect();
        let of_amd = list(&root.join("sys/class/drm"))
            .filter_map(|dir| amd(root, &dir))
            .collect();

        let mut all = allocated(of_nvidia, variable("CUDA_VISIBLE_DEVICES").as_deref());
        all.retain(|gpu| !is_partitioned(root, gpu));
        if all.is_empty() {
            // ROCm supports a few integrated GPUs, so their owner can name them.
            let named = variable("ROCR_VISIBLE_DEVICES");
            all = allocated(of_amd, named.as_deref());
            all.retain(|gpu| named.is_some() || !is_integrated(gpu));
        }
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

/// Returns whether an NVIDIA GPU is split into MIG instances. CUDA reaches those only through
/// devices that no job gets.
fn is_partitioned(root: &Path, gpu: &Gpu) -> bool {
    let own = gpu.devices.first().and_then(|it| it.file_name()?.to_str());
    let minor = own.unwrap_or_default().trim_start_matches("nvidia");
    let instances = format!("proc/driver/nvidia/capabilities/gpu{minor}/mig");
    list(&root.join(instances)).next().is_some()
}

/// Returns whether an AMD GPU is a part of the processor. Only those report the voltage of a
/// northbridge.
fn is_integrated(gpu: &Gpu) -> bool {
    let Some(dir) = &gpu.sysfs_dir else {
        return false;
    };
    let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
    let memory_bytes = read(dir.join("mem_info_vram_total")).trim().parse::<u64>();
    memory_bytes.is_ok_and(|bytes| bytes <= INTEGRATED_BYTES_MAX)
        || list(&dir.join("hwmon")).any(|sensors| read(sensors.join("in1_label")).trim() == "vddnb")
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

    const RTX: [(&str, &str); 4] = [
        (
            "proc/driver/nvidia/gpus/a/information",
            "Model: \t RTX 4090\nGPU UUID: \t GPU-a\nDevice Minor: \t 1\n",
        ),
        (
            "proc/driver/nvidia/gpus/b/information",
            "Model: \t Outside the container\nDevice Minor: \t 0\n",
        ),
        ("dev/nvidia1", ""),
        ("dev/nvidiactl", ""),
    ];
    const MEMORY: &str = "sys/class/drm/renderD129/device/mem_info_vram_total";
    const USED: &str = "sys/class/drm/renderD129/device/mem_info_vram_used";
    const RADEON: [(&str, &str); 8] = [
        ("sys/class/drm/renderD128/device/vendor", "0x8086\n"),
        ("sys/class/drm/renderD129/device/vendor", "0x1002\n"),
        (MEMORY, "8589934592\n"),
        (USED, "512\n"),
        ("sys/class/drm/card1/device/vendor", "0x1002\n"),
        ("dev/dri/renderD128", ""),
        ("dev/dri/renderD129", ""),
        ("dev/kfd", ""),
    ];

    fn machine(files: &[&[(&str, &str)]]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files.concat() {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    /// Returns the names of the GPUs. `setting` is a variable with its value.
    fn offered(files: &[&[(&str, &str)]], setting: &str) -> String {
        let variable = |name: &str| Some(setting.strip_prefix(name)?[1..].to_owned());
        let gpus = GpuSet::detect(machine(files).path(), variable);
        Vec::from_iter(gpus.cards().iter().map(|gpu| gpu.name.as_str())).join(", ")
    }

    #[test]
    fn only_allocated_gpus_are_offered() {
        for (visible, is_offered) in [
            ("", false),
            ("NoDevFiles", false),
            ("-1,0", false),
            ("1", false),
            ("GPU-b", false),
            ("0,0", true),
        ] {
            let nvidia = offered(&[&RTX], &format!("CUDA_VISIBLE_DEVICES={visible}"));
            let amd = offered(&[&RADEON], &format!("ROCR_VISIBLE_DEVICES={visible}"));
            let expected = if is_offered {
                ["RTX 4090", "AMD GPU"]
            } else {
                ["", ""]
            };
            assert_eq!([nvidia, amd], expected, "{visible}");
        }
        assert_eq!(offered(&[&RTX], "CUDA_VISIBLE_DEVICES=GPU-a"), "RTX 4090");
    }

    #[test]
    fn chips_that_a_job_cannot_use_are_not_offered() {
        let sensor = "sys/class/drm/renderD129/device/hwmon/hwmon3/in1_label";
        for integrated in [[(MEMORY, "536870912\n")], [(sensor, "vddnb\n")]] {
            assert_eq!(offered(&[&RADEON, &integrated], ""), "");
            assert_eq!(offered(&[&RADEON, &integrated, &RTX], ""), "RTX 4090");
            let named = "ROCR_VISIBLE_DEVICES=0";
            assert_eq!(offered(&[&RADEON, &integrated], named), "AMD GPU");
        }

        assert_eq!(offered(&[&RADEON, &RTX], ""), "RTX 4090");
        let hidden = "CUDA_VISIBLE_DEVICES=";
        assert_eq!(offered(&[&RADEON, &RTX], hidden), "AMD GPU");

        let instance = [("proc/driver/nvidia/capabilities/gpu1/mig/gi3/access", "")];
        for setting in ["", "CUDA_VISIBLE_DEVICES=MIG-a"] {
            assert_eq!(offered(&[&RTX, &instance], setting), "");
        }
    }

    #[tokio::test]
    async fn each_gpu_is_selected_with_its_own_devices() {
        let root = machine(&[&RTX]);
        let paths = |root: &Path, names: [&str; 2]| names.map(|name| root.join(name));
        let nvidia = GpuSet::detect(root.path(), |_| None).select(&[0]);
        let expected = paths(root.path(), ["dev/nvidia1", "dev/nvidiactl"]);
        assert!(nvidia.devices().eq(&expected));
        assert_eq!(nvidia.nvidia_uuids(), ["GPU-a"]);
        assert_eq!(nvidia.variables()["CUDA_VISIBLE_DEVICES"], "GPU-a");
        assert_eq!(nvidia.select(&[]).variables()["CUDA_VISIBLE_DEVICES"], "");

        let root = machine(&[&RADEON]);
        let amd = GpuSet::detect(root.path(), |_| None).select(&[0]);
        let expected = paths(root.path(), ["dev/dri/renderD129", "dev/kfd"]);
        assert!(amd.devices().eq(&expected));
        assert!(amd.variables().is_empty() && amd.nvidia_uuids().is_empty());
        assert_eq!(
            amd.read_memory().await,
            [Some(GpuMemory {
                total_bytes: 8 << 30,
                used_bytes: 512
            })]
        );
        fs::remove_file(root.path().join(USED)).unwrap();
        assert_eq!(amd.read_memory().await, [None]);
    }
}
