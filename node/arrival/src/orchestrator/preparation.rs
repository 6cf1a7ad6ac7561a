//! The lead time that attached programs need. Cluster leads do not probe programs, so it comes from
//! heartbeats.

use std::collections::BTreeMap;

use mesh30k_ledger::types::NodeId;

/// Minimum time for an event to reach a program, and for the program to be told to go.
const DELIVERY_MIN_US: u64 = 300_000;
/// Delivery time over three slow links, with a margin for starting a process.
const DELIVERY_US: u64 = 1_000_000;
/// The assumed work time of a program that has not been measured.
const UNMEASURED_US: u64 = 500_000;
/// Cap on a program's work time. Hosts report these times themselves, and one host must not be able
/// to postpone an event without limit.
const WORK_MAX_US: u64 = 30_000_000;
/// Extra time per program on the busiest host, because the programs of one host share its cores.
const PER_PROGRAM_US: u64 = 20_000;
const CONTENTION_MAX_US: u64 = 3_000_000;
/// The assumed speed at which a host fetches and unpacks a context: 10 MB/s.
const CONTEXT_BYTES_PER_US: u64 = 10;
/// Minimum time before a distant T at which programs are told to prepare. With it, a longer `--in`
/// gives more time to a program that is slower than measured.
const NOTICE_MIN_MS: u32 = 60_000;
const NOTICE_MAX_MS: u32 = 3_600_000;

/// Lead times for the programs of one action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Preparation {
    /// A requested T must be at least this far ahead. If it is too soon for some programs, the
    /// report names them.
    pub(super) least_us: i64,
    /// The lead time if the node chooses T.
    pub(super) ample_us: i64,
    /// How long before T programs are told to prepare.
    pub(super) notice_ms: u32,
}

impl Preparation {
    /// Estimates the lead times from the host and the work time of each program.
    pub(super) fn of(
        programs: impl IntoIterator<Item = (NodeId, u64)>,
        context_bytes: Option<u64>,
    ) -> Self {
        let mut per_host: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut slowest_us = 0;
        for (host, work_us) in programs {
            *per_host.entry(host).or_default() += 1;
            slowest_us = slowest_us.max(if work_us == 0 {
                UNMEASURED_US
            } else {
                work_us.min(WORK_MAX_US)
            });
        }

        let Some(most_on_host) = per_host.values().copied().max() else {
            return Self {
                least_us: 0,
                ample_us: 0,
                notice_ms: NOTICE_MIN_MS,
            };
        };

        let contention_us = most_on_host
            .saturating_mul(PER_PROGRAM_US)
            .min(CONTENTION_MAX_US);
        // Hosts also fetch from each other, so the number of copies can double in each round.
        let rounds = u64::from(per_host.len().max(1).ilog2()) + 1;
        let transfer_us = context_bytes.map_or(0, |bytes| {
            (bytes / CONTEXT_BYTES_PER_US)
                .saturating_mul(rounds)
                .saturating_add(DELIVERY_US)
        });

        let ample_us = transfer_us.saturating_add(DELIVERY_US + 2 * slowest_us + contention_us);
        let notice_ms = u32::try_from((ample_us / 1_000).saturating_mul(2)).unwrap_or(u32::MAX);
        Self {
            least_us: DELIVERY_MIN_US as i64,
            ample_us: i64::try_from(ample_us).unwrap_or(i64::MAX),
            notice_ms: notice_ms.clamp(NOTICE_MIN_MS, NOTICE_MAX_MS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lead_time_covers_slowest_program_and_context_up_to_a_limit() {
        let of = |work_us, bytes| Preparation::of([(NodeId(1), 1), (NodeId(2), work_us)], bytes);
        assert!(of(4_000_000, None).ample_us > 8_000_000);
        assert!(of(0, None).ample_us > of(1, None).ample_us);
        assert_eq!(of(u64::MAX, None), of(WORK_MAX_US, None));
        let large = of(1, Some(1_000_000_000));
        assert!(
            large.ample_us > 100_000_000 && i64::from(large.notice_ms) * 1_000 > large.ample_us
        );
        assert_eq!(of(1, Some(u64::MAX)).notice_ms, NOTICE_MAX_MS);
    }
}
