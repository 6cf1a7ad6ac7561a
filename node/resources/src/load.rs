//! The CPU load of other programs, from the counters in `/proc/stat`.

/// The CPU time of the whole machine since it started, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CpuTimes {
    pub(crate) cores: u32,
    user: u64,
    nice: u64,
    system: u64,
    total: u64,
}

impl CpuTimes {
    /// Parses `/proc/stat`; see `man 5 proc_stat`.
    pub(crate) fn parse(stat: &str) -> Option<Self> {
        let line = stat.lines().next()?.strip_prefix("cpu ")?;
        // The fields after the eighth are for guests, and are already part of the first two.
        let ticks: Vec<u64> = line.split_whitespace().take(8).map_while(|field| field.parse().ok()).collect();
        let &[user, nice, system, ..] = ticks.as_slice() else { return None };
        let cores = stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count().try_into().ok()?;
        Some(Self { cores, user, nice, system, total: ticks.into_iter().fold(0, u64::saturating_add) })
    }

    /// Returns the average load of processes with normal priority since `before`, in thousandths of a core.
    ///
    /// Nodes and their jobs are niced, so they do not count. The kernel does not say on whose behalf it has worked, so
    /// its time is divided in proportion to user time.
    pub(crate) fn load_millicores(&self, before: &Self) -> Option<u32> {
        let since = |now: u64, then: u64| u128::from(now.saturating_sub(then));
        let user = since(self.user, before.user);
        let nice = since(self.nice, before.nice);
        let system = (since(self.system, before.system) * user).checked_div(user + nice).unwrap_or(0);
        let scaled = (user + system).saturating_mul(u128::from(self.cores) * 1_000);
        scaled.checked_div(since(self.total, before.total))?.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn niced_processes_are_not_load() {
        let times = |ticks: &str| CpuTimes::parse(&format!("cpu  {ticks}\ncpu0 0\ncpu1 0\nintr 5\n")).unwrap();
        let load = |ticks| times(ticks).load_millicores(&times("0 0 0 0"));
        assert_eq!(load("180 0 20 0 0 0 0 0 180 0"), Some(2_000));
        assert_eq!(load("0 180 20 0"), Some(0));
        assert_eq!(load("40 40 20 100"), Some(500));
        assert_eq!((load("0 0 0 0"), CpuTimes::parse("cpu  1 2")), (None, None));
    }
}
