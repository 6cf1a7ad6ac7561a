//! Detects elections, suspensions and quarantines.
//!
//! Each of them leaves a lasting trace: a higher term, a counter or an entry in the event log. So
//! the observer looks only between the steps, and idle minutes stay idle. It begins when all
//! have joined, because the founder hands its groups over to the new validators.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::mesh::MeshTree;
use mesh30k_api::routes;
use mesh30k_ledger::types::{Epoch, NodeId, SectorId};

use super::Site;

const DEPOSED_METRIC: &str = "mesh30k_leader_deposed_total ";

/// A Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    Ledger,
    Sector(SectorId),
}

#[derive(Clone, Copy, Debug)]
struct Tenure {
    term: u64,
    leader: NodeId,
}

#[derive(Default)]
pub(super) struct Observer {
    /// Another epoch, or other voters, would have a new Raft group, whose terms start again.
    epoch: Option<Epoch>,
    voters: BTreeMap<SectorId, Vec<NodeId>>,
    tenures: BTreeMap<Group, Tenure>,
    /// The groups that may elect one new leader, because the test has stopped the last one.
    vacant: BTreeSet<Group>,
    reported: BTreeSet<String>,
}

impl Observer {
    pub(super) fn leader(&self, group: Group) -> NodeId {
        self.tenures[&group].leader
    }

    /// Allows one election in each group that `node` leads.
    pub(super) fn expect_departure(&mut self, node: NodeId) {
        let led = self
            .tenures
            .iter()
            .filter(|(_, tenure)| tenure.leader == node);
        self.vacant.extend(led.map(|(group, _)| *group));
    }

    /// Returns the groups in which an expected election was not observed.
    pub(super) const fn vacant(&self) -> &BTreeSet<Group> {
        &self.vacant
    }

    /// Returns the violations that a node knows of, and that were not returned before.
    pub(super) fn inspect(&mut self, site: &Site) -> Vec<String> {
        let mut violations = self.elections(site);
        violations.extend(penalties(site));
        violations.retain(|violation| self.reported.insert(violation.clone()));
        violations
    }

    /// Returns the new elections that a node knows of, except for the expected ones.
    pub(super) fn elections(&mut self, site: &Site) -> Vec<String> {
        let api = site.api();
        let epoch = api.validators().unwrap().epoch;
        let first_epoch = *self.epoch.get_or_insert(epoch);
        assert_eq!(epoch, first_epoch, "the validators have changed");

        let block = api.block(api.status().unwrap().final_height).unwrap();
        let mut violations =
            Vec::from_iter(self.observe(Group::Ledger, block.term, block.proposer));

        for row in api.get::<MeshTree>("/v1/mesh/tree").unwrap().sectors {
            if let Some(old) = self.voters.insert(row.sector, row.voters.clone())
                && old != row.voters
            {
                violations.push(format!("voters {old:?} were replaced by {:?}", row.voters));
                self.tenures.remove(&Group::Sector(row.sector));
            }
            if let Some(leader) = row.coordinator {
                violations.extend(self.observe(Group::Sector(row.sector), row.term, leader));
            }
        }
        violations
    }

    fn observe(&mut self, group: Group, term: u64, leader: NodeId) -> Option<String> {
        let new = Tenure { term, leader };
        let old = *self.tenures.entry(group).or_insert(new);
        if term <= old.term {
            return None;
        }

        self.tenures.insert(group, new);
        let is_expected = self.vacant.remove(&group);
        (!is_expected).then(|| format!("{group:?} changed from {old:?} to {new:?} without a fault"))
    }
}

fn penalties(site: &Site) -> Vec<String> {
    let api = site.api();
    let status = api.status().unwrap();
    let mut penalties = Vec::from_iter(status.halted);
    for offender in status.offenders {
        penalties.push(format!("node {} {}", offender.node.0, offender.description));
    }

    let metrics = api.text("/metrics").unwrap();
    let deposed = metrics
        .lines()
        .find_map(|line| line.strip_prefix(DEPOSED_METRIC))
        .expect(DEPOSED_METRIC);
    if deposed != "0" {
        penalties.push(format!("{deposed} leaders were suspended"));
    }

    for change in api.call(routes::EVENT_LOG).unwrap() {
        if matches!(change.kind, ChangeKind::Quarantine | ChangeKind::Conflict) {
            penalties.push(format!(
                "{} is {}: {}",
                change.subject, change.state, change.reason
            ));
        }
    }
    penalties
}
