//! The software versions of this node's peers, as they announce them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_api::diagnosis::FindingKind as Kind;
use mesh30k_api::members::MemberRow;
use mesh30k_api::status::VersionRow;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{Control, Incompatible, PeerId, Release, Version};

use crate::alerts::ReportedProblem;
use crate::state::ApiState;

/// Maximum number of versions, of nodes per version, and of warnings. The lists need a bound,
/// because peers can announce any version.
const SHOWN_MAX: usize = 8;

/// Returns the release of this node, or of a peer with a connection to it.
pub(super) fn release_of(control: &Control, peer: &PeerId) -> Option<Release> {
    let version = if *peer == control.local_peer_id() {
        control.version()
    } else {
        control.peer(peer)?.version?
    };
    Some(version.release)
}

/// Groups the registered nodes that have a connection to this one by their release.
pub(crate) fn rows(state: &ApiState) -> Vec<VersionRow> {
    let roster = state.ledger().reader().roster();
    let compatible = state
        .control()
        .peers()
        .into_iter()
        .filter_map(|info| Some((info.peer, info.version?)));
    let refused = state
        .control()
        .incompatible()
        .into_iter()
        .map(|(peer, versions)| (peer, versions.peer));
    let registered = compatible
        .chain(refused)
        .filter_map(|(peer, version)| Some((roster.node_of(&peer)?, version)));
    group(state.control().version(), registered)
}

fn group(own: Version, versions: impl Iterator<Item = (NodeId, Version)>) -> Vec<VersionRow> {
    let mut groups: BTreeMap<(Release, bool), Vec<NodeId>> = BTreeMap::new();
    for (node, version) in versions {
        groups
            .entry((version.release, own.check(version).is_ok()))
            .or_default()
            .push(node);
    }

    let mut rows = Vec::new();
    for ((release, is_compatible), mut nodes) in groups {
        let count = nodes.len();
        nodes.sort_unstable();
        nodes.truncate(SHOWN_MAX);
        rows.push(VersionRow {
            version: release.to_string(),
            is_compatible,
            count,
            nodes,
        });
    }

    rows.sort_by_key(|row| Reverse(row.count));
    rows.truncate(SHOWN_MAX);
    rows
}

/// Returns a warning for each incompatible peer that this node needs: a member of a private mesh, a
/// validator, or any registered node if there is no other peer. Others are ignored, because anyone
/// on a public network could otherwise raise an alert.
pub(crate) fn warnings(state: &ApiState, members: &[MemberRow]) -> Vec<ReportedProblem> {
    let roster = state.ledger().reader().roster();
    let validators = state.ledger().reader().shared_roster().validators();
    let warnings = state
        .control()
        .incompatible()
        .into_iter()
        .filter_map(|(peer, versions)| {
            let node = roster.node_of(&peer)?;
            if let Some(member) = members.iter().find(|member| member.node == node) {
                return Some(warning(&format!("member {}", member.name), versions));
            }
            if validators.contains(&node) || state.control().peers().is_empty() {
                return Some(warning(&format!("node {node}"), versions));
            }
            None
        });
    warnings.take(SHOWN_MAX).collect()
}

/// An upgrade alert suggests updating this machine, so an outdated peer is reported as unreachable.
fn warning(who: &str, versions: Incompatible) -> ReportedProblem {
    let kind = if versions.is_peer_outdated() {
        Kind::Unreachable
    } else {
        Kind::Upgrade
    };
    (kind, format!("{who} {versions}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_older_side_gets_an_upgrade_alert() {
        let old = Version {
            release: Release([0, 1, 0]),
            oldest_peer: Release([0, 1, 0]),
        };
        let new = Version {
            release: Release([0, 3, 0]),
            oldest_peer: Release([0, 2, 0]),
        };
        assert_eq!(
            warning("node 2", old.check(new).unwrap_err()).0,
            Kind::Upgrade
        );
        assert_eq!(
            warning("node 1", new.check(old).unwrap_err()).0,
            Kind::Unreachable
        );
    }

    #[test]
    fn invented_versions_cannot_hide_the_common_one() {
        let invented = |patch| Version {
            release: Release([0, 0, patch]),
            oldest_peer: Release([0, 0, 0]),
        };
        let liars =
            (1..=100_u16).map(|number| (NodeId(1_000 + u64::from(number)), invented(number)));
        let rows = group(
            Version::OWN,
            liars.chain((1..=20).rev().map(|number| (NodeId(number), Version::OWN))),
        );
        assert_eq!(rows.len(), SHOWN_MAX);
        assert_eq!((rows[0].count, rows[0].is_compatible), (20, true));
        assert_eq!(rows[0].nodes, (1..=8).map(NodeId).collect::<Vec<_>>());
        assert!(!rows[1].is_compatible);
    }
}
