//! Converts a node's timestamps to this machine's system clock, which dates its files.

use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::system_ms;

use crate::cmd::task::reconnect::retrying;

/// A reading of the node's clock between two readings of the system clock.
struct Sample {
    sent: TimeMs,
    node: TimeMs,
    received: TimeMs,
}

impl Sample {
    /// Converts a time from the node's clock to the system clock. Corrects only the part of the
    /// offset that the request's round trip cannot explain.
    fn to_local(&self, time: TimeMs) -> TimeMs {
        let ahead_ms = self.sent.since_ms(self.node);
        let behind_ms = self.node.since_ms(self.received);
        TimeMs(time.plus_ms(ahead_ms).0.saturating_sub(behind_ms))
    }
}

/// Returns what the system clock showed when the node's clock showed `time`.
pub(super) fn local_time(client: &ApiClient, time: TimeMs) -> Result<TimeMs, ClientError> {
    retrying(|| {
        let sent = TimeMs(system_ms());
        let node = client.status()?.clock;
        Ok(Sample {
            sent,
            node,
            received: TimeMs(system_ms()),
        }
        .to_local(time))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrects_an_offset_but_not_a_delay() {
        for (node_ms, local_ms) in [(1_005, 500), (900, 600), (1_110, 400)] {
            let sample = Sample {
                sent: TimeMs(1_000),
                node: TimeMs(node_ms),
                received: TimeMs(1_010),
            };
            assert_eq!(sample.to_local(TimeMs(500)), TimeMs(local_ms));
        }
    }
}
