//! Eviction of temporary members that have vanished without leaving.
//!
//! The ledger's leader counts only the absence that it has observed continuously. After a sleep, a
//! clock step or a change of leader, the count starts again, so that working members have time to
//! reconnect.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};

use crate::seating::Candidate;

/// Absence after which a temporary member is removed.
pub const EVICT_AFTER_MS: u64 = 60_000;
/// Longer eviction timeout, used if the leader was recently connected to no member. The leader
/// itself may then have lost its network.
pub const EVICT_ALONE_AFTER_MS: u64 = 300_000;
/// A longer pause between two observations resets all absence timers.
const PAUSE_MS_MAX: u64 = 15_000;

/// Tracks how long each temporary member has been absent.
#[derive(Debug, Default)]
pub struct EvictionTimer {
    absent_since: BTreeMap<NodeId, TimeMs>,
    observed_at: TimeMs,
    /// The last time at which this node was connected to no member.
    alone_at: TimeMs,
}

impl EvictionTimer {
    /// Records the state of all members, including this node, and returns those to remove. `now`
    /// must keep running while the machine sleeps.
    pub fn observe(&mut self, now: TimeMs, members: &[Candidate]) -> Vec<NodeId> {
        let is_alone = members.iter().filter(|member| member.is_online).count() <= 1;
        if now.0.abs_diff(self.observed_at.0) > PAUSE_MS_MAX {
            self.absent_since.clear();
        }
        self.observed_at = now;
        if is_alone {
            self.alone_at = now;
        }

        let absent = members
            .iter()
            .filter(|member| member.is_temporary && !member.is_online);
        let since = |node| self.absent_since.get(&node).copied().unwrap_or(now);
        self.absent_since = absent
            .map(|member| (member.node, since(member.node)))
            .collect();
        let was_alone = now.since_ms(self.alone_at) < EVICT_AFTER_MS;
        let limit_ms = if was_alone {
            EVICT_ALONE_AFTER_MS
        } else {
            EVICT_AFTER_MS
        };
        let overdue = self
            .absent_since
            .iter()
            .filter(|(_, since)| now.since_ms(**since) >= limit_ms);
        overdue.map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Observes once a second, and returns the last verdict. `p` is permanent, `t` is temporary,
    /// and capitals are online.
    fn watch(timer: &mut EvictionTimer, seconds: Range<u64>, letters: &str) -> Vec<NodeId> {
        let member = |(id, letter): (u64, char)| Candidate {
            is_operator: false,
            node: NodeId(id),
            is_validator: id == 0,
            is_online: letter.is_uppercase(),
            is_reachable: true,
            is_leaving: false,
            is_temporary: letter.eq_ignore_ascii_case(&'t'),
        };
        let members: Vec<_> = (0..).zip(letters.chars()).map(member).collect();
        seconds.fold(Vec::new(), |_, second| {
            timer.observe(TimeMs(second * 1_000), &members)
        })
    }

    #[test]
    fn evicts_only_absent_temporary_members() {
        let mut timer = EvictionTimer::default();
        assert_eq!(watch(&mut timer, 0..60, "PpTt"), []);
        assert_eq!(watch(&mut timer, 60..61, "PpTt"), [NodeId(3)]);
        assert_eq!(watch(&mut timer, 61..62, "PpTT"), []);
    }

    #[test]
    fn sleep_and_clock_steps_restart_the_count() {
        let mut timer = EvictionTimer::default();
        for start in [1_000, 9_000, 0] {
            assert_eq!(watch(&mut timer, start..start + 60, "PPt"), []);
        }
        assert_eq!(watch(&mut timer, 60..61, "PPt"), [NodeId(2)]);
    }

    #[test]
    fn isolated_leader_waits_longer() {
        let mut timer = EvictionTimer::default();
        assert_eq!(watch(&mut timer, 0..200, "Ptt"), []);
        assert_eq!(watch(&mut timer, 200..210, "PTt"), []);
        assert_eq!(watch(&mut timer, 210..301, "Ptt"), [NodeId(2)]);
    }

    #[test]
    fn members_that_come_and_go_do_not_postpone_an_eviction() {
        let mut timer = EvictionTimer::default();
        for start in (0..320).step_by(40) {
            watch(&mut timer, start..start + 20, "PtT");
            watch(&mut timer, start + 20..start + 40, "Pt");
        }
        assert_eq!(watch(&mut timer, 320..321, "Pt"), [NodeId(1)]);
    }
}
