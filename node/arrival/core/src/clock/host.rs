//! Clock offsets that a host reports for its agents. They supplement the cluster lead's own
//! measurements.
//!
//! A real host reports the offset from its own mesh time. Only emulated agents have a time service
//! (such as an NTP daemon) with a known error bound. A time service also protects the agent from a
//! cluster lead whose clock is wrong.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

/// Smallest error bound assumed for a time service, in microseconds. A smaller reported bound is
/// raised to this value.
pub const MIN_HOST_BOUND_US: u32 = 3_000;
/// Largest usable error bound, in microseconds. A report with a larger bound is ignored.
pub const MAX_HOST_BOUND_US: u32 = 100_000;
/// Maximum disagreement between the cluster lead and the agent's time service about the target
/// time. The service's error bound is added to this value. The tolerance covers path asymmetry and
/// clock drift.
const GUARD_US: i64 = 40_000;

/// A host's report of the offset of an agent's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ClockReport {
    /// The offset from true time, according to the agent's time service.
    TimeService(HostClock),
    /// The offset from the host's mesh time. It has no error bound, so it never overrides the
    /// cluster lead.
    MeshTime {
        /// Agent's clock minus the host's mesh time, in microseconds.
        offset_us: i64,
    },
}

/// The offset of an agent's clock, as reported by its time service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HostClock {
    /// Agent's clock minus true time, in microseconds.
    pub offset_us: i64,
    /// Maximum error of the offset (root distance), in microseconds.
    pub bound_us: u32,
}

impl HostClock {
    /// Returns the report with its bound raised to the minimum, or `None` if the bound is too large
    /// to be useful.
    pub fn checked(self) -> Option<Self> {
        let bound_us = self.bound_us.max(MIN_HOST_BOUND_US);
        (bound_us <= MAX_HOST_BOUND_US).then_some(Self { bound_us, ..self })
    }
}

/// Returns the target time T on the agent's clock.
///
/// This is normally `from_lead`, the value from the cluster lead. If the agent's time service
/// contradicts that value, T is computed from the time service instead.
pub fn guarded_target(
    target: MeshTimeUs,
    from_lead: LocalTimeUs,
    host: Option<HostClock>,
) -> LocalTimeUs {
    let Some(host) = host.and_then(HostClock::checked) else {
        return from_lead;
    };
    let from_time_service = LocalTimeUs(target.0).plus_us(host.offset_us);
    let gap_us = from_lead.since_us(from_time_service).saturating_abs();
    if gap_us > GUARD_US.saturating_add(i64::from(host.bound_us)) {
        from_time_service
    } else {
        from_lead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn implausible_target_from_lead_is_overridden() {
        let host = HostClock {
            offset_us: -70_000,
            bound_us: 5_000,
        };
        let target = MeshTimeUs(1_000_000);
        let from_lead = |us| guarded_target(target, LocalTimeUs(us), Some(host)).0;
        assert_eq!(
            [from_lead(930_000), from_lead(960_000), from_lead(886_000)],
            [930_000, 960_000, 886_000]
        );
        assert_eq!(
            [
                from_lead(1_130_000),
                from_lead(730_000),
                from_lead(i64::MIN),
                from_lead(i64::MAX)
            ],
            [930_000; 4]
        );
        assert_eq!(guarded_target(target, LocalTimeUs(5), None), LocalTimeUs(5));
        let vague = HostClock {
            offset_us: 0,
            bound_us: u32::MAX,
        };
        assert_eq!(
            guarded_target(target, LocalTimeUs(5), Some(vague)),
            LocalTimeUs(5)
        );
    }
}
