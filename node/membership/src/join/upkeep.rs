//! Sans-IO debouncing and backoff for updates to a node's ledger record.

use std::collections::BTreeSet;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::features::topology::MAX_ADDRESSES;
use mesh30k_ledger::types::{NetworkKind, TimeMs};

/// Debounce time for new addresses. Network interfaces can appear and disappear while a machine
/// starts.
const SETTLED_MS: u64 = 10_000;
/// Time for which a node must be unreachable before it withdraws its addresses. Withdrawal can cost
/// the node its voter and cluster lead roles, so a brief denial-of-service attack must not trigger
/// it.
const UNREACHED_MS: u64 = 300_000;
/// Initial delay between attempts. It doubles after each attempt.
const PAUSE_MS: u64 = 60_000;
/// Maximum delay between attempts. The backoff resets after an idle time of this length.
const PAUSE_MAX_MS: u64 = 3_600_000;

/// Limits repeated updates of the ledger record, with exponential backoff.
#[derive(Debug, Default)]
pub(super) struct UpdateThrottle {
    last: Option<TimeMs>,
    /// Number of attempts since the backoff was reset.
    attempts: u32,
}

impl UpdateThrottle {
    /// Returns whether an attempt is allowed now, and if so records it.
    pub(super) fn begin_attempt_if_due(&mut self, now: TimeMs) -> bool {
        let since_ms = self.last.map_or(u64::MAX, |last| now.since_ms(last));
        let pause_ms =
            Backoff::from_millis(PAUSE_MS, PAUSE_MAX_MS).delay_ms(self.attempts.saturating_sub(1));
        if since_ms < pause_ms {
            return false;
        }
        let is_quiet = since_ms >= pause_ms.saturating_add(PAUSE_MAX_MS);
        self.attempts = if is_quiet {
            1
        } else {
            self.attempts.saturating_add(1)
        };
        self.last = Some(now);
        true
    }
}

/// Compares a node's reachable addresses with those on the ledger.
#[derive(Debug, Default)]
pub(super) struct AddressWatch {
    seen: Option<Vec<String>>,
    since: TimeMs,
    pace: UpdateThrottle,
    kind: NetworkKind,
}

impl AddressWatch {
    /// Creates a watch. On a network without fees, the node publishes its first addresses at once
    /// and retries without backoff.
    pub(super) fn new(kind: NetworkKind) -> Self {
        Self {
            kind,
            ..Self::default()
        }
    }

    /// Returns the new address list if an update is due. Addresses that are already on the ledger
    /// stay first.
    pub(super) fn due(
        &mut self,
        now: TimeMs,
        recorded: &[String],
        present: &[String],
    ) -> Option<Vec<String>> {
        let kept = recorded.iter().filter(|address| present.contains(address));
        let fresh = present.iter().filter(|address| !recorded.contains(address));
        let wanted: Vec<String> = kept.chain(fresh).take(MAX_ADDRESSES).cloned().collect();

        if self.seen.as_ref() != Some(&wanted) {
            self.seen = Some(wanted.clone());
            self.since = now;
        }

        let is_same = wanted.iter().collect::<BTreeSet<_>>() == recorded.iter().collect();
        let settled_ms = match wanted.is_empty() {
            true => UNREACHED_MS,
            false if !self.kind.is_work_paid() && recorded.is_empty() => 0,
            false => SETTLED_MS,
        };
        let is_due = !is_same && now.since_ms(self.since) >= settled_ms;
        (is_due && (!self.kind.is_work_paid() || self.pace.begin_attempt_if_due(now)))
            .then_some(wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn new_addresses_are_reported_once_stable() {
        let mut watch = AddressWatch::default();
        let known = texts(&["a", "b"]);
        let new = texts(&["c", "b"]);
        let at = |seconds: u64| TimeMs(1_000_000 + seconds * 1_000);
        assert_eq!(
            watch.due(at(0), &known, &texts(&["b", "a"])),
            None,
            "the order does not matter"
        );
        assert_eq!(
            watch.due(at(100), &known, &[]),
            None,
            "one failed dial must not withdraw addresses"
        );
        assert_eq!(watch.due(at(200), &known, &new), None);
        assert_eq!(watch.due(at(209), &known, &new), None);
        assert_eq!(watch.due(at(210), &known, &new), Some(texts(&["b", "c"])));
        assert_eq!(
            watch.due(at(215), &known, &new),
            None,
            "a retry must wait for the backoff"
        );
        assert_eq!(watch.due(at(270), &known, &new), Some(texts(&["b", "c"])));
        assert_eq!(
            watch.due(at(331), &texts(&["b", "c"]), &new),
            None,
            "the ledger is up to date"
        );
        let many: Vec<String> = (0..9).map(|n| n.to_string()).collect();
        watch.due(at(9_000), &known, &many);
        assert_eq!(
            watch.due(at(9_010), &known, &many).map(|some| some.len()),
            Some(MAX_ADDRESSES)
        );
    }

    #[test]
    fn private_member_publishes_first_addresses_at_once() {
        let mut watch = AddressWatch::new(NetworkKind::Private);
        let new = texts(&["a"]);
        assert_eq!(watch.due(TimeMs(1), &[], &new), Some(new.clone()));
        assert_eq!(
            watch.due(TimeMs(2), &[], &new),
            Some(new.clone()),
            "a retry does not wait"
        );
        assert_eq!(
            watch.due(TimeMs(3), &new, &texts(&["b"])),
            None,
            "a change must settle"
        );
    }

    #[test]
    fn unreachable_node_withdraws_its_addresses() {
        let mut watch = AddressWatch::default();
        let known = texts(&["a"]);
        assert_eq!(watch.due(TimeMs(50_000), &known, &[]), None);
        assert_eq!(watch.due(TimeMs(349_000), &known, &[]), None);
        assert_eq!(watch.due(TimeMs(350_000), &known, &[]), Some(Vec::new()));
    }

    #[test]
    fn frequent_updates_back_off() {
        let mut pace = UpdateThrottle::default();
        let tries: Vec<u64> = (0..86_400)
            .filter(|second| pace.begin_attempt_if_due(TimeMs(second * 1_000)))
            .collect();
        assert_eq!(tries[..5], [0, 60, 180, 420, 900]);
        assert!(tries.len() < 32, "{} in a day", tries.len());
        assert!(
            pace.begin_attempt_if_due(TimeMs(86_400_000 * 3))
                && pace.begin_attempt_if_due(TimeMs(86_400_000 * 3 + PAUSE_MS)),
            "the backoff resets"
        );
    }
}
