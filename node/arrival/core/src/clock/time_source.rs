//! Time source selection. Mesh time follows the first validator's clock and fails over to the next validator.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};

/// Timeout after which an unresponsive validator is skipped.
const TIMEOUT_MS: u64 = 10_000;
/// A skipped validator is retried after this delay.
const RETRY_AFTER_MS: u64 = 60_000;

/// The source of a node's mesh time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSource {
    /// This node's own clock. The other nodes synchronise to it.
    Own,
    /// The clock of this validator.
    Of(NodeId),
}

/// Selects the validator to synchronise with.
///
/// A validator synchronises only to validators earlier in the list, so there are no cycles. If it can reach none of
/// them, it keeps its last offset estimate (holdover), so mesh time does not jump. `now` may come from any monotonic
/// clock.
#[derive(Clone, Debug, Default)]
pub struct TimeSourceSelector {
    /// The validator that is not responding, and the time of its first failure.
    silent: Option<(NodeId, TimeMs)>,
    /// Maps each skipped validator to its retry time.
    skipped: BTreeMap<NodeId, TimeMs>,
}

impl TimeSourceSelector {
    /// Returns the time source that `me` should use now, or `None` if there are no validators.
    #[must_use]
    pub fn choose(&self, validators: &[NodeId], me: NodeId, now: TimeMs) -> Option<TimeSource> {
        let anchor = |node: NodeId| if node == me { TimeSource::Own } else { TimeSource::Of(node) };
        let is_there = |node: &NodeId| *node == me || self.skipped.get(node).is_none_or(|until| *until <= now);
        validators.iter().copied().find(is_there).or_else(|| validators.first().copied()).map(anchor)
    }

    /// Records that `node` responded.
    pub fn on_answer(&mut self, node: NodeId) {
        self.silent = None;
        self.skipped.remove(&node);
    }

    /// Records that `node` did not respond.
    pub fn on_silence(&mut self, node: NodeId, now: TimeMs) {
        let since = self.silent.filter(|(silent, _)| *silent == node).map_or(now, |(_, since)| since);
        self.silent = Some((node, since));
        // If this was a retry of a skipped validator, a single failure is enough to skip it again.
        if self.skipped.contains_key(&node) || now.since_ms(since) >= TIMEOUT_MS {
            self.silent = None;
            self.skipped.insert(node, now.plus_ms(RETRY_AFTER_MS));
        }
    }

    /// Drops the state of nodes that are no longer validators.
    pub fn retain(&mut self, validators: &[NodeId]) {
        self.skipped.retain(|node, _| validators.contains(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALIDATORS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    #[test]
    fn fails_over_to_next_validator_and_retries() {
        let mut choices = [2, 3, 9].map(|me| (NodeId(me), TimeSourceSelector::default()));
        let ask = |choices: &mut [(NodeId, TimeSourceSelector)], at: u64| {
            let asked = choices.iter_mut().map(|(me, choice)| {
                let anchor = choice.choose(&VALIDATORS, *me, TimeMs(at)).unwrap();
                match anchor {
                    TimeSource::Of(node) if node == NodeId(1) => choice.on_silence(node, TimeMs(at)),
                    TimeSource::Of(node) => choice.on_answer(node),
                    TimeSource::Own => {}
                }
                anchor
            });
            asked.collect::<Vec<_>>()
        };
        for at in (0..=TIMEOUT_MS).step_by(1_000) {
            assert_eq!(ask(&mut choices, at), [TimeSource::Of(NodeId(1)); 3]);
        }
        let next = [TimeSource::Own, TimeSource::Of(NodeId(2)), TimeSource::Of(NodeId(2))];
        assert_eq!(ask(&mut choices, 11_000), next, "all fail over to the second validator");
        assert_eq!(ask(&mut choices, 71_000), [TimeSource::Of(NodeId(1)); 3], "the first is retried");
        assert_eq!(ask(&mut choices, 71_001), next, "the first validator is skipped again");
        choices.iter_mut().for_each(|(_, choice)| choice.on_answer(NodeId(1)));
        assert_eq!(ask(&mut choices, 71_002), [TimeSource::Of(NodeId(1)); 3]);
    }

    #[test]
    fn answer_resets_timeout_and_first_validator_is_fallback() {
        let mut choice = TimeSourceSelector::default();
        for at in (0..100_000).step_by(9_000) {
            choice.on_silence(NodeId(1), TimeMs(at));
            choice.on_answer(NodeId(1));
        }
        assert_eq!(choice.choose(&VALIDATORS, NodeId(9), TimeMs(100_000)), Some(TimeSource::Of(NodeId(1))));
        assert_eq!(choice.choose(&[], NodeId(9), TimeMs(0)), None);
        for node in VALIDATORS {
            choice.on_silence(node, TimeMs(0));
            choice.on_silence(node, TimeMs(TIMEOUT_MS));
        }
        assert_eq!(choice.choose(&VALIDATORS, NodeId(9), TimeMs(TIMEOUT_MS)), Some(TimeSource::Of(NodeId(1))));
        choice.retain(&[NodeId(3)]);
        assert_eq!(choice.skipped.len(), 1);
    }
}
