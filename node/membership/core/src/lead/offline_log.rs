//! A hub's versioned list of offline hosts, from which each poll of the sector feed takes only the
//! changes.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use crate::registry::GoneHost;

/// Maximum number of offline hosts in the feed.
pub(super) const GONE_MAX: usize = 1_024;
/// Minimum interval between updates. An update scans the sector, and all polls share its result.
const UPDATE_GAP_US: u64 = 1_000_000;
/// Number of updates for which a host's return is remembered. A poller is at most a few seconds
/// behind.
const RETURNS_KEPT: u32 = 60;

/// The changes to the list of offline hosts after some version.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OfflineChanges {
    /// The version that these changes lead to.
    pub version: u32,
    pub gone: Vec<GoneHost>,
    pub returned: Vec<NodeId>,
}

/// The offline hosts of one sector, each with the version in which it last changed.
#[derive(Clone, Debug, Default)]
pub struct OfflineLog {
    version: u32,
    updated: Option<MeshTimeUs>,
    /// `None` marks a host that has returned.
    hosts: BTreeMap<NodeId, (u32, Option<GoneHost>)>,
}

impl OfflineLog {
    /// Records the list that `gone` computes, unless the last update was less than a second ago.
    pub fn update(&mut self, now: MeshTimeUs, gone: impl FnOnce() -> Vec<GoneHost>) {
        if self
            .updated
            .is_some_and(|at| now.since_us(at).unsigned_abs() < UPDATE_GAP_US)
        {
            return;
        }

        let version = self.version.saturating_add(1);
        self.version = version;
        self.updated = Some(now);

        let mut gone: BTreeMap<NodeId, GoneHost> = gone()
            .into_iter()
            .take(GONE_MAX)
            .map(|entry| (entry.host, entry))
            .collect();
        self.hosts.retain(|host, (changed, state)| {
            let current = gone.remove(host);
            if current != *state {
                *changed = version;
                *state = current;
            }
            state.is_some() || version.saturating_sub(*changed) < RETURNS_KEPT
        });
        self.hosts.extend(
            gone.into_iter()
                .map(|(host, state)| (host, (version, Some(state)))),
        );
    }

    /// Returns the changes after `version`. Version 0 gives the whole list.
    pub(super) fn after(&self, version: u32) -> OfflineChanges {
        let mut changes = OfflineChanges {
            version: self.version,
            ..OfflineChanges::default()
        };
        for (host, (_, state)) in self
            .hosts
            .iter()
            .filter(|(_, (changed, _))| *changed > version)
        {
            match state {
                Some(gone) => changes.gone.push(*gone),
                None if version > 0 => changes.returned.push(*host),
                None => {}
            }
        }
        changes
    }
}
