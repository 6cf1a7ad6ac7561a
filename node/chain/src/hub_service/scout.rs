//! Sans-IO search for blocks beyond an ordinary node's connected hubs, which may be outdated,
//! halted or withholding.
//!
//! A node that is behind *visits* one other source at a time. It cannot tell bad hubs from a
//! stalled chain, in which all nodes search at once. Visits therefore back off, and those to the
//! few validators and bootstrap nodes are spread over a time that grows with the network. Only a
//! source that kept the node up to date for a whole visit is visited again at once.

use std::hash::{DefaultHasher, Hash, Hasher};

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::hubs::Hub;

/// Age of the last block at which a node is behind, in ms. An idle chain produces a block every
/// 5 s.
const BEHIND_MS: u64 = 10_000;
/// Minimum time before the first visit to a stand-in (a hub that this node does not normally use),
/// in ms. It doubles with each visit.
const STAND_IN_PAUSE_MS: u64 = 20_000;
/// Minimum time before the first visit to a validator or bootstrap node, in ms. It doubles with
/// each visit.
const CENTRAL_PAUSE_MS: u64 = 60_000;
/// Maximum factor by which these two pauses grow.
const PAUSE_GROWTH_MAX: u64 = 16;
/// Spread of the visits to validators and bootstrap nodes, in ms per registered node. It allows
/// five visits a second.
const SPREAD_PER_NODE_MS: u64 = 200;
/// A visit ends once the node has fallen this many ms further behind, so a trickle of old blocks
/// cannot prolong it.
const VISIT_MS: u64 = 15_000;
/// Maximum length of a visit, in ms. The node then tries its regular hubs alone again.
const VISIT_MAX_MS: u64 = 600_000;

/// A source of blocks that a node tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Node(Hub),
    Bootstrap,
}

/// An open visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Visit {
    pub(super) source: Source,
    /// Whether a block has arrived since the visit began.
    pub(super) has_blocks: bool,
}

/// The input of [`Scout::step`].
#[derive(Clone, Copy, Debug)]
pub(super) struct ScoutInput<'a> {
    /// Age of the last block, in ms.
    pub(super) age_ms: u64,
    /// Time since the last block arrived, in ms.
    pub(super) still_ms: u64,
    /// Number of registered nodes.
    pub(super) nodes: u64,
    /// The hubs that this node does not use, without validators.
    pub(super) stand_ins: &'a [Hub],
    /// The validators that this node does not use.
    pub(super) validators: &'a [Hub],
}

/// The number of visits of one kind so far, and the time of the next.
#[derive(Clone, Copy, Debug)]
struct Timer {
    visits: u32,
    due_at: TimeMs,
}

#[derive(Clone, Copy, Debug)]
struct OpenVisit {
    source: Source,
    since: TimeMs,
    /// The lowest age of the last block during the visit, in ms.
    least_age_ms: u64,
}

/// Schedules the visits. All times are monotonic.
#[derive(Debug)]
pub(super) struct Scout {
    seed: u64,
    /// The timers for stand-ins and for the central nodes, while this node is behind.
    timers: Option<(Timer, Timer)>,
    open: Option<OpenVisit>,
    /// The source of the last visit, if the node was up to date at its end.
    proven: Option<Source>,
}

impl Scout {
    /// Creates a scout. `node` seeds the jitter and the choice of sources, and must differ between
    /// nodes.
    pub(super) fn new(node: impl Hash) -> Self {
        Self {
            seed: hash(node),
            timers: None,
            open: None,
            proven: None,
        }
    }

    /// Returns the visit that is open now.
    pub(super) fn step(&mut self, now: TimeMs, input: &ScoutInput<'_>) -> Option<Visit> {
        let is_current = input.age_ms < BEHIND_MS;

        // End a visit that has lasted too long, or during which this node fell further behind.
        if let Some(open) = &mut self.open {
            open.least_age_ms = open.least_age_ms.min(input.age_ms);
            let lost_ms = input.age_ms.saturating_sub(open.least_age_ms);
            if lost_ms >= VISIT_MS || now.since_ms(open.since) >= VISIT_MAX_MS {
                self.proven = is_current.then_some(open.source);
                self.open = None;
            }
        }

        if is_current {
            self.timers = None;
        } else if self.open.is_none() {
            let source = self
                .proven
                .take()
                .or_else(|| self.next_due_source(now, input));
            self.open = source.map(|source| OpenVisit {
                source,
                since: now,
                least_age_ms: input.age_ms,
            });
        }

        self.open.map(|open| Visit {
            source: open.source,
            has_blocks: input.still_ms < now.since_ms(open.since),
        })
    }

    fn next_due_source(&mut self, now: TimeMs, input: &ScoutInput<'_>) -> Option<Source> {
        let seed = self.seed;
        let spread_ms = input.nodes.saturating_mul(SPREAD_PER_NODE_MS);
        let timer = |visits: u32, first_ms: u64, spread_ms: u64| {
            let pause_ms =
                Backoff::from_millis(first_ms, first_ms.saturating_mul(PAUSE_GROWTH_MAX))
                    .delay_ms(visits);
            let jitter_ms = hash((seed, now.0, first_ms))
                .checked_rem(spread_ms.max(pause_ms / 2))
                .unwrap_or(0);
            let pause_ms = if visits == 0 {
                pause_ms
            } else {
                pause_ms.max(spread_ms)
            };
            Timer {
                visits,
                due_at: now.plus_ms(pause_ms.saturating_add(jitter_ms)),
            }
        };

        let pick = |hubs: &[Hub], turn: u32| {
            let at = (seed >> 1)
                .saturating_add(turn.into())
                .checked_rem(hubs.len() as u64)?;
            hubs.get(usize::try_from(at).ok()?)
                .copied()
                .map(Source::Node)
        };

        let (stand_in, central) = self.timers.get_or_insert_with(|| {
            (
                timer(0, STAND_IN_PAUSE_MS, 0),
                timer(0, CENTRAL_PAUSE_MS, spread_ms),
            )
        });

        if now >= central.due_at {
            let turn = central.visits;
            *central = timer(turn.saturating_add(1), CENTRAL_PAUSE_MS, spread_ms);
            let validator = if turn.is_multiple_of(2) {
                pick(input.validators, turn / 2)
            } else {
                None
            };
            return Some(validator.unwrap_or(Source::Bootstrap));
        }

        if now < stand_in.due_at {
            return None;
        }
        let turn = stand_in.visits;
        *stand_in = timer(turn.saturating_add(1), STAND_IN_PAUSE_MS, 0);
        pick(input.stand_ins, turn)
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;
    use mesh30k_p2p::PeerId;

    use super::*;

    /// Returns three stand-ins followed by two validators.
    fn hubs() -> Vec<Hub> {
        (0..5)
            .map(|id| Hub {
                node: NodeId(id),
                peer: PeerId::random(),
            })
            .collect()
    }

    /// Runs a node that gets blocks only while `delivers` says so. Returns the second and source of
    /// each visit.
    fn run(
        seed: u64,
        nodes: u64,
        all: &[Hub],
        delivers: impl Fn(Option<Source>) -> bool,
    ) -> Vec<(u64, Source)> {
        let mut scout = Scout::new(seed);
        let mut visits = Vec::new();
        let mut open = None;
        let mut block_ms = 0;
        let (stand_ins, validators) = all.split_at(3);
        for ms in (0..3_600_000).step_by(5_000) {
            if delivers(open) {
                block_ms = ms;
            }
            let outlook = ScoutInput {
                age_ms: ms - block_ms,
                still_ms: ms - block_ms,
                nodes,
                stand_ins,
                validators,
            };
            let source = scout.step(TimeMs(ms), &outlook).map(|visit| visit.source);
            visits.extend(
                source
                    .filter(|_| source != open)
                    .map(|source| (ms / 1_000, source)),
            );
            open = source;
        }
        visits
    }

    #[test]
    fn node_with_good_hubs_visits_nothing() {
        assert_eq!(run(1, 10, &hubs(), |_| true), []);
    }

    #[test]
    fn starved_node_tries_a_stand_in_first_and_every_source_eventually() {
        let all = hubs();
        for seed in 0..20 {
            let visits = run(seed, 10, &all, |_| false);
            assert!(
                matches!(visits[0], (30..=40, Source::Node(hub)) if all[..3].contains(&hub)),
                "{visits:?}"
            );
            let mut sources = all
                .iter()
                .copied()
                .map(Source::Node)
                .chain([Source::Bootstrap]);
            assert!(
                sources.all(|source| visits.iter().any(|visit| visit.1 == source)),
                "{visits:?}"
            );
            assert!(visits.len() < 25, "{visits:?}");
        }
    }

    #[test]
    fn node_stays_with_a_source_that_delivers() {
        let visits = run(1, 10, &hubs(), |source| source.is_some());
        assert!(
            visits.len() > 1 && visits.windows(2).all(|pair| pair[1].0 - pair[0].0 >= 600),
            "{visits:?}"
        );
    }

    #[test]
    fn stall_of_a_large_network_spares_the_validators() {
        let all = hubs();
        let mut by_minute = [0; 60];
        // A sample of one node in ten.
        for (second, source) in (0..3_000).flat_map(|seed| run(seed, 30_000, &all, |_| false)) {
            if !matches!(source, Source::Node(hub) if all[..3].contains(&hub)) {
                by_minute[usize::try_from(second / 60).unwrap()] += 10;
            }
        }
        assert!(
            by_minute[0] == 0 && by_minute.iter().all(|visits| *visits <= 10 * 60),
            "{by_minute:?}"
        );
    }

    #[test]
    fn node_returns_at_once_to_the_only_source_that_delivers() {
        let all = hubs();
        let honest = Source::Node(all[1]);
        let visits = run(1, 30_000, &all, |source| source == Some(honest));
        let later: Vec<_> = visits
            .iter()
            .skip_while(|visit| visit.1 != honest)
            .collect();
        assert!(later.len() >= 5, "{visits:?}");
        assert!(
            later
                .windows(2)
                .all(|pair| *pair[1] == (pair[0].0 + 610, honest)),
            "{visits:?}"
        );
    }

    #[test]
    fn trickle_of_old_blocks_does_not_prolong_a_visit() {
        let all = hubs();
        let (stand_ins, validators) = all.split_at(3);
        let mut scout = Scout::new(1_u64);
        let open_seconds = (0..60_000).step_by(1_000).filter(|ms| {
            let outlook = ScoutInput {
                age_ms: BEHIND_MS + *ms,
                still_ms: 0,
                nodes: 10,
                stand_ins,
                validators,
            };
            scout.step(TimeMs(*ms), &outlook).is_some()
        });
        assert_eq!(open_seconds.count(), 15);
    }
}
