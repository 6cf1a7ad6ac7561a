//! Duplicate identity detection: two processes that run copies of one data directory, as after the
//! cloning of a virtual machine.
//!
//! The copies have the same peer id, so they never connect to each other. Instead, each process
//! checks in at a witness with a random instance number, which is new after each restart. If
//! the witness sees A, then B, and then A again, both processes have run at the same time.
//!
//! A witness may lie, so its report only causes a warning.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::types::{NodeId, SpanMs, TimeMs};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick};
use tokio::sync::watch;

use super::wire::CheckIn;

/// Backoff between check-ins. It resets when the connection to the witness is lost, because a copy
/// that connects displaces this node's connection.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(600));
/// Time for which a report is shown. It exceeds the longest pause.
const SHOWN_MS: u64 = 15 * 60_000;
/// Number of one node's latest instances that a witness remembers.
const INSTANCES_MAX: usize = 4;
/// Maximum number of nodes that a witness remembers.
const NODES_MAX: usize = 4_096;

/// Watches the latest report of a second copy of this node.
pub type CopyWatch = watch::Receiver<Option<CopyReport>>;

/// A witness's report that another process uses this node's identity.
#[derive(Clone, Copy, Debug)]
pub struct CopyReport {
    witness: NodeId,
    at: TimeMs,
}

impl CopyReport {
    /// Returns the warning for the owner, unless the report is old. `now` is monotonic time.
    pub fn warning(&self, now: TimeMs) -> Option<String> {
        let age = SpanMs(now.since_ms(self.at));
        if age.0 >= SHOWN_MS {
            return None;
        }

        Some(format!(
            "node {} reported a second copy of this node {age} ago; if both still run, \
             stop one, and let its machine join with a new --dir",
            self.witness
        ))
    }
}

/// The instances that have checked in at this witness, newest first.
#[derive(Default)]
pub(super) struct CheckIns(BTreeMap<NodeId, VecDeque<u64>>);

impl CheckIns {
    /// Records a check-in. Returns whether another instance has checked in since this one last did.
    pub(super) fn record(&mut self, node: NodeId, instance: u64) -> bool {
        if self.0.len() >= NODES_MAX && !self.0.contains_key(&node) {
            self.0.pop_last();
        }

        let seen = self.0.entry(node).or_default();
        let has_copy = seen.iter().skip(1).any(|it| *it == instance);
        seen.retain(|it| *it != instance);
        seen.push_front(instance);
        seen.truncate(INSTANCES_MAX);
        has_copy
    }
}

/// Checks in for as long as the node runs, and publishes each report of a copy.
pub(super) async fn keep_checking_in(
    ledger: &LedgerHandle,
    control: &Control,
    reports: &watch::Sender<Option<CopyReport>>,
) {
    let instance = getrandom::u64().unwrap_or(0);
    let mut check_ins = 0_u32;
    loop {
        let Some((witness, peer)) = choose_witness(ledger, control) else {
            shared_tick::sleep(PAUSES.delay(0)).await;
            continue;
        };

        if check_in(control, peer, instance).await == Some(true) {
            tracing::warn!(
                rate_limited = true,
                %witness,
                "a peer reports a second copy of this node; see `mesh30k status`"
            );
            let at = clock::monotonic();
            reports.send_replace(Some(CopyReport { witness, at }));
        }

        tokio::select! {
            () = shared_tick::sleep(PAUSES.delay(check_ins)) => {
                check_ins = check_ins.saturating_add(1);
            }
            () = disconnected(control, peer) => {
                check_ins = 0;
                shared_tick::sleep(PAUSES.delay(0)).await;
            }
        }
    }
}

/// Returns the oldest peer among those that this node keeps connected, so that a copy chooses the
/// same one.
fn choose_witness(ledger: &LedgerHandle, control: &Control) -> Option<(NodeId, PeerId)> {
    let roster = ledger.reader().roster();
    let hubs = ledger.reader().shared_roster().hubs();
    let peers = if hubs.is_ordinary() {
        hubs.peers()
    } else {
        control.peers().iter().map(|it| it.peer).collect()
    };
    peers
        .into_iter()
        .filter(|peer| control.is_connected(peer))
        .filter_map(|peer| Some((roster.node_of(&peer)?, peer)))
        .min()
}

async fn check_in(control: &Control, peer: PeerId, instance: u64) -> Option<bool> {
    call(control, peer, CheckIn { instance })
        .await
        .inspect_err(|error| tracing::debug!(%peer, %error, "check-in at the witness failed"))
        .ok()
}

async fn disconnected(control: &Control, peer: PeerId) {
    let mut changes = control.peer_changes();
    while control.is_connected(&peer) && changes.changed().await.is_ok() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the instances that a witness warns during these check-ins of one node.
    fn warned(mut instances: Vec<u64>) -> Vec<u64> {
        let mut check_ins = CheckIns::default();
        instances.retain(|instance| check_ins.record(NodeId(1), *instance));
        instances
    }

    #[test]
    fn only_alternating_instances_are_copies() {
        assert!(warned(vec![1, 1, 2, 2, 3]).is_empty(), "restarts");
        assert_eq!(warned(vec![1, 2, 1, 2, 2]), [1, 2]);
        assert_eq!(warned(vec![1, 2, 3, 1, 2, 3]), [1, 2, 3]);
    }
}
