//! A summary of many hosts' heartbeats, which a private mesh sends to its members in their place.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use crate::heartbeat::MAX_HOSTS;
use crate::varint;

/// Hosts whose heartbeats are on time, with bounds on the times of their newest ones.
///
/// The ids are run-length encoded, so the size depends only on the gaps between them.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LiveHosts {
    runs: Vec<Run>,
    /// No host's newest heartbeat is older than this.
    oldest: MeshTimeUs,
    /// The newest heartbeat of all, and its host. It shows that the sector is not stalled.
    newest: (MeshTimeUs, NodeId),
}

/// The ids from `first` to `last`, inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Run {
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    first: u64,
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    last: u64,
}

impl LiveHosts {
    /// Summarises the hosts' newest heartbeats, given in the order of their ids. Returns `None` if
    /// there are none.
    pub fn of(heartbeats: &[(NodeId, MeshTimeUs)]) -> Option<Self> {
        let mut runs: Vec<Run> = Vec::new();
        for (NodeId(id), _) in heartbeats {
            match runs.last_mut() {
                Some(run) if run.last.checked_add(1) == Some(*id) => run.last = *id,
                _ => runs.push(Run {
                    first: *id,
                    last: *id,
                }),
            }
        }

        Some(Self {
            runs,
            oldest: heartbeats.iter().map(|(_, sent)| *sent).min()?,
            newest: heartbeats.iter().map(|(host, sent)| (*sent, *host)).max()?,
        })
    }

    /// Returns a lower bound on the time of the newest heartbeat of `host`, or `None` if the host
    /// is not listed. `known` is the reader's previous value.
    pub(super) fn heard(&self, host: NodeId, known: MeshTimeUs) -> Option<MeshTimeUs> {
        let mut runs = self.runs.iter().take(MAX_HOSTS);
        runs.find(|run| (run.first..=run.last).contains(&host.0))?;

        let (newest, newest_host) = self.newest;
        if host == newest_host {
            return Some(newest);
        }
        // A value beyond the newest heartbeat dates from before mesh time was stepped back.
        let is_better = (self.oldest..=newest).contains(&known);
        Some(if is_better { known } else { self.oldest })
    }
}
