//! Service discovery without a quorum, for private meshes.
//!
//! A node asks the members directly for their agents whenever the registry may be out of date. The
//! answers become part of an ordinary [`RegistryView`], so tasks and model calls apply freezes,
//! breakers and quarantines to them as usual.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::registry::{
    AGENT_OFFLINE_AFTER_US, DirectReports, RegistryView, SectorView,
};
use mesh30k_runtime::supervise::spawn;
use mesh30k_types::time::TimeUs;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::control::{GetReports, MeshTransport};
use crate::sectors::registrations;

/// The members are asked again after this time.
const REFRESH_US: i64 = 1_000_000;
/// A search waits for new answers only if the last round of requests is older than this.
const STALE_US: i64 = 10_000_000;
/// How long a search waits for a member. A later answer serves the next search.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// Shorter wait for a member that did not answer the last request, and is probably still offline.
const OFFLINE_WAIT: Duration = Duration::from_millis(200);

/// The reports that this node has fetched from members.
#[derive(Default)]
pub(super) struct MemberReports {
    /// When the last round of requests was sent. Concurrent searches share a round.
    last_round: tokio::sync::Mutex<Option<TimeUs>>,
    answers: Mutex<BTreeMap<NodeId, DirectReports>>,
}

impl MemberReports {
    /// Completes `registry` with the reports of the members for which it may be wrong.
    pub(super) async fn complete(
        self: &Arc<Self>,
        transport: &MeshTransport,
        registry: Arc<RegistryView>,
    ) -> Arc<RegistryView> {
        let members = unconfirmed_members(transport, &registry);
        if !members.is_empty() {
            self.refresh(transport, members).await;
        }
        self.add_answers(transport, registry)
    }

    /// Adds the members' unexpired reports to `registry`.
    fn add_answers(
        &self,
        transport: &MeshTransport,
        mut registry: Arc<RegistryView>,
    ) -> Arc<RegistryView> {
        let roster = transport.roster().load();
        let now = transport.now();
        let mut answers = self.answers.lock();
        // An expired report is dropped, but a failure is remembered for `OFFLINE_WAIT`.
        answers.retain(|host, answer| {
            let is_fresh = age_us(answer.asked_at, now) < AGENT_OFFLINE_AFTER_US;
            roster.nodes.contains_key(host) && (is_fresh || answer.reports.is_empty())
        });
        if answers.values().all(|answer| answer.reports.is_empty()) {
            return registry;
        }

        for sector in roster.sectors.keys().copied() {
            let committed = registry
                .sector(sector)
                .map_or_else(|| Arc::new(SectorView::empty(sector)), Arc::clone);
            let view = committed.with_direct_reports(&registrations(&roster, sector), &answers);
            registry = Arc::new(registry.with_sector(Arc::new(view)));
        }
        registry
    }

    /// Asks `members` for their reports, unless another search has just done so.
    async fn refresh(self: &Arc<Self>, transport: &MeshTransport, members: BTreeSet<NodeId>) {
        let mut last_round = self.last_round.lock().await;
        let round_age_us = last_round.map_or(i64::MAX, |at| age_us(at, transport.now()));
        if round_age_us < REFRESH_US {
            return;
        }

        // The requests are tasks of their own, so that they outlive the wait.
        let mut requests = Vec::new();
        for host in members {
            let wait = self.wait_for(host);
            let request = spawn(
                "member-reports",
                Arc::clone(self).ask(transport.clone(), host),
            );
            requests.push(timeout(wait, request));
        }
        if round_age_us >= STALE_US {
            join_all(requests).await;
        }
        *last_round = Some(transport.now());
    }

    fn wait_for(&self, host: NodeId) -> Duration {
        match self.answers.lock().get(&host) {
            Some(answer) if answer.reports.is_empty() => OFFLINE_WAIT,
            _ => ANSWER_WAIT,
        }
    }

    async fn ask(self: Arc<Self>, transport: MeshTransport, host: NodeId) {
        let asked_at = transport.now();
        let reports = match transport.ask(host, GetReports).await {
            Ok(reports) => reports
                .into_iter()
                .map(|report| (report.agent, report))
                .collect(),
            Err(error) => {
                tracing::debug!(%host, %error, "cannot fetch a member's agent reports");
                BTreeMap::new()
            }
        };

        // The late timeout of an old request must not replace a newer answer.
        let mut answers = self.answers.lock();
        let is_superseded = answers
            .get(&host)
            .is_some_and(|stored| (asked_at..=transport.now()).contains(&stored.asked_at));
        if !is_superseded {
            answers.insert(host, DirectReports { asked_at, reports });
        }
    }
}

/// Returns the other members for which the registry may be wrong: all in a stalled sector, and
/// those that are connected but count as offline, as after a restart.
fn unconfirmed_members(transport: &MeshTransport, registry: &RegistryView) -> BTreeSet<NodeId> {
    let roster = transport.roster().load();
    let now = transport.now();
    let stalled: BTreeSet<SectorId> = roster
        .sectors
        .keys()
        .copied()
        .filter(|sector| {
            registry
                .sector(*sector)
                .is_none_or(|view| view.is_stalled(now))
        })
        .collect();

    let mut members = BTreeSet::new();
    for host in roster.nodes.keys().copied() {
        if host == transport.me() || roster.is_removed(host) {
            continue;
        }
        let is_stalled = roster
            .hosted_by(host)
            .any(|agent| stalled.contains(&agent.cluster.sector));
        let is_live = registry
            .sectors()
            .filter_map(|view| view.host(host))
            .any(|heartbeat| heartbeat.is_live(now));
        if is_stalled || (!is_live && transport.reaches(host)) {
            members.insert(host);
        }
    }
    members
}

/// Returns the absolute distance from `at` to `now`, because mesh time can step backwards.
const fn age_us(at: TimeUs, now: TimeUs) -> i64 {
    now.since_us(at).saturating_abs()
}
