//! Bounded waits for agents that may have missed a context switch. A *doubt* is a reason to suspect
//! such a miss. Times are monotonic unless their name says otherwise.

use std::collections::BTreeMap;

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::agent_name::AgentName;

use super::registers::Version;

/// A longer gap between two ticks means that the node did not run.
const TICK_GAP_MAX_MS: u64 = 3_000;
/// Time after T by which the other hosts have made a switch.
const SETTLE_MS: u64 = 500;
/// If a host has never seen a context, its jobs wait at most this long after the first peer has
/// answered.
const UNUSED_WAIT_MAX_MS: u64 = 2_000;
/// Maximum number of doubts. An agent whose doubt is dropped still catches up in the next periodic
/// round.
const DOUBTS_MAX: usize = 16_384;

/// The reason why a host must ask its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The node has started, or was suspended. This affects all of its agents.
    Woke,
    /// A switch was announced, and the agent has not made it. It may have been cancelled.
    Announced(AgentName, Version),
}

impl Cause {
    /// Returns how long jobs wait for peers that do not answer. A node that woke must first
    /// connect.
    const fn wait_max_ms(self) -> u64 {
        match self {
            Self::Woke => 8_000,
            Self::Announced(..) => 2_000,
        }
    }

    /// Returns the time from which the answers of peers are conclusive.
    fn answerable(self, since: TimeMs) -> TimeMs {
        if matches!(self, Self::Announced(..)) {
            since.plus_ms(SETTLE_MS)
        } else {
            since
        }
    }

    fn affects(self, agent: AgentName) -> bool {
        match self {
            Self::Woke => true,
            Self::Announced(name, _) => name == agent,
        }
    }
}

/// Decides when a host queries its peers outside the periodic rounds, and which agents' jobs wait
/// for the answers.
#[derive(Debug, Default)]
pub struct Doubts {
    since: BTreeMap<Cause, TimeMs>,
    last_tick_wall: Option<TimeMs>,
    /// When a peer first answered after the node woke.
    connected_at: Option<TimeMs>,
    /// Whether this host has seen any sign that the mesh uses contexts.
    is_in_use: bool,
}

impl Doubts {
    /// Detects a start or a suspension, during which only the wall clock advances. Call it at least
    /// every second, and before [`Self::delays`].
    pub fn tick(&mut self, now: TimeMs, wall: TimeMs) {
        if self
            .last_tick_wall
            .replace(wall)
            .is_none_or(|last| last.0.abs_diff(wall.0) > TICK_GAP_MAX_MS)
        {
            self.since.insert(Cause::Woke, now);
            self.connected_at = None;
        }
    }

    /// Records a peer's answer to a query that was sent at `asked`.
    pub fn on_answer(&mut self, asked: TimeMs, now: TimeMs) {
        if self
            .since
            .get(&Cause::Woke)
            .is_some_and(|woke| *woke <= asked)
        {
            self.connected_at.get_or_insert(now);
        }
    }

    /// Records that this host or a peer has a context.
    pub const fn on_use(&mut self) {
        self.is_in_use = true;
    }

    /// Returns whether periodic rounds are needed. A host that has seen no context learns of one
    /// when a peer asks it.
    pub const fn is_in_use(&self) -> bool {
        self.is_in_use
    }

    /// Adds a doubt that begins at `since`, which may be in the future.
    pub fn raise(&mut self, cause: Cause, since: TimeMs) {
        self.on_use();
        if self.since.len() < DOUBTS_MAX {
            self.since.insert(cause, since);
        }
    }

    /// Removes a doubt that needs no answer any more.
    pub fn settle(&mut self, cause: Cause) {
        self.since.remove(&cause);
    }

    /// Returns whether an agent's jobs must wait.
    pub fn delays(&self, agent: AgentName, now: TimeMs) -> bool {
        if !self.is_in_use
            && self
                .connected_at
                .is_some_and(|at| at.plus_ms(UNUSED_WAIT_MAX_MS) <= now)
        {
            return false;
        }
        let mut relevant = self.since.iter().filter(|(cause, _)| cause.affects(agent));
        relevant.any(|(cause, since)| (*since..since.plus_ms(cause.wait_max_ms())).contains(&now))
    }

    /// Returns whether the host should ask its peers now.
    pub fn needs_round(&self, now: TimeMs) -> bool {
        self.since
            .iter()
            .any(|(cause, since)| cause.answerable(*since) <= now)
    }

    /// Records a round of queries, and removes the doubts that it has settled. A round is complete
    /// if every peer answered.
    pub fn on_round(&mut self, began: TimeMs, is_complete: bool) {
        self.since.retain(|cause, since| {
            let end = if is_complete {
                cause.answerable(*since)
            } else {
                since.plus_ms(cause.wait_max_ms())
            };
            began < end
        });
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;
    use mesh30k_types::time::MeshTimeUs;

    use super::*;

    fn solver() -> AgentName {
        "solver".parse().unwrap()
    }

    #[test]
    fn unreachable_peers_delay_jobs_for_a_bounded_time() {
        let mut doubts = Doubts::default();
        doubts.tick(TimeMs(0), TimeMs(0));
        doubts.on_round(TimeMs(1), false);
        assert!(
            doubts.delays(solver(), TimeMs(3_000)),
            "the host may have missed the first context"
        );
        doubts.on_answer(TimeMs(2_900), TimeMs(3_000));
        assert!(doubts.delays(solver(), TimeMs(4_999)));
        assert!(
            !doubts.delays(solver(), TimeMs(5_000)) && !doubts.is_in_use(),
            "the mesh has no context"
        );
        doubts.on_use();
        assert!(doubts.delays(solver(), TimeMs(7_999)) && !doubts.delays(solver(), TimeMs(8_000)));
        doubts.on_round(TimeMs(8_000), false);
        assert!(!doubts.needs_round(TimeMs(9_000)));
    }

    #[test]
    fn answers_from_before_a_suspension_do_not_count() {
        let mut doubts = Doubts::default();
        doubts.tick(TimeMs(0), TimeMs(0));
        doubts.tick(TimeMs(20), TimeMs(60_000));
        doubts.on_round(TimeMs(10), true);
        assert!(doubts.delays(solver(), TimeMs(30)));
        doubts.on_round(TimeMs(30), true);
        assert!(!doubts.delays(solver(), TimeMs(40)));
    }

    #[test]
    fn announced_switch_delays_only_its_agent_and_only_after_its_time() {
        let mut doubts = Doubts::default();
        doubts.raise(
            Cause::Announced(
                solver(),
                Version {
                    at: MeshTimeUs(0),
                    tree: Hash::ZERO,
                },
            ),
            TimeMs(1_000),
        );
        doubts.on_round(TimeMs(1_001), true);
        assert!(!doubts.delays(solver(), TimeMs(999)) && doubts.delays(solver(), TimeMs(1_002)));
        assert!(!doubts.delays("camera".parse().unwrap(), TimeMs(1_002)));
        assert!(!doubts.needs_round(TimeMs(1_002)) && doubts.needs_round(TimeMs(1_500)));
    }
}
