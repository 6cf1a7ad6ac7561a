//! Who runs which version.

use std::cmp::Ordering;

use mesh30k_api::members::MemberRow;
use mesh30k_api::status::VersionRow;
use mesh30k_ledger::types::NodeId;

/// Returns the peers' versions in a few words if they all run `own`, and otherwise with their
/// names. Returns `None` if no version is known.
pub(crate) fn sentence(own: &str, peers: &[VersionRow], members: &[MemberRow]) -> Option<String> {
    match peers {
        [] => None,
        [only] if only.version == own && only.is_compatible => {
            Some(format!("all connected nodes run version {own}"))
        }
        _ => {
            let rows: Vec<_> = peers
                .iter()
                .map(|row| describe(own, row, members))
                .collect();
            Some(format!("versions: {own} here; {}", rows.join("; ")))
        }
    }
}

/// Names the nodes that run one version, and says who must update.
fn describe(own: &str, row: &VersionRow, members: &[MemberRow]) -> String {
    let names = row.nodes.iter().map(|node: &NodeId| {
        match members.iter().find(|member| member.node == *node) {
            Some(member) => member.name.to_string(),
            None => format!("node {node}"),
        }
    });
    let mut text = format!(
        "{} on {}",
        row.version,
        names.collect::<Vec<_>>().join(", ")
    );

    let unnamed = row.count.saturating_sub(row.nodes.len());
    if unnamed > 0 {
        text.push_str(&format!(" and {unnamed} more"));
    }
    text.push_str(match minor_release(&row.version).cmp(&minor_release(own)) {
        _ if !row.is_compatible => " (incompatible)",
        Ordering::Less => " (update there to share tasks, models and files)",
        Ordering::Greater => " (update here to share tasks, models and files)",
        Ordering::Equal => "",
    });
    text
}

/// Returns whether two versions share tasks, agents, models and files.
pub(crate) fn is_same_minor(one: &str, other: &str) -> bool {
    minor_release(one) == minor_release(other)
}

/// Returns the major and the minor number of a version.
fn minor_release(version: &str) -> Option<(u16, u16)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(version: &str, is_compatible: bool, count: usize, nodes: &[u64]) -> VersionRow {
        let nodes = nodes.iter().copied().map(NodeId).collect();
        VersionRow {
            version: version.to_owned(),
            is_compatible,
            count,
            nodes,
        }
    }

    #[test]
    fn names_nodes_only_if_versions_differ() {
        assert_eq!(sentence("0.2.0", &[], &[]), None);
        let same = sentence("0.2.0", &[row("0.2.0", true, 2, &[2, 3])], &[]);
        assert_eq!(same.unwrap(), "all connected nodes run version 0.2.0");
        let mixed = sentence(
            "0.3.0",
            &[row("0.2.0", true, 5, &[2, 3]), row("0.1.0", false, 1, &[4])],
            &[],
        );
        assert_eq!(
            mixed.unwrap(),
            "versions: 0.3.0 here; 0.2.0 on node 2, node 3 and 3 more (update there to share tasks, \
             models and files); 0.1.0 on node 4 (incompatible)"
        );
    }

    #[test]
    fn only_a_newer_minor_release_asks_for_an_update_here() {
        let peers = [row("0.9.1", true, 1, &[2]), row("0.10.0", true, 1, &[3])];
        assert_eq!(
            sentence("0.9.0", &peers, &[]).unwrap(),
            "versions: 0.9.0 here; 0.9.1 on node 2; 0.10.0 on node 3 (update here to share tasks, \
             models and files)"
        );
    }
}
