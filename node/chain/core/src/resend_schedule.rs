//! Retransmission of an ordinary node's transactions: each one goes to more peers and waits longer with every attempt.

use std::collections::BTreeMap;

use mesh30k_ledger::types::TimeMs;

/// Delay before the first resend, in ms. It doubles up to [`DOUBLINGS_MAX`] times.
const RESEND_MS: u64 = 1_000;
const DOUBLINGS_MAX: u32 = 5;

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

/// Schedules the resends of pending transactions, which are identified by a key `K`. All times are monotonic.
#[derive(Clone, Debug)]
pub struct ResendSchedule<K> {
    /// The number of resends so far, and the time of the next.
    pending: BTreeMap<K, (u32, TimeMs)>,
    was_stalled: bool,
}

impl<K> Default for ResendSchedule<K> {
    fn default() -> Self {
        Self { pending: BTreeMap::new(), was_stalled: false }
    }
}

impl<K: Copy + Ord> ResendSchedule<K> {
    /// Records that a transaction was sent to the first hub. A known transaction keeps its schedule.
    pub fn on_sent(&mut self, now: TimeMs, key: K) {
        self.pending.entry(key).or_insert((0, now.plus_ms(RESEND_MS)));
    }

    /// Forgets the transactions for which `is_pending` returns `false`.
    pub fn retain(&mut self, is_pending: impl Fn(&K) -> bool) {
        self.pending.retain(|key, _| is_pending(key));
    }

    /// Returns up to `limit` transactions to send again now.
    ///
    /// Validators are not tried while the chain `is_stalled`, because all nodes would connect to them when they are
    /// weakest. When a stall ends, everything is due, because the hubs may have restarted.
    pub fn due(&mut self, now: TimeMs, is_stalled: bool, limit: usize) -> Vec<(Recipients, K)> {
        if std::mem::replace(&mut self.was_stalled, is_stalled) && !is_stalled {
            self.pending.values_mut().for_each(|entry| *entry = (entry.0.min(1), now));
        }
        let mut chosen = Vec::new();
        for (key, (resends, at)) in self.pending.iter_mut().filter(|(_, (_, at))| *at <= now).take(limit) {
            let recipients = match *resends {
                0 => Recipients::NextHub,
                2.. if !is_stalled => Recipients::HubsAndValidators,
                _ => Recipients::AllHubs,
            };
            *resends = resends.saturating_add(1);
            *at = now.plus_ms(RESEND_MS << (*resends).min(DOUBLINGS_MAX));
            chosen.push((recipients, *key));
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::Recipients::{AllHubs, HubsAndValidators, NextHub};
    use super::*;

    /// Returns the second and the recipients of each resend of one transaction that is never included.
    fn resends(end_s: u64, is_stalled: impl Fn(u64) -> bool) -> Vec<(u64, Recipients)> {
        let (mut schedule, mut sent) = (ResendSchedule::default(), Vec::new());
        for second in 0..end_s {
            let now = TimeMs(second * 1_000);
            schedule.on_sent(now, 'a');
            sent.extend(schedule.due(now, is_stalled(second), 9).into_iter().map(|(to, _)| (second, to)));
        }
        sent
    }

    #[test]
    fn censored_transaction_reaches_all_hubs_and_then_validators() {
        let expected = [(1, NextHub), (3, AllHubs), (7, HubsAndValidators), (15, HubsAndValidators)];
        assert_eq!(resends(30, |_| false), expected);
    }

    #[test]
    fn stall_spares_validators_and_its_end_triggers_resend() {
        let sent = resends(601, |second| second < 600);
        assert!(sent.len() <= 600 / 20 && sent.iter().all(|(_, to)| *to != HubsAndValidators), "{sent:?}");
        assert_eq!(sent.last(), Some(&(600, AllHubs)));
    }

    #[test]
    fn stuck_transactions_do_not_delay_others() {
        let mut schedule = ResendSchedule::default();
        (0..3).for_each(|key| schedule.on_sent(TimeMs(0), key));
        schedule.retain(|key| *key != 1);
        assert_eq!(schedule.due(TimeMs(1_000), false, 1), [(NextHub, 0)]);
        assert_eq!(schedule.due(TimeMs(1_500), false, 9), [(NextHub, 2)]);
    }
}
