//! Auditor model of the hubs' pay. Every node of the driver volunteers, and every sector has three voters.

use super::Auditor;
use mesh30k_ledger::features::topology::SectorDigests;
use mesh30k_ledger::operation::AttestSector;
use mesh30k_ledger::query;
use mesh30k_ledger::state::MemoryState;
use mesh30k_ledger::types::{AccountId, NodeId, SectorId, Uftns};
use std::collections::BTreeMap;

const DAILY_PAY: i128 = 1_000_000;

#[derive(Default)]
pub(super) struct Hubs {
    /// Each voter's latest attestation. It can attest again if the ledger has dropped the record.
    attested: BTreeMap<(u64, SectorId), BTreeMap<AccountId, SectorDigests>>,
    last_paid: BTreeMap<AccountId, u64>,
}

impl Auditor {
    /// Checks the pay for an attestation. The auditor models neither liveness nor changes of voters, so it reads their
    /// results from the state `before` the block. That is `None` if an earlier attestation in the block may have changed
    /// them, and then the pay may also be zero.
    pub fn on_sector_attested(&mut self, hub: AccountId, op: &AttestSector, paid: Uftns, before: Option<&MemoryState>) {
        let hubs = &mut self.hubs;
        let served = op.period - 1;
        hubs.attested.entry((op.period, op.sector)).or_default().insert(hub, op.heads);
        let day = hubs.attested.entry((served, op.sector)).or_default();
        let is_due = day.values().filter(|heads| Some(*heads) == day.get(&hub)).count() >= 2
            && hubs.last_paid.get(&hub).is_none_or(|last| *last < served)
            && before.map_or(!paid.is_zero(), |state| has_served(state, &hub, served, op.sector))
            && self.books[&hub].region.is_some()
            && !self.is_jailed(&hub);
        let amount = if is_due { DAILY_PAY.min(self.treasury) } else { 0 };
        assert_eq!(i128::from(paid.0), amount, "audit: the pay of hub {hub}");
        if amount > 0 {
            self.hubs.last_paid.insert(hub, served);
            self.treasury -= amount;
            self.credit(hub, amount);
        }
    }
}

/// Returns whether the hub is reachable and online, and its attestation of the period is the final one.
fn has_served(state: &MemoryState, hub: &AccountId, period: u64, sector: SectorId) -> bool {
    let id: NodeId = query::node_of_account(state, hub).unwrap().unwrap();
    let service = query::node(state, id).unwrap().unwrap().service;
    let day = query::anchor(state, period, sector).unwrap().unwrap_or_default();
    service.is_reachable
        && !service.is_away()
        && day.anchored.is_some()
        && day.reports.get(&id) == day.anchored.as_ref()
}
