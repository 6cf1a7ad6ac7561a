//! Writes changes of the members and the validators to the event log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mesh30k_api::event_log::ChangeKind;
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{MemberName, NodeId};
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use tokio_util::sync::CancellationToken;

use crate::event_log::EventLog;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

struct Participants {
    /// Empty on a public network.
    members: BTreeMap<NodeId, MemberName>,
    validators: BTreeSet<NodeId>,
}

/// Follows the ledger until `stop` is cancelled.
pub fn start(ledger: &LedgerReader, log: &EventLog, stop: &CancellationToken) {
    spawn_restarted(
        "ledger-log",
        (ledger.clone(), log.clone(), stop.clone()),
        |(ledger, log, stop)| {
            Box::pin(async move {
                stop.run_until_cancelled(follow(ledger, log)).await;
            })
        },
    );
}

async fn follow(ledger: &LedgerReader, log: &EventLog) {
    let mut previous: Option<Participants> = None;
    loop {
        match ledger.read(Participants::read) {
            Ok(new) => {
                new.log_changes(previous.as_ref().unwrap_or(&new), log);
                previous = Some(new);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read the members and validators from the ledger")
            }
        }
        shared_tick::sleep(POLL_INTERVAL).await;
    }
}

impl Participants {
    fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        Ok(Self {
            members: query::members(state)?
                .into_iter()
                .map(|member| (member.node, member.name))
                .collect(),
            validators: query::validator_set(state)?
                .0
                .iter()
                .map(|validator| validator.node)
                .collect(),
        })
    }

    fn log_changes(&self, old: &Self, log: &EventLog) {
        let record = |kind, node: &NodeId, state: &str, what: &str| {
            let name = self.members.get(node).or_else(|| old.members.get(node));
            let name = match name {
                Some(name) => name.to_string(),
                None => format!("node {node}"),
            };
            log.info(
                kind,
                format!("node:{node}"),
                state,
                format!("{name} {what}"),
            );
        };

        for node in self
            .members
            .keys()
            .filter(|node| !old.members.contains_key(node))
        {
            record(ChangeKind::Member, node, "joined", "joined the mesh");
        }
        for node in self.validators.difference(&old.validators) {
            record(ChangeKind::Validator, node, "seated", "is now a validator");
        }
        for node in old.validators.difference(&self.validators) {
            record(
                ChangeKind::Validator,
                node,
                "unseated",
                "is no longer a validator",
            );
        }
        for node in old
            .members
            .keys()
            .filter(|node| !self.members.contains_key(node))
        {
            record(ChangeKind::Member, node, "removed", "is no longer a member");
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_runtime::telemetry::Metrics;

    use super::*;

    #[test]
    fn logs_each_change_once() {
        let alone = |node, name: &str| Participants {
            members: [(NodeId(node), name.parse().unwrap())].into(),
            validators: [NodeId(node)].into(),
        };
        let log = EventLog::new(Metrics::new().unwrap());
        let old = alone(1, "ana");
        let new = alone(2, "ben");
        old.log_changes(&old, &log);
        new.log_changes(&old, &log);
        let reasons: Vec<String> = log
            .newest(9)
            .into_iter()
            .rev()
            .map(|change| change.reason)
            .collect();
        assert_eq!(
            reasons,
            [
                "ben joined the mesh",
                "ben is now a validator",
                "ana is no longer a validator",
                "ana is no longer a member"
            ]
        );
    }
}
