//! Long polling for blocks: decides when an ordinary node asks which hub, and when it deprioritises
//! one.
//!
//! The node keeps one *poll* open at its first hub. A hub that withholds blocks looks the same as a
//! stalled chain, so the node also *probes* its other hubs while it is waiting. It deprioritises
//! the first hub only if that hub fails or another one has newer blocks. During a stall the probes
//! back off, and the open poll still delivers the next block at once.

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{Height, NodeId, TimeMs};

/// Time for which a hub holds a poll if it has no block, in ms. An idle chain produces a block
/// every 5 s.
pub const LONG_POLL_MS: u64 = 6_000;
/// Age of the last block at which a poll is overdue and probing starts, in ms.
pub const POLL_TIMEOUT_MS: u64 = 8_000;
/// Age at which a block must have reached every honest hub, in ms.
const LATE_BLOCK_MS: u64 = 2_000;
/// No probe is sent while the poll is younger than this many ms, because the node may be catching
/// up. This defers a probe by at most [`POLL_TIMEOUT_MS`], because a hub could keep every poll
/// fresh by sending one block at a time.
const FRESH_POLL_MS: u64 = 400;
/// Number of consecutive busy answers after which a hub has failed.
const BUSY_MAX: u32 = 4;
/// Number of consecutive failures that are retried at once, each at the next hub.
const IMMEDIATE_RETRIES: u32 = 3;
/// Delay after each further failure.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(250, 4_000);
/// Delay between probes at the same tip.
const PROBE_BACKOFF: Backoff = Backoff::from_millis(1_000, 16_000);

/// The result of a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollOutcome {
    /// The hub sent blocks, which may be invalid.
    Blocks,
    /// The hub says that it has no later block.
    NoNews,
    /// The hub is overloaded, for example because it is sending a large block to all its nodes.
    Busy,
    /// The request failed, or the hub cannot serve the blocks.
    Failed,
}

#[derive(Clone, Copy, Debug)]
struct OpenPoll {
    hub: NodeId,
    since: TimeMs,
    after: Height,
}

/// Schedules an ordinary node's polls and probes. All times are monotonic, and `hubs` is always
/// ordered best first.
#[derive(Clone, Debug, Default)]
pub struct HubPoller {
    open: Option<OpenPoll>,
    /// Number of consecutive failed polls.
    failures: u32,
    /// Number of consecutive busy answers.
    busy: u32,
    retry_at: TimeMs,
    /// The tip at the last probe, and the number of probes at that tip.
    probed: (Height, u32),
    probed_at: Option<TimeMs>,
    /// When a fresh poll first deferred the next probe.
    deferred_at: Option<TimeMs>,
    /// Rotates the probes over the hubs.
    turn: usize,
}

impl HubPoller {
    /// Returns the hub to poll now for the blocks after `tip`. The caller must cancel the previous
    /// poll.
    pub fn poll(&mut self, now: TimeMs, hubs: &[NodeId], tip: Height) -> Option<NodeId> {
        let hub = *hubs.first()?;
        if now < self.retry_at || self.open.is_some_and(|open| open.hub == hub) {
            return None;
        }
        self.open = Some(OpenPoll {
            hub,
            since: now,
            after: tip,
        });
        Some(hub)
    }

    /// Ends the open poll. `tip` is the node's height after it applied the answer. May return a hub
    /// to deprioritise.
    pub fn on_polled(&mut self, now: TimeMs, outcome: PollOutcome, tip: Height) -> Option<NodeId> {
        let OpenPoll { hub, since, after } = self.open.take()?;
        let busy = std::mem::take(&mut self.busy).saturating_add(1);
        let is_served = match outcome {
            PollOutcome::Blocks => tip > after,
            // A hub that answers early would make the node poll in a tight loop.
            PollOutcome::NoNews => tip == after && now.since_ms(since) >= LONG_POLL_MS / 2,
            PollOutcome::Busy if busy < BUSY_MAX => {
                self.busy = busy;
                self.retry_at = now.plus_ms(RETRY_BACKOFF.delay_ms(0));
                return None;
            }
            PollOutcome::Busy | PollOutcome::Failed => false,
        };

        if is_served {
            self.failures = 0;
            return None;
        }

        if let Some(delayed_retries) = self.failures.checked_sub(IMMEDIATE_RETRIES) {
            self.retry_at = now.plus_ms(RETRY_BACKOFF.delay_ms(delayed_retries));
        }
        self.failures = self.failures.saturating_add(1);
        Some(hub)
    }

    /// Returns another hub to ask now for the blocks after `tip`. Call this regularly while the
    /// node is waiting: its last block is [`POLL_TIMEOUT_MS`] old, or one of its transactions is
    /// overdue.
    pub fn probe(&mut self, now: TimeMs, hubs: &[NodeId], tip: Height) -> Option<NodeId> {
        let probes = if self.probed.0 == tip {
            self.probed.1
        } else {
            0
        };
        let pause_ms = PROBE_BACKOFF.delay_ms(probes.saturating_sub(1));
        let is_early = self.probed_at.is_some_and(|at| now.since_ms(at) < pause_ms);
        let is_fresh = self
            .open
            .is_some_and(|open| now.since_ms(open.since) < FRESH_POLL_MS);
        if is_early
            || (is_fresh && now.since_ms(*self.deferred_at.get_or_insert(now)) < POLL_TIMEOUT_MS)
        {
            return None;
        }

        self.deferred_at = None;
        let others = hubs.get(1..)?;
        let hub = *others.get(self.turn.checked_rem(others.len())?)?;
        self.turn = self.turn.wrapping_add(1);
        self.probed = (tip, probes.saturating_add(1));
        self.probed_at = Some(now);
        Some(hub)
    }

    /// Records that a probe of `hub` delivered a new block that is `age_ms` old. May return a hub
    /// to deprioritise.
    pub fn on_overtaken(&self, hub: NodeId, age_ms: u64) -> Option<NodeId> {
        self.open
            .map(|open| open.hub)
            .filter(|polled| *polled != hub && age_ms >= LATE_BLOCK_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP_MS: u64 = 100;
    const BLOCK_MS: u64 = 5_000;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Conduct {
        Honest,
        Refuses,
        Silent,
        Withholds,
        AnswersEarly,
        /// Serves each block 4 s late.
        Delays,
    }

    /// What happened in a run.
    struct Run {
        /// The delay of each block, in ms.
        delays_ms: Vec<u64>,
        requests: usize,
        deprioritised: Vec<NodeId>,
    }

    /// Follows a chain whose blocks appear at `times` through four hubs, until `end_ms`.
    fn run(conduct: [Conduct; 4], times: &[u64], end_ms: u64) -> Run {
        let mut poller = HubPoller::default();
        let mut hubs = [0, 1, 2, 3].map(NodeId).to_vec();
        let mut run = Run {
            delays_ms: Vec::new(),
            requests: 0,
            deprioritised: Vec::new(),
        };
        let mut tip = 0_usize;
        let mut open = None;
        for ms in (0..end_ms).step_by(STEP_MS as usize) {
            let now = TimeMs(ms);
            let mut deprioritised = None;
            let height_at = |hub: NodeId| match conduct[hub.0 as usize] {
                Conduct::Honest => times.iter().filter(|time| **time <= ms).count(),
                Conduct::Delays => times.iter().filter(|time| **time + 4_000 <= ms).count(),
                _ => 0,
            };
            if let Some(hub) = poller.poll(now, &hubs, Height(tip as u64)) {
                open = Some((hub, ms, tip));
                run.requests += 1;
            }
            if let Some((hub, since, after)) = open {
                let outcome = match conduct[hub.0 as usize] {
                    Conduct::Refuses => Some(PollOutcome::Failed),
                    Conduct::Silent => {
                        (ms >= since + POLL_TIMEOUT_MS).then_some(PollOutcome::Failed)
                    }
                    Conduct::AnswersEarly => Some(PollOutcome::NoNews),
                    _ if height_at(hub) > after => Some(PollOutcome::Blocks),
                    _ => (ms >= since + LONG_POLL_MS).then_some(PollOutcome::NoNews),
                };
                if let Some(outcome) = outcome {
                    tip = tip.max(height_at(hub));
                    open = None;
                    deprioritised = poller.on_polled(now, outcome, Height(tip as u64));
                }
            }
            let is_waiting = ms >= times[..tip].last().unwrap_or(&0) + POLL_TIMEOUT_MS;
            if is_waiting && let Some(hub) = poller.probe(now, &hubs, Height(tip as u64)) {
                run.requests += 1;
                if height_at(hub) > tip {
                    deprioritised =
                        deprioritised.or_else(|| poller.on_overtaken(hub, ms - times[tip]));
                    tip = height_at(hub);
                }
            }
            if let Some(hub) = deprioritised {
                hubs.sort_by_key(|other| *other == hub);
                run.deprioritised.push(hub);
            }
            let delivered = run.delays_ms.len();
            run.delays_ms
                .extend(times[delivered..tip].iter().map(|time| ms - time));
        }
        run
    }

    fn blocks(from_ms: u64, count: u64) -> Vec<u64> {
        (1..=count)
            .map(|number| from_ms + number * BLOCK_MS)
            .collect()
    }

    #[test]
    fn honest_hub_costs_one_request_per_block() {
        let run = run([Conduct::Honest; 4], &blocks(0, 20), 101_000);
        assert_eq!(
            (run.delays_ms, run.requests, run.deprioritised),
            (vec![0; 20], 21, vec![])
        );
    }

    #[test]
    fn faulty_hub_is_left_within_ten_seconds() {
        use Conduct::{AnswersEarly, Delays, Honest, Refuses, Silent, Withholds};
        for faulty in [Refuses, Silent, Withholds, AnswersEarly, Delays] {
            let run = run([faulty, Honest, Honest, Honest], &blocks(0, 20), 101_000);
            assert_eq!(run.deprioritised, [NodeId(0)], "{faulty:?}");
            assert!(
                BLOCK_MS + run.delays_ms[0] <= 10_000,
                "{faulty:?}: {:?}",
                run.delays_ms
            );
            assert_eq!(run.delays_ms[1..], [0; 19], "{faulty:?}");
        }
    }

    #[test]
    fn one_honest_hub_is_enough() {
        let conduct = [
            Conduct::Withholds,
            Conduct::Silent,
            Conduct::Withholds,
            Conduct::Honest,
        ];
        let run = run(conduct, &blocks(0, 40), 201_000);
        assert_eq!(run.delays_ms[20..], [0; 20], "{:?}", run.delays_ms);
    }

    #[test]
    fn stall_causes_few_requests_and_ends_at_once() {
        let times = [blocks(0, 2), blocks(600_000, 2)].concat();
        let run = run([Conduct::Honest; 4], &times, 611_000);
        assert!(run.requests <= 611 / 4, "{} requests", run.requests);
        assert!(run.deprioritised.is_empty());
        assert!(
            run.delays_ms.len() == 4 && run.delays_ms.iter().all(|delay_ms| *delay_ms <= STEP_MS)
        );
    }

    #[test]
    fn hub_that_sends_one_old_block_at_a_time_is_probed() {
        let mut poller = HubPoller::default();
        let hubs = [0, 1].map(NodeId);
        let probed = (0..30).find_map(|tip| {
            let now = TimeMs(tip * 390);
            let answered = TimeMs((tip + 1) * 390);
            poller.poll(now, &hubs, Height(tip));
            let probed = poller.probe(answered, &hubs, Height(tip));
            assert_eq!(
                poller.on_polled(answered, PollOutcome::Blocks, Height(tip + 1)),
                None
            );
            probed
        });
        assert_eq!(probed, Some(NodeId(1)));
    }

    #[test]
    fn busy_hub_is_asked_again_before_it_is_deprioritised() {
        let mut poller = HubPoller::default();
        let hubs = [0, 1].map(NodeId);
        let deprioritised = [0, 500, 1_000, 1_500].map(|ms| {
            assert_eq!(poller.poll(TimeMs(ms), &hubs, Height(0)), Some(NodeId(0)));
            poller.on_polled(TimeMs(ms), PollOutcome::Busy, Height(0))
        });
        assert_eq!(deprioritised, [None, None, None, Some(NodeId(0))]);
    }

    #[test]
    fn refusing_hubs_are_not_flooded() {
        let run = run([Conduct::Refuses; 4], &[], 600_000);
        assert!(run.requests <= 600 / 2, "{} requests", run.requests);
    }
}
