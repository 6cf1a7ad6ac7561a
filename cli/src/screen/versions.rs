//! Who runs which version.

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
            let rows: Vec<_> = peers.iter().map(|row| describe(row, members)).collect();
            Some(format!("versions: {own} here; {}", rows.join("; ")))
        }
    }
}

/// Names the nodes that run one version.
fn describe(row: &VersionRow, members: &[MemberRow]) -> String {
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
    if !row.is_compatible {
        text.push_str(" (incompatible)");
    }
    text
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
            "versions: 0.3.0 here; 0.2.0 on node 2, node 3 and 3 more; 0.1.0 on node 4 \
             (incompatible)"
        );
    }
}
