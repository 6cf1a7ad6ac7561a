//! Waits for disk space at startup. Even a read-only node must write its lock file and open its
//! database.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use mesh30k_home::config::Config;

use crate::diagnosis::facts::Disk;
use crate::output::note;

/// Free space that a node needs to start, unless `node.disk_read_only_mib` is lower.
const START_BYTES: u64 = 16 << 20;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Blocks until the node's disk has enough free space to start.
pub(crate) fn wait(config: &Config) -> Result<()> {
    wait_with(|| Disk::inspect(config), || thread::sleep(POLL_INTERVAL))
}

fn wait_with(mut inspect: impl FnMut() -> Result<Disk>, pause: impl Fn()) -> Result<()> {
    let mut disk = inspect()?;
    let needed_bytes = START_BYTES.min(disk.limits.read_only_bytes);
    if disk.free_bytes < needed_bytes {
        note(format_args!(
            "waiting for disk space: {} has {} MiB free, and the node needs {} MiB to start; free \
             up disk space and the node starts automatically",
            disk.dir.display(),
            disk.free_bytes >> 20,
            needed_bytes >> 20
        ));
    }
    while disk.free_bytes < needed_bytes {
        pause();
        disk = inspect()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use mesh30k_runtime::disk::DiskLimits;

    use super::*;

    #[test]
    fn waits_only_until_the_node_can_start_read_only() {
        let limits = DiskLimits {
            read_only_bytes: 256 << 20,
            resume_bytes: 384 << 20,
        };
        let mut readings = [0, START_BYTES - 1, START_BYTES].into_iter();
        let inspect = || {
            Ok(Disk {
                dir: "/data".into(),
                free_bytes: readings.next().unwrap(),
                limits,
                network_type: None,
            })
        };
        wait_with(inspect, || {}).unwrap();
        assert_eq!(readings.next(), None);
    }
}
