//! What is known about a task before it is submitted: the hosts, their prices and the cached
//! results.

use std::collections::BTreeSet;

use mesh30k_api::tasks::QuoteRow;
use mesh30k_ledger::features::pricing::ChargeTerms;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use mesh30k_tasks_core::schedule::{Candidate, CandidateId, net_mg_per_kwh};
use mesh30k_tasks_core::spec::Verify;
use mesh30k_tasks_core::status::PartResult;

use super::JOB_RATE_FACTOR;
use crate::requester::context::Context;
use crate::requester::survey::SLOTS_MAX;

/// The hosts that a sandboxed task of this node would find now, and the charges on top of their
/// prices.
#[derive(Clone, Debug)]
pub struct Outlook {
    /// This node's sandbox.
    pub own: Candidate,
    /// False if this node runs only those of its own parts that name it as their host.
    pub is_own_offered: bool,
    pub others: Vec<Candidate>,
    /// The hosts whose results this node always verifies by running them again.
    pub on_probation: BTreeSet<NodeId>,
    /// The rates for this node's account, without royalties.
    pub terms: ChargeTerms,
}

impl Context {
    pub(crate) fn outlook(&self, quotes: &[QuoteRow]) -> Result<Outlook, StateError> {
        let services = &self.services;
        let load = self.services.sandbox.load();
        let me = services.me();
        let power = services
            .node(me)
            .map(|node| services.power(&node, services.live_mg_per_kwh()))
            .transpose()?;

        let own = Candidate {
            id: CandidateId {
                host: me,
                agent: None,
            },
            is_local: true,
            rate: Uftns::ZERO,
            mg_per_kwh: power.map_or(0, |(_, grid, renewable_ppm)| {
                net_mg_per_kwh(grid.mg_per_kwh, renewable_ppm)
            }),
            is_attested: services.kind().trusts_reports()
                || power.is_some_and(|(location, ..)| location.is_attested),
            is_established: true,
            slots: load.slots,
            queued: load.running.saturating_add(load.waiting),
            fetch_bytes: 0,
            compile_bytes: 0,
            has_project: false,
            displaceable: 0,
            latency_ms: 0,
            wait_ms: 0,
            work: None,
        };

        let rate_max = Uftns(services.reference_rate()?.0.saturating_mul(JOB_RATE_FACTOR));
        let is_usable = |row: &&QuoteRow| row.host != me && row.rate_uftns <= rate_max;
        let candidate = |row: &QuoteRow| Candidate {
            id: CandidateId {
                host: row.host,
                agent: None,
            },
            is_local: false,
            rate: row.rate_uftns,
            mg_per_kwh: net_mg_per_kwh(row.intensity.mg_per_kwh, row.renewable_ppm),
            is_attested: services.kind().trusts_reports() || row.location.is_attested,
            slots: row.slots.clamp(1, SLOTS_MAX),
            queued: row.queued,
            ..own
        };

        let mut on_probation = BTreeSet::new();
        for row in quotes {
            let trust = self.memory.trust(row.host);
            let is_trusted = services.kind().trusts_reports()
                || trust.has_passed_probation()
                || trust.is_vouched_for(self.host_owner(row.host)?);
            if !is_trusted {
                on_probation.insert(row.host);
            }
        }

        let terms = services.ledger.reader().read(|state| {
            let region = query::account(state, &services.account())?
                .and_then(|account| account.attested_region());
            let access = query::regions(state)?.has_access(region);
            Ok::<_, StateError>(ChargeTerms::now(&query::parameters(state)?, access, 0))
        })?;

        Ok(Outlook {
            own,
            is_own_offered: services.settings.enabled && !self.executor.is_draining(),
            others: quotes.iter().filter(is_usable).map(candidate).collect(),
            on_probation,
            terms,
        })
    }

    pub(crate) fn cached(&self, job: &Hash) -> Option<PartResult> {
        let verify = if self.services.kind().trusts_reports() {
            Verify::Never
        } else {
            Verify::Sampled
        };
        self.memory.recall(job, verify).map(|(result, _)| result)
    }
}
