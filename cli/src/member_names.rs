//! Replaces node IDs and account addresses with member names, in text that the node wrote.

use mesh30k_ledger::types::NodeId;

use crate::session::Session;

/// Returns the name of the member that runs `node`, or else the node's ID.
pub(crate) fn node_name(session: &Session, node: NodeId) -> String {
    let member = session.members().iter().find(|member| member.node == node);
    match member {
        Some(member) => member.name.to_string(),
        None => node.to_string(),
    }
}

/// Replaces each member's address and `node N` with its name. On a public network, the text is unchanged.
pub(crate) fn with_names(session: &Session, text: &str) -> String {
    session.members().iter().fold(text.to_owned(), |text, member| {
        let name = member.name.as_str();
        replace_node(&text, member.node, name).replace(&member.account.to_string(), name)
    })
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
    fn replaces_only_whole_node_ids() {
        assert_eq!(replace_node("node 1: not node 12, but node 1", NodeId(1), "desk"), "desk: not node 12, but desk");
    }
}
