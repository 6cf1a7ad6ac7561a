//! Retransmission of an ordinary node's transactions: each one goes to more peers and waits longer
//! with every attempt.
//!
//! If a transaction becomes final only after a resend, later ones go first to the hub that
//! delivered it. A slow block has the same effect, so this changes only the order of hubs for
//! transactions, and not the hub that is polled.

use std::collections::BTreeMap;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::TimeMs;

/// Delay before the first resend, in ms.
const RESEND_MS: u64 = 1_000;
const RESEND_BACKOFF: Backoff = Backoff::from_millis(RESEND_MS, 32_000);

/// The peers to which a transaction is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Recipients {
    /// The node's second hub.
    NextHub,
    /// All connected hubs.
    AllHubs,
    /// All connected hubs and some validators, in case every hub censors the transaction.
    HubsAndValidators,
}

#[derive(Clone, Copy, Debug)]
struct Pending<H> {
    /// The hub that got the transaction first.
    hub: Option<H>,
    resends: u32,
    next_resend: TimeMs,
}

/// Schedules the resends of pending transactions. `K` identifies a transaction, and `H` a hub. All
/// times are monotonic.
#[derive(Clone, Debug)]
pub struct ResendSchedule<K, H> {
    pending: BTreeMap<K, Pending<H>>,
    /// The hub that last delivered a resent transaction.
    preferred: Option<H>,
    was_stalled: bool,
}

impl<K, H> Default for ResendSchedule<K, H> {
    fn default() -> Self {
        Self {
            pending: BTreeMap::new(),
            preferred: None,
            was_stalled: false,
        }
    }
}

impl<K: Copy + Ord, H: Copy + Eq> ResendSchedule<K, H> {
    /// Returns the connected `hubs` in the order in which they get a transaction.
    pub fn order(&self, mut hubs: Vec<H>) -> Vec<H> {
        let first = hubs.iter().position(|hub| Some(*hub) == self.preferred);
        hubs.rotate_left(first.unwrap_or(0));
        hubs
    }

    /// Records that a transaction was sent to the first hub. A known transaction keeps its
    /// schedule.
    pub fn on_sent(&mut self, now: TimeMs, key: K, hub: Option<H>) {
        self.pending.entry(key).or_insert(Pending {
            hub,
            resends: 0,
            next_resend: now.plus_ms(RESEND_MS),
        });
    }

    /// Forgets the transactions for which `is_pending` returns `false`. If one of them became final
    /// only after a resend to another of the connected `hubs`, that hub becomes the preferred one.
    pub fn retain(&mut self, hubs: Vec<H>, is_pending: impl Fn(&K) -> bool) {
        let hubs = self.order(hubs);
        self.pending.retain(|key, pending| {
            let stays = is_pending(key);
            // Guess the delivering hub from the number of resends: the first goes to the second
            // hub, and the second to all hubs. Later resends also go to validators, so they
            // identify no hub.
            if !stays && matches!(pending.resends, 1 | 2) && pending.hub.as_ref() == hubs.first() {
                self.preferred = hubs
                    .get(pending.resends as usize)
                    .copied()
                    .or(self.preferred);
            }
            stays
        });
    }

    /// Returns up to `limit` transactions to send again now.
    ///
    /// Validators are not tried while the chain `is_stalled`, because all nodes would connect to
    /// them while they are already overloaded or failing. When a stall ends, every transaction is
    /// due, because the hubs may have restarted.
    pub fn due(&mut self, now: TimeMs, is_stalled: bool, limit: usize) -> Vec<(Recipients, K)> {
        if std::mem::replace(&mut self.was_stalled, is_stalled) && !is_stalled {
            for pending in self.pending.values_mut() {
                // The stall delayed the transaction, so its hub is not blamed.
                *pending = Pending {
                    hub: None,
                    resends: pending.resends.min(1),
                    next_resend: now,
                };
            }
        }

        let mut chosen = Vec::new();
        for (key, pending) in self
            .pending
            .iter_mut()
            .filter(|(_, it)| it.next_resend <= now)
            .take(limit)
        {
            let recipients = match pending.resends {
                0 => Recipients::NextHub,
                2.. if !is_stalled => Recipients::HubsAndValidators,
                _ => Recipients::AllHubs,
            };
            pending.resends = pending.resends.saturating_add(1);
            pending.next_resend = now.plus_ms(RESEND_BACKOFF.delay_ms(pending.resends));
            chosen.push((recipients, *key));
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::Recipients::{AllHubs, HubsAndValidators, NextHub};
    use super::*;

    /// Returns the second and the recipients of each resend of one transaction that is never
    /// included.
    fn resends(end_s: u64, is_stalled: impl Fn(u64) -> bool) -> Vec<(u64, Recipients)> {
        let mut schedule = ResendSchedule::default();
        let mut sent = Vec::new();
        for second in 0..end_s {
            let now = TimeMs(second * 1_000);
            schedule.on_sent(now, 'a', Some(1));
            sent.extend(
                schedule
                    .due(now, is_stalled(second), 9)
                    .into_iter()
                    .map(|(to, _)| (second, to)),
            );
        }
        sent
    }

    /// Sends four transactions in sequence through hubs 1 to 4. Returns the seconds until each
    /// reached a hub that `forwards` it.
    fn delays_s(forwards: impl Fn(u64, u8) -> bool) -> Vec<u64> {
        let mut schedule = ResendSchedule::default();
        let connected = || vec![1, 2, 3, 4];
        let send = |key: u64| {
            let hubs = schedule.order(connected());
            let mut delay_s = 0;
            schedule.on_sent(TimeMs(key * 60_000), key, Some(hubs[0]));
            let mut reached = &hubs[..1];
            while !reached.iter().any(|hub| forwards(key, *hub)) {
                delay_s += 1;
                for (to, _) in schedule.due(TimeMs(key * 60_000 + delay_s * 1_000), false, 9) {
                    reached = if to == NextHub {
                        &hubs[1..2]
                    } else {
                        &hubs[..]
                    };
                }
            }
            schedule.retain(connected(), |_| false);
            delay_s
        };
        (0..4).map(send).collect()
    }

    #[test]
    fn censoring_hubs_delay_only_the_first_transactions() {
        assert_eq!(delays_s(|_, hub| hub != 1), [1, 0, 0, 0]);
        assert_eq!(delays_s(|_, hub| hub > 2), [3, 0, 0, 0]);
        assert_eq!(delays_s(|_, hub| hub == 4), [3, 1, 0, 0]);
        assert_eq!(
            delays_s(|key, hub| hub != if key < 2 { 1 } else { 2 }),
            [1, 0, 1, 0],
            "the censor changes"
        );
    }

    #[test]
    fn censored_burst_changes_hub_once() {
        let mut schedule = ResendSchedule::default();
        let connected = || vec![1, 2, 3];
        for key in 0..2 {
            schedule.on_sent(TimeMs(0), key, Some(1));
        }
        schedule.due(TimeMs(1_000), false, 9);
        for included in 0..2 {
            schedule.retain(connected(), |key| *key > included);
            assert_eq!(schedule.order(connected()), [2, 3, 1]);
        }
        assert_eq!(
            schedule.order(vec![1, 3]),
            [1, 3],
            "the preferred hub has disconnected"
        );
    }

    #[test]
    fn stall_does_not_change_hub() {
        let mut schedule = ResendSchedule::default();
        schedule.on_sent(TimeMs(0), 'a', Some(1));
        schedule.due(TimeMs(7_000), true, 9);
        schedule.due(TimeMs(8_000), false, 9);
        schedule.retain(vec![1, 2, 3], |_| false);
        assert_eq!(schedule.order(vec![1, 2, 3]), [1, 2, 3]);
    }

    #[test]
    fn censored_transaction_reaches_all_hubs_and_then_validators() {
        let expected = [
            (1, NextHub),
            (3, AllHubs),
            (7, HubsAndValidators),
            (15, HubsAndValidators),
        ];
        assert_eq!(resends(30, |_| false), expected);
    }

    #[test]
    fn stall_spares_validators_and_its_end_triggers_resend() {
        let sent = resends(601, |second| second < 600);
        assert!(
            sent.len() <= 600 / 20 && sent.iter().all(|(_, to)| *to != HubsAndValidators),
            "{sent:?}"
        );
        assert_eq!(sent.last(), Some(&(600, AllHubs)));
    }

    #[test]
    fn stuck_transactions_do_not_delay_others() {
        let mut schedule = ResendSchedule::default();
        for key in 0..3 {
            schedule.on_sent(TimeMs(0), key, Some(1));
        }
        schedule.retain(vec![1], |key| *key != 1);
        assert_eq!(schedule.due(TimeMs(1_000), false, 1), [(NextHub, 0)]);
        assert_eq!(schedule.due(TimeMs(1_500), false, 9), [(NextHub, 2)]);
    }
}
