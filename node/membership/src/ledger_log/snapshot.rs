//! The offices and parameters at one block, and the event log's entries for their changes.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_api::event_log::ChangeKind;
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Height, MemberName, NodeId, ProposalId, TimeMs};

use crate::event_log::Entry;

/// Number of unsettled proposals, oldest first, that are checked for an extension of their vote. A
/// block does not report an extension.
const EXTENSIONS_CHECKED: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Snapshot {
    pub(super) height: Height,
    pub(super) time: TimeMs,
    /// Empty on a public network.
    members: BTreeMap<NodeId, (MemberName, AccountId)>,
    validators: BTreeMap<NodeId, PublicKey>,
    /// The end of each running term.
    roles: BTreeMap<(ElectedRole, AccountId), Option<TimeMs>>,
    operators: BTreeSet<PublicKey>,
    operator_threshold: u8,
    parameters: BTreeMap<Parameter, u64>,
    protocol_version: u64,
    /// The new deadline of each extended vote.
    extensions: BTreeMap<ProposalId, TimeMs>,
}

impl Snapshot {
    pub(super) fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        let tip = query::tip(state)?;
        let operators = query::operators(state)?;
        let parameters = query::parameters(state)?;

        let mut roles = BTreeMap::new();
        for role in ElectedRole::ALL {
            for (account, term) in query::terms(state, *role)? {
                if term.is_running(tip.time) {
                    roles.insert((*role, account), term.until);
                }
            }
        }

        Ok(Self {
            height: tip.height,
            time: tip.time,
            members: query::members(state)?
                .into_iter()
                .map(|member| (member.node, (member.name, member.account)))
                .collect(),
            validators: query::validator_set(state)?
                .0
                .iter()
                .map(|validator| (validator.node, validator.key))
                .collect(),
            roles,
            operators: operators.keys.iter().copied().collect(),
            operator_threshold: operators.threshold,
            parameters: parameters.all().collect(),
            protocol_version: query::protocol(state)?.version,
            extensions: query::unsettled_proposals(state, None, EXTENSIONS_CHECKED)?
                .iter()
                .filter(|proposal| proposal.is_extended && proposal.executes_at.is_none())
                .map(|proposal| (proposal.id, proposal.voting_ends))
                .collect(),
        })
    }

    /// Returns whether the two differ in anything but their block.
    pub(super) fn differs_from(&self, other: &Self) -> bool {
        let at_same_block = Self {
            height: self.height,
            time: self.time,
            ..other.clone()
        };
        *self != at_same_block
    }

    /// Returns the name of the member that has this account, or else the account's address.
    pub(super) fn name_of(&self, account: &AccountId) -> String {
        match self.members.values().find(|(_, own)| own == account) {
            Some((name, _)) => name.to_string(),
            None => account.to_string(),
        }
    }

    pub(super) fn changes_since(&self, old: &Self) -> Vec<Entry> {
        let mut entries = self.node_changes(old);
        entries.extend(self.role_changes(old));
        entries.extend(self.operator_changes(old));
        entries.extend(self.parameter_changes(old));

        for (id, deadline) in &self.extensions {
            if !old.extensions.contains_key(id) {
                let reason = format!("after a late swing, voting ends at {deadline}");
                entries.push(Entry::about(*id, ChangeKind::Proposal, "extended", reason));
            }
        }
        entries
    }

    fn node_changes(&self, old: &Self) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut record = |kind: ChangeKind, node: &NodeId, state: &str, what: &str| {
            let reason = match self.members.get(node).or_else(|| old.members.get(node)) {
                Some((name, _)) => format!("{name} {what}"),
                None => format!("node {node} {what}"),
            };
            entries.push(Entry::new(kind, format!("node:{node}"), state, reason));
        };

        for node in self.members.keys() {
            if !old.members.contains_key(node) {
                record(ChangeKind::Member, node, "joined", "joined the mesh");
            }
        }
        for (node, key) in &self.validators {
            match old.validators.get(node) {
                None => record(ChangeKind::Validator, node, "seated", "is now a validator"),
                Some(old_key) if old_key != key => {
                    record(
                        ChangeKind::Validator,
                        node,
                        "rotated",
                        "has a new validator key",
                    );
                }
                Some(_) => {}
            }
        }
        for node in old.validators.keys() {
            if !self.validators.contains_key(node) {
                record(
                    ChangeKind::Validator,
                    node,
                    "unseated",
                    "is no longer a validator",
                );
            }
        }
        for node in old.members.keys() {
            if !self.members.contains_key(node) {
                record(ChangeKind::Member, node, "removed", "is no longer a member");
            }
        }
        entries
    }

    fn role_changes(&self, old: &Self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (&(role, account), until) in &self.roles {
            let state = match old.roles.get(&(role, account)) {
                None => "appointed",
                Some(old_until) if old_until != until => "renewed",
                Some(_) => continue,
            };
            let name = self.name_of(&account);
            let reason = match until {
                Some(until) => format!("{name} holds the role {role} until {until}"),
                None => format!("{name} holds the role {role}"),
            };
            entries.push(Entry::new(ChangeKind::Role, account, state, reason));
        }

        for &(role, account) in old.roles.keys() {
            if !self.roles.contains_key(&(role, account)) {
                let reason = format!("{} no longer holds the role {role}", old.name_of(&account));
                entries.push(Entry::new(ChangeKind::Role, account, "ended", reason));
            }
        }
        entries
    }

    fn operator_changes(&self, old: &Self) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut record = |state: &str, reason: String| {
            entries.push(Entry::new(ChangeKind::Operator, "operators", state, reason));
        };

        for key in self.operators.difference(&old.operators) {
            record("added", format!("key {key} is now an operator"));
        }
        for key in old.operators.difference(&self.operators) {
            record("removed", format!("key {key} is no longer an operator"));
        }
        if self.operator_threshold != old.operator_threshold {
            let threshold = self.operator_threshold;
            let count = self.operators.len();
            record(
                "changed",
                format!("{threshold} of {count} operators must sign"),
            );
        }
        entries
    }

    fn parameter_changes(&self, old: &Self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (parameter, value) in &self.parameters {
            if let Some(old_value) = old.parameters.get(parameter)
                && old_value != value
            {
                let reason = format!(
                    "{} -> {}",
                    parameter.format_value(*old_value),
                    parameter.format_value(*value)
                );
                entries.push(Entry::new(
                    ChangeKind::Parameter,
                    parameter.name(),
                    "changed",
                    reason,
                ));
            }
        }

        if self.protocol_version != old.protocol_version {
            let reason = format!("protocol version {} is active", self.protocol_version);
            entries.push(Entry::new(
                ChangeKind::Parameter,
                "protocol",
                "upgraded",
                reason,
            ));
        }
        entries
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::ledger_log) fn alone(number: u8, name: &str) -> Snapshot {
        let node = NodeId(number.into());
        let account = AccountId([number; 20]);
        Snapshot {
            members: [(node, (name.parse().unwrap(), account))].into(),
            validators: [(node, PublicKey([number; 32]))].into(),
            roles: [((ElectedRole::Guardian, account), None)].into(),
            ..Snapshot::default()
        }
    }

    #[test]
    fn logs_each_change_once() {
        let old = alone(1, "ana");
        assert!(old.changes_since(&old).is_empty());

        let entries = alone(2, "ben").changes_since(&old);
        let reasons: Vec<&str> = entries.iter().map(|it| it.reason.as_str()).collect();
        assert_eq!(
            reasons,
            [
                "ben joined the mesh",
                "ben is now a validator",
                "ana is no longer a validator",
                "ana is no longer a member",
                "ben holds the role guardian",
                "ana no longer holds the role guardian",
            ]
        );
    }

    #[test]
    fn logs_keys_parameters_and_extensions() {
        let mut old = alone(1, "ana");
        old.operators = [PublicKey([7; 32])].into();
        old.parameters = [(Parameter::VotingMs, 60_000)].into();

        let mut new = old.clone();
        new.validators = [(NodeId(1), PublicKey([9; 32]))].into();
        new.operators = [PublicKey([8; 32])].into();
        new.operator_threshold = 1;
        new.parameters = [(Parameter::VotingMs, 120_000)].into();
        new.protocol_version = 2;
        new.extensions = [(ProposalId(4), TimeMs(5))].into();

        let entries = new.changes_since(&old);
        let changes: Vec<String> = entries
            .iter()
            .map(|it| format!("{} {}", it.subject, it.state))
            .collect();
        assert_eq!(
            changes,
            [
                "node:1 rotated",
                "operators added",
                "operators removed",
                "operators changed",
                "voting_ms changed",
                "protocol upgraded",
                "proposal:4 extended",
            ]
        );
    }
}
