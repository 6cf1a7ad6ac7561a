//! Hardware detection from Linux's `/proc` and `/sys`. A missing file means that there is no such
//! device or limit.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::{IS_LINUX, IS_MACOS, unsupported};

/// PCI vendor ids.
const VENDORS: [(&str, &str); 3] = [("0x10de", "NVIDIA"), ("0x1002", "AMD"), ("0x8086", "Intel")];

/// The accelerator that every machine of this kind has, if there is one.
pub const BUILT_IN_ACCELERATOR: Option<&str> = if IS_MACOS && cfg!(target_arch = "aarch64") {
    Some("Apple silicon GPU")
} else {
    None
};

/// The state of a machine's batteries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Battery {
    pub is_discharging: bool,
    pub charge_percent: Option<u32>,
}

/// A GPU or another processing accelerator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accelerator {
    pub name: String,
    pub memory_mib: Option<u64>,
}

/// The root directory that contains `proc` and `sys`.
#[derive(Debug)]
pub struct SystemFiles(PathBuf);

impl SystemFiles {
    /// Returns the files of this machine.
    ///
    /// # Errors
    /// The system is unsupported.
    pub fn open() -> io::Result<Self> {
        if IS_LINUX {
            Ok(Self("/".into()))
        } else {
            Err(unsupported("detecting batteries and accelerators"))
        }
    }

    /// Returns the lowest memory limit of this process's cgroup and its ancestors, for both cgroup
    /// versions.
    pub fn memory_limit_bytes(&self) -> Option<u64> {
        let groups = read(&self.0, "proc/self/cgroup")?;
        let limits = groups.lines().filter_map(|line| {
            let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
            let (mount, file) = match controllers {
                "" => ("sys/fs/cgroup", "memory.max"),
                "memory" => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
                _ => return None,
            };
            let limit = |group: &Path| {
                read(&self.0.join(mount).join(group), file)?
                    .parse::<u64>()
                    .ok()
            };
            Path::new(group).ancestors().filter_map(limit).min()
        });
        limits.min()
    }

    /// Returns the state of the machine's own batteries. The batteries of mice and other devices do
    /// not count.
    pub fn battery(&self) -> Option<Battery> {
        let mut supplies = self.list("sys/class/power_supply");
        supplies.retain(|supply| !has_value(supply, "scope", "Device"));
        let (batteries, chargers): (Vec<_>, Vec<_>) = supplies
            .iter()
            .partition(|supply| has_value(supply, "type", "Battery"));

        // A battery also discharges while it is plugged in, if it is above its charge threshold.
        let is_discharging = batteries
            .iter()
            .any(|battery| has_value(battery, "status", "Discharging"))
            && !chargers
                .iter()
                .any(|charger| has_value(charger, "online", "1"));
        let charge_percent =
            read(batteries.first()?, "capacity").and_then(|text| text.parse().ok());

        Some(Battery {
            is_discharging,
            charge_percent,
        })
    }

    /// Returns the PCI display controllers and processing accelerators of the known vendors.
    pub fn accelerators(&self) -> Vec<Accelerator> {
        self.list("sys/bus/pci/devices")
            .iter()
            .filter_map(|device| self.accelerator(device))
            .collect()
    }

    fn accelerator(&self, device: &Path) -> Option<Accelerator> {
        let kind = match read(device, "class")?.get(..4)? {
            "0x03" => "GPU",
            "0x12" => "accelerator",
            _ => return None,
        };
        let id = read(device, "vendor")?;
        let (_, vendor) = VENDORS.iter().find(|(known, _)| *known == id)?;

        // NVIDIA's driver reports the model in `/proc`. Without any name, use the PCI device id.
        let nvidia = read(
            &self
                .0
                .join("proc/driver/nvidia/gpus")
                .join(device.file_name()?),
            "information",
        );
        let model = nvidia.and_then(|text| {
            Some(
                text.lines()
                    .next()?
                    .strip_prefix("Model:")?
                    .trim()
                    .to_owned(),
            )
        });
        let name = model
            .or_else(|| read(device, "product_name"))
            .filter(|name| !name.is_empty());
        let name = name.or_else(|| Some(format!("{vendor} {kind} {}", read(device, "device")?)))?;

        let memory_bytes =
            read(device, "mem_info_vram_total").and_then(|text| text.parse::<u64>().ok());
        Some(Accelerator {
            name,
            memory_mib: memory_bytes.map(|bytes| bytes >> 20),
        })
    }

    fn list(&self, dir: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.0.join(dir))
            .into_iter()
            .flatten()
            .flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        paths
    }
}

fn has_value(dir: &Path, file: &str, value: &str) -> bool {
    read(dir, file).as_deref() == Some(value)
}

fn read(dir: &Path, file: &str) -> Option<String> {
    fs::read_to_string(dir.join(file))
        .ok()
        .map(|text| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_laptop_in_a_cgroup() {
        let root = tempfile::tempdir().unwrap();
        let files = SystemFiles(root.path().to_owned());
        let write = |dir: &str, entries: &[(&str, &str)]| {
            let dir = root.path().join(dir);
            fs::create_dir_all(&dir).unwrap();
            for (name, text) in entries {
                fs::write(dir.join(name), format!("{text}\n")).unwrap();
            }
        };
        write(
            "sys/class/power_supply/mouse",
            &[
                ("type", "Battery"),
                ("scope", "Device"),
                ("status", "Discharging"),
            ],
        );
        assert_eq!(
            (
                files.battery(),
                files.memory_limit_bytes(),
                files.accelerators()
            ),
            (None, None, Vec::new())
        );

        write(
            "sys/class/power_supply/BAT0",
            &[
                ("type", "Battery"),
                ("status", "Discharging"),
                ("capacity", "71"),
            ],
        );
        for (online, is_discharging) in [("0", true), ("1", false)] {
            write(
                "sys/class/power_supply/AC",
                &[("type", "Mains"), ("online", online)],
            );
            assert_eq!(
                files.battery(),
                Some(Battery {
                    is_discharging,
                    charge_percent: Some(71)
                })
            );
        }

        write("proc/self", &[("cgroup", "0::/user/node")]);
        write("sys/fs/cgroup/user", &[("memory.max", "4096")]);
        write("sys/fs/cgroup/user/node", &[("memory.max", "max")]);
        assert_eq!(files.memory_limit_bytes(), Some(4_096));

        write(
            "sys/bus/pci/devices/1",
            &[("class", "0x030000"), ("vendor", "0x10de")],
        );
        write(
            "proc/driver/nvidia/gpus/1",
            &[("information", "Model: \t NVIDIA T4\nIRQ: 5")],
        );
        write(
            "sys/bus/pci/devices/2",
            &[
                ("class", "0x030000"),
                ("vendor", "0x1002"),
                ("device", "0x744c"),
            ],
        );
        write(
            "sys/bus/pci/devices/2",
            &[("mem_info_vram_total", "8388608")],
        );
        write(
            "sys/bus/pci/devices/3",
            &[("class", "0x020000"), ("vendor", "0x8086")],
        );
        let found: Vec<_> = files
            .accelerators()
            .into_iter()
            .map(|it| (it.name, it.memory_mib))
            .collect();
        assert_eq!(
            found,
            [
                ("NVIDIA T4".to_owned(), None),
                ("AMD GPU 0x744c".to_owned(), Some(8))
            ]
        );
    }
}
