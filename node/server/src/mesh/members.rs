//! The routes that list the members of a private mesh, and their usage.

use axum::Json;
use axum::extract::State;
use mesh30k_api::members::{MemberList, MemberRow};
use mesh30k_api::pool::PoolUsage;
use mesh30k_chain::recovery::member_recovery::admission_digest;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_membership::private::{candidates, only_relay};
use mesh30k_membership_core::seating::must_stay;
use mesh30k_runtime::roster::peer_of;

use crate::http::problem::ApiError;
use crate::state::ApiState;

pub(crate) async fn list(State(state): State<ApiState>) -> Result<Json<MemberList>, ApiError> {
    let ledger = state.ledger();
    let internal = |error: StateError| ApiError::internal(&error);
    let now = ledger.reader().tip().time;
    let mut invitations = ledger.reader().read(query::invitations).map_err(internal)?;
    invitations.retain(|invitation| invitation.is_usable(now));

    let members = rows(&state).map_err(internal)?;
    let mut unconfirmed = ledger
        .trust()
        .branch()
        .unacknowledged(&members.iter().map(|member| member.node).collect());
    unconfirmed.retain(|node| state.node() != Some(*node));

    let has_members = ledger.reader().genesis().kind().is_membership_closed();
    let digest = if has_members {
        Some(ledger.reader().read(admission_digest).map_err(internal)?)
    } else {
        None
    };

    Ok(Json(MemberList {
        members,
        invitations,
        unconfirmed,
        admission_digest: digest,
    }))
}

pub(crate) async fn pool(State(state): State<ApiState>) -> Result<Json<PoolUsage>, ApiError> {
    state
        .member()?
        .tasks
        .pool()
        .await
        .map(Json)
        .map_err(|error| ApiError::internal(&error))
}

/// Returns all members, as this node sees them.
pub(crate) fn rows(state: &ApiState) -> Result<Vec<MemberRow>, StateError> {
    let ledger = state.ledger();
    let me = state.node();
    let mut observed = candidates(ledger, state.control())?;
    let roster = ledger.reader().roster();
    for member in &mut observed {
        member.is_online &= !state.has_forked(member.node);
    }

    let needed = must_stay(
        &observed,
        &state.removal().non_voting(ledger, state.control()),
    );
    let relay = only_relay(&observed, &roster, state.control());

    ledger.reader().read(|view| {
        let operators = query::operators(view)?;
        let mut rows = Vec::new();
        for member in query::members(view)? {
            let status = observed.iter().find(|other| other.node == member.node);
            // Read the node from the ledger, because the roster omits the members that a restored
            // node refuses.
            let node = query::node(view, member.node)?;
            let peer = node.as_ref().and_then(|node| peer_of(&node.transport_key));
            // A member that is joining has not been seen yet.
            let (Some(status), Some(node), Some(peer)) = (status, node, peer) else {
                continue;
            };

            rows.push(MemberRow {
                node: member.node,
                name: member.name,
                account: member.account,
                peer_id: peer.to_string(),
                addresses: node.addresses,
                is_self: me == Some(member.node),
                is_online: status.is_online,
                version: super::versions::release_of(state.control(), &peer)
                    .map(|release| release.to_string()),
                is_operator: operators.keys.contains(&member.account_key),
                is_validator: status.is_validator,
                is_leaving: member.is_leaving,
                is_temporary: member.is_temporary,
                is_reachable: status.is_reachable,
                must_stay: needed.contains(&member.node) || relay == Some(member.node),
                joined: member.joined,
                region: node.region,
                agents: roster.hosted_by(member.node).count(),
                usage: query::usage(view, &member.account)?,
            });
        }
        Ok(rows)
    })
}
