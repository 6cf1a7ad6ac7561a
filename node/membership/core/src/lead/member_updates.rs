//! Member updates: how the coordinator of a private mesh keeps the other members' registries
//! current.
//!
//! Sending every heartbeat to every member would cost traffic that is quadratic in the members. The
//! coordinator therefore holds back heartbeats that change nothing, and sends [`LiveHosts`] in their
//! place. It sends a host's signed batches at these times:
//!
//! | What changed | When |
//! |---|---|
//! | An agent's state, name or price, its work time by 20 %, or the host came or left | At once |
//! | The network delay, by 20 % and 20 ms | At once, if the rate limit allows it |
//! | An agent's load, reliability or work time, or the host's heartbeat is late | With the next update |
//! | Anything else, or nothing | In turn, one host every 30 s |
//!
//! A host's batches are sent together with all that were held back before them. A member therefore
//! has each host's state at some log position, although not all at the same one.
//!
//! Each update starts at the position at which the previous one ended. A member that finds a gap
//! fetches everything after the position up to which its registry is complete. A new coordinator
//! does not know what its predecessor held back, so its first update has the whole state.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::MeshTimeUs;

use super::{DELTA_EVERY_US, LEASE_RENEW_US, SectorDelta, SectorState};
use crate::fencing::FencingToken;
use crate::heartbeat::change::{NOISE_US, is_agent_change, is_agent_news, is_delay_news};
use crate::heartbeat::{AgentReport, BatchKind, BatchStore, HEARTBEAT_INTERVAL_US, HostBatch};
use crate::registry::LiveHosts;
use crate::token_bucket::TokenBucket;

mod message;
#[cfg(test)]
mod tests;

pub use message::MemberUpdate;

/// A host is late, and not among the live hosts, if its newest heartbeat is this old. Members then
/// get that heartbeat, so they time the host out at the same moment as the coordinator.
const LATE_AFTER_US: i64 = 2 * HEARTBEAT_INTERVAL_US;
/// Maximum interval between updates while the log advances. Lease renewals normally come first.
const UPDATE_EVERY_US: i64 = LEASE_RENEW_US + 1_000_000;
/// Rate limit on hosts that are sent for no other reason than their network delays. It bounds the
/// traffic of an idle mesh, however noisy its links are.
const REFRESH_EVERY_US: i64 = 30_000_000;
const REFRESH_BURST: i64 = 8;

/// How soon the members need a host's unsent batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    InTurn,
    IfRateAllows,
    NextUpdate,
    Now,
}

/// What the members know about one host.
#[derive(Clone, Debug)]
struct SentHost {
    /// The end position of the last update that had the host's batches, and the time of that
    /// update.
    position: FencingToken,
    sent_at: MeshTimeUs,
    reports: BTreeMap<AgentId, AgentReport>,
    /// Whether the last update listed the host as live.
    is_live: bool,
    /// The highest urgency of any unsent batch, even a superseded one, because a member may have
    /// fetched it. `None` if all batches are sent.
    unsent: Option<Urgency>,
    /// The largest difference between a sent and an unsent delay.
    error_us: u64,
}

impl SentHost {
    fn on_batch(&mut self, batch: &HostBatch) {
        let has_other_agents =
            batch.kind == BatchKind::Full && batch.reports.len() != self.reports.len();
        let mut urgency = if !self.is_live || batch.kind == BatchKind::Leave || has_other_agents {
            Urgency::Now
        } else {
            Urgency::InTurn
        };

        for new in &batch.reports {
            let Some(old) = self.reports.get(&new.agent) else {
                urgency = Urgency::Now;
                continue;
            };
            urgency = urgency.max(urgency_of(old, new));
            self.error_us = self.error_us.max(delay_error_us(old, new));
        }
        self.unsent = self.unsent.max(Some(urgency));
    }

    /// Returns the host's priority for a refresh. It grows with time, so every host gets its turn.
    fn priority(&self, now: MeshTimeUs) -> u128 {
        let age_us = now.since_us(self.sent_at).unsigned_abs();
        u128::from(self.error_us.saturating_add(NOISE_US)).saturating_mul(age_us.into())
    }
}

fn delay_error_us(old: &AgentReport, new: &AgentReport) -> u64 {
    old.impedance.delay_us().abs_diff(new.impedance.delay_us())
}

fn urgency_of(old: &AgentReport, new: &AgentReport) -> Urgency {
    if is_agent_news(old, new) {
        Urgency::Now
    } else if is_agent_change(old, new) {
        Urgency::NextUpdate
    } else if is_delay_news(old, new) {
        Urgency::IfRateAllows
    } else {
        Urgency::InTurn
    }
}

/// Returns the time of a host's newest heartbeat, unless the host is late or has left.
fn live_heartbeat(batches: &BatchStore, host: NodeId, now: MeshTimeUs) -> Option<MeshTimeUs> {
    let newest = &batches.newest(host)?.batch;
    let is_on_time = now.since_us(newest.sent.wall).saturating_abs() < LATE_AFTER_US;
    (is_on_time && newest.kind != BatchKind::Leave).then_some(newest.sent.wall)
}

/// Builds the member updates of one coordinator's term.
#[derive(Clone, Debug)]
pub(super) struct MemberUpdates {
    /// The end position of the last update, and its time.
    position: FencingToken,
    sent_at: MeshTimeUs,
    hosts: BTreeMap<NodeId, SentHost>,
    has_new_host: bool,
    refreshes: TokenBucket,
}

impl MemberUpdates {
    pub(super) const fn new() -> Self {
        Self {
            position: FencingToken::NONE,
            sent_at: MeshTimeUs(i64::MIN),
            hosts: BTreeMap::new(),
            has_new_host: false,
            refreshes: TokenBucket::new(REFRESH_EVERY_US, REFRESH_BURST),
        }
    }

    /// Handles a batch that the sector has committed.
    pub(super) fn on_batch(&mut self, batch: &HostBatch) {
        match self.hosts.get_mut(&batch.host) {
            Some(host) => host.on_batch(batch),
            None => self.has_new_host = true,
        }
    }

    /// Returns the time at which [`Self::poll`] next has an update, if the state has changed.
    pub(super) fn next_wakeup(&self, state: &SectorState, now: MeshTimeUs) -> Option<MeshTimeUs> {
        if state.applied() <= self.position {
            return None;
        }
        // Mesh time was stepped back.
        if now < self.sent_at {
            return Some(now);
        }

        let gap_us = if self.has_news(state, now) {
            DELTA_EVERY_US
        } else {
            UPDATE_EVERY_US
        };
        Some(self.sent_at.plus_us(gap_us))
    }

    fn has_news(&self, state: &SectorState, now: MeshTimeUs) -> bool {
        let is_urgent = |host: &SentHost| match host.unsent {
            Some(Urgency::Now) => true,
            Some(Urgency::IfRateAllows) => self.refreshes.next_token(now) <= now,
            Some(Urgency::InTurn | Urgency::NextUpdate) | None => false,
        };
        let mut leases = state.leases().iter();

        self.has_new_host
            || self.hosts.values().any(is_urgent)
            || leases.any(|lease| lease.fencing > self.position)
            || state.conflicts().quarantine().since > self.position
    }

    /// Returns the update for all members, if one is due.
    pub(super) fn poll(&mut self, state: &SectorState, now: MeshTimeUs) -> Option<MemberUpdate> {
        if self.next_wakeup(state, now)? > now {
            return None;
        }
        let store = state.batches();
        self.hosts.retain(|host, _| store.newest(*host).is_some());
        self.schedule_refreshes(now);

        let mut batches = Vec::new();
        let mut heartbeats = Vec::new();
        for host in store.hosts() {
            let heartbeat = live_heartbeat(store, host, now);
            heartbeats.extend(heartbeat.map(|sent| (host, sent)));

            let sent = self.hosts.get(&host);
            let is_due = sent.is_none_or(|sent| {
                sent.unsent >= Some(Urgency::NextUpdate) || sent.is_live != heartbeat.is_some()
            });
            if !is_due {
                continue;
            }

            let after = sent.map_or(FencingToken::NONE, |sent| sent.position);
            let unsent = store.of_host(host).filter(|batch| batch.position > after);
            batches.extend(unsent.cloned());

            // The batches are in log order, so each agent's newest report replaces the others.
            let reports = store
                .of_host(host)
                .flat_map(|batch| &batch.signed.batch.reports);
            let sent = SentHost {
                position: state.applied(),
                sent_at: now,
                reports: reports.map(|report| (report.agent, *report)).collect(),
                is_live: heartbeat.is_some(),
                unsent: None,
                error_us: 0,
            };
            self.hosts.insert(host, sent);
        }

        let delta = SectorDelta::with_batches(state, self.position, batches);
        self.position = delta.to;
        self.sent_at = now;
        self.has_new_host = false;
        Some(MemberUpdate::new(delta, LiveHosts::of(&heartbeats)))
    }

    /// Spends the rate limit on the hosts with the highest priorities. A routine refresh needs a
    /// full bucket, which leaves the burst to abrupt changes.
    fn schedule_refreshes(&mut self, now: MeshTimeUs) {
        let mut waiting: Vec<&mut SentHost> = self
            .hosts
            .values_mut()
            .filter(|host| matches!(host.unsent, Some(Urgency::InTurn | Urgency::IfRateAllows)))
            .collect();
        waiting.sort_by_key(|host| (host.unsent, host.priority(now)));

        for host in waiting.into_iter().rev() {
            let is_allowed = match host.unsent {
                Some(Urgency::IfRateAllows) => self.refreshes.next_token(now) <= now,
                _ => self.refreshes.is_full(now),
            };
            if !is_allowed {
                return;
            }
            self.refreshes.take(now);
            host.unsent = Some(Urgency::NextUpdate);
        }
    }
}
