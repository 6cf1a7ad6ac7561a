//! Backoff for the rebroadcast of overdue transactions to all validators.

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{Height, TimeMs};

/// Number of rebroadcasts without a new block before the backoff starts. They cover a leader
/// failover.
const PROMPT_REBROADCASTS: u32 = 8;
/// Delay between the later rebroadcasts.
const BACKOFF: Backoff = Backoff::from_millis(1_000, 16_000);

/// Slows a hub's rebroadcasts down while they produce no block. All times are monotonic.
#[derive(Clone, Copy, Debug, Default)]
pub struct RebroadcastTimer {
    tip: Height,
    /// Number of rebroadcasts at this tip.
    sent: u32,
    next_at: TimeMs,
}

impl RebroadcastTimer {
    /// Returns whether overdue transactions may be rebroadcast now.
    pub fn is_due(&self, now: TimeMs, tip: Height) -> bool {
        !self.is_backing_off(tip) || now >= self.next_at
    }

    /// Returns whether the backoff has started, which suggests that the chain is stalled. A new
    /// transaction should then go to all validators, because the last known leader may be gone and
    /// the next rebroadcast is far off.
    pub fn is_backing_off(&self, tip: Height) -> bool {
        tip == self.tip && self.sent >= PROMPT_REBROADCASTS
    }

    /// Records a rebroadcast.
    pub fn on_sent(&mut self, now: TimeMs, tip: Height) {
        let sent = if tip == self.tip {
            self.sent.saturating_add(1)
        } else {
            1
        };
        let pause_ms = BACKOFF.delay_ms(sent.saturating_sub(PROMPT_REBROADCASTS));
        *self = Self {
            tip,
            sent,
            next_at: now.plus_ms(pause_ms),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backs_off_only_while_no_block_arrives() {
        let mut timer = RebroadcastTimer::default();
        let mut sent_ms = Vec::new();
        for ms in (0..600_000).step_by(500) {
            if timer.is_due(TimeMs(ms), Height(7)) {
                timer.on_sent(TimeMs(ms), Height(7));
                sent_ms.push(ms);
            }
        }
        assert_eq!(sent_ms[7], 3_500, "a failover is not slowed down");
        assert!(sent_ms.len() <= 600 / 10, "{sent_ms:?}");
        let last = TimeMs(*sent_ms.last().unwrap());
        assert!(!timer.is_due(last, Height(7)) && timer.is_due(last, Height(8)));
    }
}
