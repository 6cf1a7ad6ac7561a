//! Delay-based congestion control, without I/O.
//!
//! Blobs share a TCP connection with Raft and events. TCP alone would fill the buffer in front of
//! the slowest link, and every vote would wait behind that data. The downloader therefore limits
//! the bytes that it has requested from a peer, so that they add about [`TARGET_US`] to the
//! round-trip time (RTT).
//!
//! The update rule is that of FAST TCP (Wei et al., 2006): in each round trip, the window is
//! multiplied by `(base RTT + target) / RTT`.

use crate::store::BLOCK_BYTES;
use crate::wire::READ_BYTES_MAX;

/// The queueing delay that a transfer may cause, in microseconds.
const TARGET_US: u64 = 10_000;
const WINDOW_BYTES_MIN: u64 = BLOCK_BYTES;
const WINDOW_BYTES_START: u64 = 4 * BLOCK_BYTES;
const WINDOW_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of concurrent requests to one peer. The peer's rate limit allows twice as many.
pub(super) const REQUESTS_MAX: usize = 64;

/// The congestion window for one peer.
#[derive(Debug)]
pub(super) struct Window {
    bytes: u64,
    in_flight_bytes: u64,
    requests: usize,
    base_rtt_us: Option<u64>,
    /// The window doubles in each round trip until a queue appears.
    is_slow_start: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: WINDOW_BYTES_START,
            in_flight_bytes: 0,
            requests: 0,
            base_rtt_us: None,
            is_slow_start: true,
        }
    }
}

impl Window {
    /// Reserves room for one request, and returns its size: `wanted_bytes`, or a smaller number of
    /// whole blocks.
    pub(super) fn take(&mut self, wanted_bytes: u64) -> Option<u64> {
        // A response also delays other messages while it is sent, so it may take only a third of
        // the target.
        let share =
            self.bytes * (TARGET_US / 3) / (self.base_rtt_us.unwrap_or_default() + TARGET_US);
        let bytes = (share / BLOCK_BYTES * BLOCK_BYTES)
            .clamp(BLOCK_BYTES, READ_BYTES_MAX)
            .min(wanted_bytes);
        if self.requests >= REQUESTS_MAX || self.in_flight_bytes + bytes > self.bytes {
            return None;
        }
        self.in_flight_bytes += bytes;
        self.requests += 1;
        Some(bytes)
    }

    /// Releases what [`Self::take`] reserved.
    pub(super) const fn release(&mut self, bytes: u64) {
        self.in_flight_bytes -= bytes;
        self.requests -= 1;
    }

    /// Adjusts the window after a response of `bytes`. Call it before the request is released.
    pub(super) fn on_response(&mut self, bytes: u64, rtt_us: u64) {
        let rtt_us = rtt_us.max(1);
        // The smallest window causes no queue, so a longer RTT means that the path has changed.
        let is_alone = self.bytes == WINDOW_BYTES_MIN && self.requests == 1;
        let base_us = match self.base_rtt_us {
            Some(base_us) if !is_alone => base_us.min(rtt_us),
            _ => rtt_us,
        };
        self.base_rtt_us = Some(base_us);
        self.is_slow_start &= rtt_us - base_us < TARGET_US / 2;
        let scaled = if self.is_slow_start {
            2 * bytes
        } else {
            (bytes * (base_us + TARGET_US) / rtt_us).min(2 * bytes)
        };
        // A window that is not being filled has not been tested, so it must not grow.
        if scaled < bytes || 2 * self.in_flight_bytes >= self.bytes {
            self.bytes = (self.bytes + scaled)
                .saturating_sub(bytes)
                .clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    /// Simulates a download through a link with an unlimited buffer. Returns the longest wait for
    /// the link and the share of time that it is busy, in percent, during the second half.
    fn simulate(bytes_per_ms: u64, rtt_us: u64) -> (u64, u64) {
        const HALF_US: u64 = 10_000_000;
        let mut window = Window::default();
        let mut in_flight = VecDeque::new();
        let mut now_us = 0;
        let mut free_at_us = 0;
        let mut wait_us = 0;
        let mut busy_us = 0;
        while now_us < 2 * HALF_US {
            while let Some(bytes) = window.take(u64::MAX) {
                let send_us = bytes * 1_000 / bytes_per_ms;
                free_at_us = now_us.max(free_at_us) + send_us;
                in_flight.push_back((now_us, free_at_us + rtt_us, bytes));
                if now_us >= HALF_US {
                    wait_us = wait_us.max(free_at_us - now_us);
                    busy_us += send_us;
                }
            }
            let (sent_us, arrival_us, bytes) = in_flight.pop_front().unwrap();
            now_us = arrival_us;
            window.on_response(bytes, now_us - sent_us);
            window.release(bytes);
        }
        (wait_us, busy_us * 100 / HALF_US)
    }

    proptest! {
        #[test]
        fn fills_the_link_with_a_short_queue(bytes_per_ms in 1_000..30_000_u64, rtt_us in 100..100_000_u64) {
            let (wait_us, busy_percent) = simulate(bytes_per_ms, rtt_us);
            let block_us = BLOCK_BYTES * 1_000 / bytes_per_ms;
            prop_assert!(wait_us <= 2 * TARGET_US + 2 * block_us, "a vote waits {wait_us} us");
            prop_assert!(busy_percent >= 60, "the link is busy {busy_percent} % of the time");
        }
    }
}
