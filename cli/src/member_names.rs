//! Translates between member names, and node IDs and account addresses.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use mesh30k_agents_core::names::{OWNERS_MAX, Owner, OwnerList, OwnerListError};
use mesh30k_api::{routes, stakes};
use mesh30k_ledger::types::{AccountId, NodeId};

use crate::exit::UsageError;
use crate::session::Session;

/// After one of these and the next colon, a message quotes a program or a model server. The
/// dashboard's `directory.js` has the same list.
const QUOTE_STARTS: [&str; 4] = [
    ", the program ",
    "(stderr",
    "(HTTP ",
    " answered with status ",
];

/// The node, the account and the name of each member. A public network has none.
#[derive(Default)]
pub(crate) struct MemberNames(Vec<(NodeId, AccountId, String)>);

impl MemberNames {
    pub(crate) fn of(session: &Session) -> Self {
        session
            .members()
            .iter()
            .map(|member| (member.node, member.account, member.name.to_string()))
            .collect()
    }

    /// Returns the name of the member that runs `node`, or else the node's ID.
    pub(crate) fn of_node(&self, node: NodeId) -> String {
        match self.0.iter().find(|(own, ..)| *own == node) {
            Some((.., name)) => name.clone(),
            None => node.to_string(),
        }
    }

    /// Replaces each member's address and `node N` with its name, except in a program's own words.
    pub(crate) fn replace_in(&self, text: &str) -> String {
        let (own, quoted) = text.split_at(quote_start(text).unwrap_or(text.len()));
        let mut text = own.to_owned();
        for (node, account, name) in &self.0 {
            text = replace_node(&text, *node, name).replace(&account.to_string(), name);
        }
        text + quoted
    }
}

impl FromIterator<(NodeId, AccountId, String)> for MemberNames {
    fn from_iter<I: IntoIterator<Item = (NodeId, AccountId, String)>>(members: I) -> Self {
        Self(members.into_iter().collect())
    }
}

/// Calls [`MemberNames::of_node`] for the session's members.
pub(crate) fn node_name(session: &Session, node: NodeId) -> String {
    MemberNames::of(session).of_node(node)
}

/// Calls [`MemberNames::replace_in`] for the session's members.
pub(crate) fn with_names(session: &Session, text: &str) -> String {
    MemberNames::of(session).replace_in(text)
}

/// Parses the text after a name's `@`, and replaces each member or key with its account.
pub(crate) fn owners_of(session: &Session, text: &str) -> Result<OwnerList> {
    if text == "*" {
        return Ok(OwnerList::Any);
    }
    if text.split(',').count() > OWNERS_MAX {
        return Err(UsageError(OwnerListError.to_string()).into());
    }
    let owners = text
        .split(',')
        .map(|word| session.account(word).map(Owner::Account));
    Ok(OwnerList::Named(owners.collect::<Result<_>>()?))
}

/// Returns the nodes of `owners`.
pub(crate) fn nodes_of(session: &Session, owners: &[Owner]) -> Result<BTreeSet<NodeId>> {
    let client = session.client()?;
    let mut nodes = BTreeSet::new();
    for owner in owners {
        let account = stakes::Owner::Account(session.account(&owner.to_string())?);
        let node = client.call(routes::STAKE.at(&account))?.stake.node;
        let missing = || format!("{owner} has no node; remove it from the list of owners");
        nodes.insert(node.with_context(missing)?);
    }
    Ok(nodes)
}

/// Returns the offset from which a message quotes a program or a model server.
fn quote_start(text: &str) -> Option<usize> {
    let start = QUOTE_STARTS
        .iter()
        .filter_map(|words| text.find(words))
        .min()?;
    let (_, rest) = text.split_at(start);
    Some(start + rest.find(": ")?)
}

fn replace_node(text: &str, node: NodeId, name: &str) -> String {
    let id = format!("node {node}");
    let mut pieces = text.split(id.as_str());
    let mut named = pieces.next().unwrap_or_default().to_owned();
    for rest in pieces {
        let is_longer_id = rest.starts_with(|next: char| next.is_ascii_digit());
        named.push_str(if is_longer_id { id.as_str() } else { name });
        named.push_str(rest);
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_a_program_stay() {
        let names = MemberNames(vec![(NodeId(1), AccountId([1; 20]), "ana".to_owned())]);
        for start in [
            ", the program exited with code 1",
            " timed out (stderr",
            ": the model server failed (HTTP 500)",
            " answered with status 500",
        ] {
            assert_eq!(
                names.replace_in(&format!("on node 1{start}: bad thing on node 1")),
                format!("on ana{start}: bad thing on node 1")
            );
        }
    }

    #[test]
    fn replaces_only_whole_node_ids() {
        assert_eq!(
            replace_node("node 1: not node 12, but node 1", NodeId(1), "desk"),
            "desk: not node 12, but desk"
        );
    }
}
