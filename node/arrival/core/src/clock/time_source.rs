//! Time sources. Mesh time is the median of the system clocks of the first three validators that
//! respond.
//!
//! Every node, including the validators, measures the same three clocks and so follows the same
//! reference. The median lies between two honest clocks, whatever the third validator tells each
//! node. Validators report their system clocks and not their mesh time, so measurement errors
//! cannot feed back and accumulate.
//!
//! An ordinary node of a public network takes the median of three hubs instead. It measures each
//! hub's system clock too, and adds the hub's latest [`HubCorrection`]. A hub's corrections
//! therefore do not disturb the measurement.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_types::time::TimeUs;

use super::exchange::Exchange;
use super::link::{ClockEstimate, ClockLink};

/// Number of clocks in the median.
const SOURCES: usize = 3;
/// Two clocks agree if they differ by at most this much plus their error bounds.
const AGREEMENT_US: f64 = 1_000_000.0;
/// Minimum difference between two clocks at which the last block's time can break a tie. That block
/// may be several seconds old.
const DECIDABLE_US: f64 = 20_000_000.0;
/// A validator counts as down after it has failed to respond for this long.
const DOWN_MS: u64 = 10_000;
/// A validator's samples expire this long after its last response. Its replacement is ready well
/// before then.
const EXPIRY_MS: u64 = 25_000;
/// Number of exchanges in the initial burst.
const BURST: u32 = 8;
const BURST_GAP_MS: u64 = 40;
/// Number of exchanges until the end of the settling phase, during which startup CPU load can skew
/// the estimate.
const SETTLING: u32 = BURST + 12;
const SETTLING_GAP_MS: u64 = 500;
/// Number of exchanges after which the estimate has converged.
const CONVERGED: u32 = SETTLING + 64;
const CONVERGING_GAP_MS: u64 = 3_000;
const CONVERGED_GAP_MS: u64 = 10_000;
/// Retry interval after a failed exchange, until the validator counts as down.
const RETRY_GAP_MS: u64 = 250;
/// Limits on a hub's correction. A larger bound would let a false clock agree with any other.
const HUB_BOUND_MAX_US: f64 = 500_000.0;
const HUB_SKEW_MAX_PPM: f64 = 200.0;

/// The difference between a hub's mesh time and its system clock, as reported by the hub.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HubCorrection {
    /// Mesh time minus the hub's system clock, in microseconds.
    pub offset_us: f64,
    /// Rate of change of the offset, in ppm.
    pub skew_ppm: f64,
    /// Error bound of the offset, in microseconds.
    pub bound_us: f64,
}

/// The median of the validators' clocks.
#[derive(Clone, Debug, PartialEq)]
pub struct MedianClock {
    /// The offset of mesh time from the local clock.
    pub estimate: ClockEstimate,
    /// The validators that the other two outvoted, each with its clock minus mesh time in
    /// microseconds.
    pub outliers: Vec<(NodeId, f64)>,
}

/// The exchanges with one validator.
#[derive(Clone, Debug, Default)]
struct Source {
    link: ClockLink,
    /// The correction in the last response. It is zero for a validator.
    correction: HubCorrection,
    exchanges: u32,
    answered_at: TimeMs,
    /// The time of the first failure since the last response.
    failing_since: Option<TimeMs>,
    due_at: TimeMs,
    is_in_flight: bool,
}

impl Source {
    fn is_down(&self, now: TimeMs) -> bool {
        self.failing_since
            .is_some_and(|since| now.since_ms(since) >= DOWN_MS)
    }

    fn is_expired(&self, now: TimeMs) -> bool {
        now.since_ms(self.answered_at) >= EXPIRY_MS
    }

    fn gap_ms(&self, now: TimeMs) -> u64 {
        match self.exchanges {
            _ if self.is_down(now) => CONVERGING_GAP_MS,
            _ if self.failing_since.is_some() => RETRY_GAP_MS,
            0..BURST => BURST_GAP_MS,
            BURST..SETTLING => SETTLING_GAP_MS,
            // The last sample contradicts the others.
            _ if self.link.suspect().is_some() => SETTLING_GAP_MS,
            SETTLING..CONVERGED => CONVERGING_GAP_MS,
            CONVERGED.. => CONVERGED_GAP_MS,
        }
    }
}

/// Schedules clock exchanges with the validators and computes their median. `now` may come from any
/// monotonic clock.
#[derive(Clone, Debug)]
pub struct TimeSources {
    me: NodeId,
    validators: Vec<NodeId>,
    sources: BTreeMap<NodeId, Source>,
    /// The offset of the last median of three clocks, in microseconds. It is 0 before the first.
    voted_offset_us: f64,
    /// The clock that this node reports as a validator, minus the local clock, in microseconds.
    own_offset_us: f64,
    last_block: Option<TimeMs>,
}

impl TimeSources {
    /// Creates the time sources of node `me`, which may be a validator.
    pub const fn new(me: NodeId) -> Self {
        Self {
            me,
            validators: Vec::new(),
            sources: BTreeMap::new(),
            voted_offset_us: 0.0,
            own_offset_us: 0.0,
            last_block: None,
        }
    }

    /// Sets how far the clock that this node reports as a validator is ahead of the local clock.
    pub const fn set_own_offset(&mut self, offset_us: i64) {
        self.own_offset_us = offset_us as f64;
    }

    /// Sets the time of the last final block, which breaks a tie between two clocks that disagree.
    /// Unlike an earlier median, it is the same on all nodes, even after a restart. Use it only
    /// where block time follows mesh time.
    pub const fn set_last_block(&mut self, time: TimeMs) {
        self.last_block = Some(time);
    }

    /// Sets the possible time sources, best first: the validators in the ledger's order, or an
    /// ordinary node's hubs.
    pub fn set_sources(&mut self, validators: Vec<NodeId>) {
        self.sources.retain(|node, _| validators.contains(node));
        for node in validators.iter().filter(|node| **node != self.me) {
            self.sources.entry(*node).or_default();
        }
        self.validators = validators;
    }

    /// Discards all samples, for a change between validators and hubs. The caller keeps its last
    /// estimate until the new sources have completed their bursts.
    pub fn clear(&mut self) {
        self.validators.clear();
        self.sources.clear();
    }

    /// Records that the local clock was set forward by `step_us`, which invalidates all samples as
    /// in [`Self::clear`].
    pub fn on_local_step(&mut self, step_us: i64) {
        self.clear();
        self.voted_offset_us -= step_us as f64;
    }

    /// Records the correction that a hub sent with an exchange.
    pub fn on_correction(&mut self, hub: NodeId, correction: HubCorrection) {
        let Some(source) = self.sources.get_mut(&hub) else {
            return;
        };
        source.correction = HubCorrection {
            skew_ppm: correction
                .skew_ppm
                .clamp(-HUB_SKEW_MAX_PPM, HUB_SKEW_MAX_PPM),
            bound_us: correction.bound_us.clamp(0.0, HUB_BOUND_MAX_US),
            ..correction
        };
    }

    /// Returns the validators to exchange timestamps with now. Report each result to
    /// [`Self::on_exchange`].
    pub fn take_due(&mut self, now: TimeMs) -> Vec<NodeId> {
        let due: Vec<NodeId> = self
            .idle()
            .filter(|(_, due_at)| *due_at <= now)
            .map(|(node, _)| node)
            .collect();
        for (node, source) in &mut self.sources {
            source.is_in_flight |= due.contains(node);
        }
        due
    }

    /// Returns the time at which the next exchange is due, not counting those in flight.
    pub fn next_due(&self) -> Option<TimeMs> {
        self.idle().map(|(_, due_at)| due_at).min()
    }

    /// Records an exchange in which `node` supplied `t2` and `t3`. `None` means that it did not
    /// respond.
    pub fn on_exchange(&mut self, now: TimeMs, node: NodeId, exchange: Option<Exchange>) {
        let Some(source) = self.sources.get_mut(&node) else {
            return;
        };
        if source.is_expired(now) {
            source.link = ClockLink::new();
            source.exchanges = 0;
        }
        if exchange.is_some_and(|exchange| source.link.record(exchange).is_ok()) {
            source.exchanges = source.exchanges.saturating_add(1);
            source.answered_at = now;
            source.failing_since = None;
        } else {
            source.failing_since.get_or_insert(now);
        }
        source.due_at = now.plus_ms(source.gap_ms(now));
        source.is_in_flight = false;
    }

    /// Returns mesh time at the local time `at`, or `None` if the caller should keep its last
    /// estimate (holdover).
    ///
    /// If only two clocks are available and they agree, the first is used. If they disagree, the
    /// last block breaks the tie, or else the last median of three, or else the local clock. A
    /// single clock is used only if all other validators are down.
    pub fn median(&mut self, now: TimeMs, at: TimeUs) -> Option<MedianClock> {
        let available = self
            .validators
            .iter()
            .filter_map(|node| Some((*node, self.estimate(*node, now, at)?)));
        let mut clocks: Vec<(NodeId, ClockEstimate)> = available.take(SOURCES).collect();

        let mut outliers = Vec::new();
        let estimate = match clocks[..] {
            [] => return None,
            [(only, estimate)] => {
                if !self.are_all_down_except(&[only], now) {
                    return None;
                }
                estimate
            }
            [(_, first), (_, second)] if agree(&first, &second) => first,
            [(one, first), (other, second)] => match self.last_block {
                None => nearer(self.voted_offset_us, first, second),
                Some(_) if !self.are_all_down_except(&[one, other], now) => return None,
                Some(_) if (first.offset_us - second.offset_us).abs() < DECIDABLE_US => first,
                Some(block) => nearer(block.0 as f64 * 1e3 - at.0 as f64, first, second),
            },
            _ => {
                clocks.sort_by(|(_, a), (_, b)| a.offset_us.total_cmp(&b.offset_us));
                let (_, median) = *clocks.get(SOURCES / 2)?;
                let apart = clocks.iter().filter(|(_, clock)| !agree(clock, &median));
                outliers
                    .extend(apart.map(|(node, clock)| (*node, clock.offset_us - median.offset_us)));
                self.voted_offset_us = median.offset_us;
                median
            }
        };
        Some(MedianClock { estimate, outliers })
    }

    fn are_all_down_except(&self, answering: &[NodeId], now: TimeMs) -> bool {
        self.sources
            .iter()
            .all(|(node, source)| answering.contains(node) || source.is_down(now))
    }

    /// Returns the estimate of one validator's clock. It needs a full burst, because the first
    /// exchange may include the time to connect.
    fn estimate(&self, node: NodeId, now: TimeMs, at: TimeUs) -> Option<ClockEstimate> {
        if node == self.me {
            let offset_us = self.own_offset_us;
            let (skew_ppm, sigma_us, bound_us, delay_min_us) = Default::default();
            return Some(ClockEstimate {
                offset_us,
                skew_ppm,
                at,
                sigma_us,
                bound_us,
                delay_min_us,
                samples: 0,
            });
        }

        let source = self
            .sources
            .get(&node)
            .filter(|source| !source.is_expired(now))?;
        if source.exchanges < BURST {
            return None;
        }
        let measured = source.link.estimate(at)?;

        // A hub reports how far mesh time is from its own clock, and the error bound of that value.
        let HubCorrection {
            offset_us,
            skew_ppm,
            bound_us,
        } = source.correction;
        let drift_us = skew_ppm * now.since_ms(source.answered_at) as f64 / 1e3;
        Some(ClockEstimate {
            offset_us: measured.offset_us + offset_us + drift_us,
            skew_ppm: measured.skew_ppm + skew_ppm,
            bound_us: measured.bound_us + bound_us,
            ..measured
        })
    }

    /// Returns the polled validators that have no exchange in flight, each with its due time.
    /// Validators are polled in order, up to the third that is not failing.
    fn idle(&self) -> impl Iterator<Item = (NodeId, TimeMs)> {
        let last = self
            .validators
            .iter()
            .enumerate()
            .filter(|(_, node)| !self.is_failing(**node))
            .nth(SOURCES - 1);
        let polled = self
            .validators
            .iter()
            .take(last.map_or(usize::MAX, |(index, _)| index.saturating_add(1)));

        polled.filter_map(|node| {
            self.sources
                .get(node)
                .filter(|source| !source.is_in_flight)
                .map(|source| (*node, source.due_at))
        })
    }

    fn is_failing(&self, node: NodeId) -> bool {
        self.sources
            .get(&node)
            .is_some_and(|source| source.failing_since.is_some())
    }
}

fn nearer(offset_us: f64, first: ClockEstimate, second: ClockEstimate) -> ClockEstimate {
    if (first.offset_us - offset_us).abs() <= (second.offset_us - offset_us).abs() {
        first
    } else {
        second
    }
}

fn agree(one: &ClockEstimate, other: &ClockEstimate) -> bool {
    (one.offset_us - other.offset_us).abs() <= AGREEMENT_US + one.bound_us + other.bound_us
}

#[cfg(test)]
mod tests {
    use mesh30k_types::time::LocalTimeUs;
    use proptest::prelude::*;

    use super::*;

    const HOUR_US: i64 = 3_600_000_000;
    const ONE_WAY_US: i64 = 300;

    /// A node among four validators. All clock errors are in microseconds from true time.
    struct Node {
        sources: TimeSources,
        error_us: i64,
        now: TimeMs,
        median: Option<MedianClock>,
        exchanges: [u32; 4],
    }

    impl Node {
        fn new(me: u64, error_us: i64) -> Self {
            let mut sources = TimeSources::new(NodeId(me));
            sources.set_sources((1..=4).map(NodeId).collect());
            Self {
                sources,
                error_us,
                now: TimeMs(0),
                median: None,
                exchanges: [0; 4],
            }
        }

        /// Runs for `seconds`, and returns each error that mesh time had. `None` in `clocks` is a
        /// silent validator.
        fn run(&mut self, seconds: u64, clocks: [Option<i64>; 4]) -> Vec<i64> {
            let end = self.now.plus_ms(seconds * 1_000);
            let mut errors = Vec::new();
            while self.now < end {
                let true_us = 100 * HOUR_US + i64::try_from(self.now.0).unwrap() * 1_000;
                let t1 = TimeUs(true_us + self.error_us);
                for node in self.sources.take_due(self.now) {
                    let index = usize::try_from(node.0).unwrap() - 1;
                    let remote =
                        clocks[index].map(|error_us| LocalTimeUs(true_us + ONE_WAY_US + error_us));
                    let exchange = remote.map(|t2| Exchange {
                        t1,
                        t2,
                        t3: t2,
                        t4: t1.plus_us(2 * ONE_WAY_US),
                    });
                    self.exchanges[index] += 1;
                    self.sources.on_exchange(self.now, node, exchange);
                    if let Some(median) = self.sources.median(self.now, t1) {
                        errors.push(self.error_us + median.estimate.offset_us.round() as i64);
                        self.median = Some(median);
                    }
                }
                self.now = self.sources.next_due().unwrap().max(self.now);
            }
            errors
        }
    }

    proptest! {
        #[test]
        fn all_nodes_follow_the_same_clock(clocks in prop::array::uniform4(-HOUR_US..HOUR_US), own in -HOUR_US..HOUR_US) {
            let mut first_three = clocks[..3].to_vec();
            first_three.sort_unstable();
            for (me, error_us) in (1..).zip(clocks.into_iter().chain([own])) {
                prop_assert_eq!(Node::new(me, error_us).run(2, clocks.map(Some)).pop(), Some(first_three[1]));
            }
        }

        /// The liar changes its clock or falls silent at will, and one honest validator may be
        /// down.
        #[test]
        fn liar_cannot_move_time_beyond_honest_clocks(
            honest in prop::array::uniform4(-50_000_i64..50_000),
            liar in 0_usize..4,
            down in 0_usize..8,
            lies in prop::collection::vec(prop::option::of(prop_oneof![-HOUR_US..-2_000_000, 2_000_000..HOUR_US]), 1..4),
        ) {
            let mut node = Node::new(9, 0);
            for lie in lies {
                let clock = |index: usize| if index == liar { lie } else { (index != down).then_some(honest[index]) };
                let errors = node.run(30, std::array::from_fn(clock));
                prop_assert!(!errors.is_empty() && errors.iter().all(|us| us.abs() <= 50_000), "{:?}", errors);
            }
        }
    }

    #[test]
    fn hub_corrections_apply_at_once_and_add_to_the_bound() {
        let mut node = Node::new(9, 0);
        let clocks = [HOUR_US, -HOUR_US, 5_000_000, 0];
        node.run(60, clocks.map(Some));
        let own_bound_us = node.median.as_ref().unwrap().estimate.bound_us;
        for (hub, error_us) in (1..).zip(clocks) {
            let offset_us = if hub == 1 { 0.0 } else { -error_us as f64 };
            node.sources.on_correction(
                NodeId(hub),
                HubCorrection {
                    offset_us,
                    skew_ppm: 0.0,
                    bound_us: 4_000.0,
                },
            );
        }
        assert!(
            node.run(10, clocks.map(Some))
                .iter()
                .all(|error_us| *error_us == 0)
        );
        let median = node.median.unwrap();
        assert!(
            (median.estimate.bound_us - own_bound_us - 4_000.0).abs() < 500.0,
            "{median:?}"
        );
        assert!(
            matches!(median.outliers[..], [(NodeId(1), _)]),
            "{median:?}"
        );
    }

    #[test]
    fn change_of_sources_holds_over_and_cannot_follow_a_single_liar() {
        let mut node = Node::new(9, 0);
        node.run(2, [Some(700); 4]);
        node.sources.clear();
        node.sources.set_sources((1..=4).map(NodeId).collect());
        assert_eq!(node.sources.median(node.now, TimeUs(0)), None);
        let errors = node.run(2, [HOUR_US, 700, 700, 700].map(Some));
        assert!(
            !errors.is_empty() && errors.iter().all(|error_us| *error_us == 700),
            "{errors:?}"
        );
    }

    #[test]
    fn outvoted_validator_keeps_mesh_time_when_only_two_clocks_remain() {
        let mut node = Node::new(1, HOUR_US);
        node.run(2, [HOUR_US, 0, 0, 0].map(Some));
        let errors = node.run(60, [Some(HOUR_US), Some(0), None, None]);
        assert!(
            !errors.is_empty() && errors.iter().all(|error_us| *error_us == 0),
            "{errors:?}"
        );
    }

    #[test]
    fn setting_the_local_clock_does_not_move_mesh_time() {
        for me in [1, 2, 9] {
            let mut node = Node::new(me, 0);
            node.run(60, [Some(0); 4]);
            node.error_us = 60_000_000;
            node.sources.on_local_step(node.error_us);
            node.sources.set_sources((1..=4).map(NodeId).collect());
            let errors = node.run(2, [Some(0); 4]);
            assert!(
                !errors.is_empty() && errors.iter().all(|error_us| *error_us == 0),
                "{errors:?}"
            );
        }
    }

    #[test]
    fn slow_first_exchange_does_not_become_mesh_time() {
        let mut node = Node::new(2, 0);
        let t1 = TimeUs(100 * HOUR_US - 300_000);
        let t2 = LocalTimeUs(t1.0 + 200_000);
        let exchange = Exchange {
            t1,
            t2,
            t3: t2,
            t4: TimeUs(t2.0 + ONE_WAY_US),
        };
        node.sources
            .on_exchange(node.now, NodeId(1), Some(exchange));
        assert_eq!(node.sources.median(node.now, t1), None);
        let errors = node.run(2, [Some(0), Some(0), None, None]);
        assert!(
            !errors.is_empty() && errors.iter().all(|error_us| error_us.abs() < 1_000),
            "{errors:?}"
        );
    }

    #[test]
    fn outvoted_validator_is_named() {
        let mut node = Node::new(9, 0);
        node.run(2, [HOUR_US, 0, -900_000, 0].map(Some));
        assert_eq!(node.median.unwrap().outliers, [(NodeId(1), HOUR_US as f64)]);
    }

    #[test]
    fn next_validator_replaces_silent_one_until_it_returns() {
        let mut node = Node::new(9, 0);
        let all = [10_000, 20_000, 30_000, 40_000].map(Some);
        node.run(600, all);
        assert!(
            node.exchanges[0] < 130 && node.exchanges[3] == 0,
            "{:?}",
            node.exchanges
        );
        let mut errors = node.run(40, [None, all[1], all[2], all[3]]);
        errors.extend(node.run(5, all));
        errors.dedup();
        assert_eq!(errors, [20_000, 30_000, 20_000], "one step each way");
    }

    #[test]
    fn single_clock_is_used_only_when_the_others_are_down() {
        let mut node = Node::new(9, 0);
        let alone = [Some(HOUR_US), None, None, None];
        assert_eq!(node.run(9, alone), Vec::<i64>::new());
        assert_eq!(node.run(3, alone).pop(), Some(HOUR_US));
        let mut only = TimeSources::new(NodeId(1));
        only.set_sources(vec![NodeId(1)]);
        assert!(only.median(TimeMs(0), TimeUs(0)).is_some() && only.next_due().is_none());
    }

    #[test]
    fn two_disagreeing_validators_do_not_split_mesh_time() {
        for (wrong_us, chosen_us) in [(HOUR_US, 0), (-HOUR_US, 0), (5_000_000, 5_000_000)] {
            for (me, error_us) in [(1, wrong_us), (2, 0), (9, wrong_us), (9, 0)] {
                let mut node = Node::new(me, error_us);
                node.sources.set_last_block(TimeUs(100 * HOUR_US).to_ms());
                let mut errors = node.run(15, [Some(wrong_us), Some(0), None, None]);
                errors.dedup();
                assert_eq!(errors, [chosen_us], "node {me}");
            }
        }
    }
}
