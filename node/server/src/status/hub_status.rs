//! Reports whether this node is a hub, and what a volunteer still needs to become one.

use mesh30k_api::status::{HubCondition, HubStatus};
use mesh30k_ledger::features::topology::Service;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::NodeId;

use crate::state::ApiState;

/// Returns `None` unless this node is a hub or a volunteer on a public network, or if the state is
/// unreadable.
pub(crate) fn hub_status(state: &ApiState) -> Option<HubStatus> {
    let node = state.node()?;
    if state
        .ledger()
        .reader()
        .genesis()
        .kind()
        .is_membership_closed()
    {
        return None;
    }
    state
        .ledger()
        .reader()
        .read(|state| read(state, node))
        .ok()?
}

fn read(state: &dyn StateRead, id: NodeId) -> Result<Option<HubStatus>, StateError> {
    let Some(node) = query::node(state, id)? else {
        return Ok(None);
    };

    let is_volunteer = node.service.is_volunteer;
    let seats = node.voter_seats;
    // The ledger treats every volunteer as proven if new hosts have no agent limit.
    let is_exempt = query::parameter(state, Parameter::NewHostAgents)? == 0;
    let is_attested = query::account(state, &node.account)?
        .is_some_and(|account| account.attested_region().is_some());
    let unmet = unmet(
        &node.service,
        is_exempt || is_attested,
        is_exempt || node.sector.is_none(),
    );

    Ok((is_volunteer || seats > 0).then_some(HubStatus {
        is_volunteer,
        seats,
        unmet,
    }))
}

/// Returns the conditions that a volunteer does not meet yet. Keep this consistent with the
/// ledger's `NodeRecord::can_take_seat` and `NodeRecord::is_proven_hub`.
fn unmet(service: &Service, is_attested: bool, needs_no_service_days: bool) -> Vec<HubCondition> {
    let conditions = [
        (HubCondition::Reachable, service.is_reachable),
        (HubCondition::Online, !service.is_away()),
        (HubCondition::AttestedRegion, is_attested),
        (
            HubCondition::Proven,
            needs_no_service_days || service.is_proven(),
        ),
    ];
    let missing = conditions
        .into_iter()
        .filter(|(_, is_met)| service.is_volunteer && !is_met);
    missing.map(|(condition, _)| condition).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volunteer_lacks_only_unmet_conditions() {
        use HubCondition::{AttestedRegion, Online, Proven, Reachable};
        let new = Service {
            is_volunteer: true,
            ..Service::default()
        };
        assert_eq!(
            unmet(&new, false, false),
            [Reachable, AttestedRegion, Proven]
        );
        assert_eq!(unmet(&new, true, true), [Reachable]);
        assert_eq!(
            unmet(
                &Service {
                    is_reachable: true,
                    days: 3,
                    away_since: Some(9),
                    ..new
                },
                true,
                false
            ),
            [Online]
        );
        assert!(unmet(&Service::default(), false, false).is_empty());
    }
}
