//! Facts about the whole machine.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;

use procfs_core::net::RouteEntries;

use crate::procfs::{self, TICK_MS};

/// Returns the size of the machine's memory in KiB.
///
/// # Errors
/// The system is unsupported.
pub fn memory_kib() -> io::Result<u64> {
    procfs::read("meminfo", |text| procfs::number(text, "MemTotal:"))
}

/// Returns the text of `/proc/cpuinfo`.
///
/// # Errors
/// The system is unsupported.
pub fn cpu_info() -> io::Result<String> {
    procfs::read("cpuinfo", |text| Some(text.to_owned()))
}

/// Returns the gateway of the default IPv4 route, or `None` if there is no such route.
///
/// # Errors
/// The routing table cannot be read, or the system is unsupported.
pub fn default_gateway() -> io::Result<Option<Ipv4Addr>> {
    procfs::parse("net/route").map(|routes| gateway_in(&routes))
}

fn gateway_in(routes: &RouteEntries) -> Option<Ipv4Addr> {
    let default = routes
        .0
        .iter()
        .find(|route| route.destination.is_unspecified())?;
    Some(default.gateway)
}

/// How a core was used for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CoreShares {
    /// The share of processes with normal priority.
    pub(crate) normal_percent: u64,
    pub(crate) niced_percent: u64,
    pub(crate) idle_percent: u64,
}

/// The CPU time of the whole machine, or of one core, since the machine started, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuTimes {
    pub cores: u32,
    user: u64,
    nice: u64,
    system: u64,
    /// Includes the time spent waiting for I/O.
    idle: u64,
    total: u64,
}

impl CpuTimes {
    /// Reads the current values.
    ///
    /// # Errors
    /// The system is unsupported.
    pub fn read() -> io::Result<Self> {
        procfs::read("stat", Self::parse)
    }

    /// Reads the current values of each online core, by its number.
    pub(crate) fn read_each_core() -> io::Result<BTreeMap<usize, Self>> {
        procfs::read("stat", |stat| Some(Self::parse_each_core(stat)))
    }

    /// Returns the time for which the cores have worked, in µs.
    pub const fn busy_us(&self) -> u64 {
        self.total
            .saturating_sub(self.idle)
            .saturating_mul(TICK_MS * 1_000)
    }

    /// Parses `/proc/stat`; see `man 5 proc_stat`.
    fn parse(stat: &str) -> Option<Self> {
        let line = stat.lines().next()?.strip_prefix("cpu ")?;
        let cores = Self::parse_each_core(stat).len().try_into().ok()?;
        Self::parse_line(line, cores)
    }

    fn parse_each_core(stat: &str) -> BTreeMap<usize, Self> {
        stat.lines()
            .filter_map(|line| {
                let (number, ticks) = line.strip_prefix("cpu")?.split_once(' ')?;
                Some((number.parse().ok()?, Self::parse_line(ticks, 1)?))
            })
            .collect()
    }

    fn parse_line(line: &str, cores: u32) -> Option<Self> {
        // The fields after the eighth are for guests, and are already part of the first two.
        let ticks: Vec<u64> = line
            .split_whitespace()
            .take(8)
            .map_while(|field| field.parse().ok())
            .collect();
        let &[user, nice, system, ..] = ticks.as_slice() else {
            return None;
        };

        // The fourth and fifth fields are `idle` and `iowait`.
        let idle = ticks
            .iter()
            .skip(3)
            .take(2)
            .copied()
            .fold(0, u64::saturating_add);

        Some(Self {
            cores,
            user,
            nice,
            system,
            idle,
            total: ticks.into_iter().fold(0, u64::saturating_add),
        })
    }

    /// Returns the average load of processes with normal priority since `before`, in thousandths of
    /// a core.
    ///
    /// Nodes and their jobs are niced, so they do not count. The kernel does not report which
    /// processes caused its system time, so that time is split in proportion to user time.
    pub fn load_millicores(&self, before: &Self) -> Option<u32> {
        let since = |now: u64, then: u64| u128::from(now.saturating_sub(then));
        let user = since(self.user, before.user);
        let nice = since(self.nice, before.nice);
        let system = (since(self.system, before.system) * user)
            .checked_div(user + nice)
            .unwrap_or(0);

        let scaled = (user + system).saturating_mul(u128::from(self.cores) * 1_000);
        scaled
            .checked_div(since(self.total, before.total))?
            .try_into()
            .ok()
    }

    /// Returns how one core was used since `before`, or `None` if no tick has passed.
    pub(crate) fn shares(&self, before: &Self) -> Option<CoreShares> {
        let total = self.total.saturating_sub(before.total);
        let percent = |ticks: u64| ticks.saturating_mul(100).checked_div(total);
        Some(CoreShares {
            normal_percent: (self.load_millicores(before)? / 10).into(),
            niced_percent: percent(self.nice.saturating_sub(before.nice))?,
            idle_percent: percent(self.idle.saturating_sub(before.idle))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_gateway_of_the_default_route() {
        use procfs_core::FromRead as _;

        let gateway = |text: &str| gateway_in(&RouteEntries::from_read(text.as_bytes()).unwrap());
        let local = "Iface Destination Gateway\neth0 0001A8C0 00000000 0001 0 0 0 00FFFFFF 0 0 0\n";
        assert_eq!(gateway(local), None);
        assert_eq!(
            gateway(&format!(
                "{local}eth0 00000000 0101A8C0 0003 0 0 0 00000000 0 0 0\n"
            )),
            Some([192, 168, 1, 1].into())
        );
    }

    #[test]
    fn busy_time_excludes_idle_and_iowait() {
        assert_eq!(
            CpuTimes::parse("cpu  10 0 5 1000 70 1 2\ncpu0 1 1 1 1 1\n")
                .unwrap()
                .busy_us(),
            180_000
        );
        assert_eq!(CpuTimes::parse("intr 5"), None);
    }

    #[test]
    fn cores_keep_their_numbers_if_one_is_offline() {
        let before =
            CpuTimes::parse_each_core("cpu  9 9 9 9\ncpu0 0 0 0 0\ncpu2 5 5 0 5\nintr 5\n");
        let after = CpuTimes::parse_each_core("cpu  9 9 9 9\ncpu0 0 0 0 0\ncpu2 15 15 0 10\n");
        let expected = CoreShares {
            normal_percent: 40,
            niced_percent: 40,
            idle_percent: 20,
        };
        assert_eq!(after[&2].shares(&before[&2]), Some(expected));
        assert_eq!(after[&0].shares(&before[&0]), None);
    }

    #[test]
    fn niced_processes_are_not_load() {
        let times = |ticks: &str| {
            CpuTimes::parse(&format!("cpu  {ticks}\ncpu0 0 0 0\ncpu1 0 0 0\nintr 5\n")).unwrap()
        };
        let load = |ticks| times(ticks).load_millicores(&times("0 0 0 0"));
        assert_eq!(load("180 0 20 0 0 0 0 0 180 0"), Some(2_000));
        assert_eq!(load("0 180 20 0"), Some(0));
        assert_eq!(load("40 40 20 100"), Some(500));
        assert_eq!((load("0 0 0 0"), CpuTimes::parse("cpu  1 2")), (None, None));
    }
}
