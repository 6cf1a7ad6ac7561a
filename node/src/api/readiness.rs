//! Whether this node can serve, and what else somebody should look at.

use mesh30k_arrival::WarmUp;
use mesh30k_ledger::query;
use mesh30k_p2p::PeerId;

use super::state::{ApiState, Member};

impl ApiState {
    /// What keeps this node from serving, one sentence each. Hosts that are gone are no reason: a probe would take all others out of
    /// service, one after the other.
    pub(super) fn not_ready(&self) -> Vec<String> {
        let mut missing: Vec<String> =
            self.ledger().halted().map(|reason| format!("the chain is halted: {reason}")).into_iter().collect();
        missing.extend(self.ledger().outdated().map(|outdated| outdated.to_string()));
        missing.extend(self.ledger().disk().refusal());
        missing.extend(self.ledger().short_of_checkpoint());
        if let Some(stalled) = self.ledger().stalled() {
            missing.extend(self.unreached());
            missing.push(stalled);
        }
        match self.member() {
            Ok(member) => {
                missing.extend(member.mesh.not_ready());
                if !member.arrival.warm_up().was_formed {
                    missing.extend(unformed(member));
                }
            }
            Err(_) if self.node().is_some() => missing.push("the node's parts are being started".to_owned()),
            Err(_) => missing.push("this node is not registered on the ledger yet".to_owned()),
        }
        missing
    }

    /// What to look at first when too few validators are connected: most that can't be reached are elsewhere, not lost.
    fn unreached(&self) -> Option<String> {
        let validators = self.ledger().read(|state| query::validator_set(state)).ok()?;
        let (roster, control) = (self.ledger().roster(), self.control());
        let is_reached = |peer: &PeerId| *peer == control.local_peer_id() || control.is_connected(peer);
        let peers = validators.0.iter().filter_map(|validator| roster.peer_of(validator.node));
        unreached_sentence(peers.filter(is_reached).count(), validators.len(), validators.quorum())
    }

    /// What is amiss and keeps this node from nothing, one sentence each.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> = self.ledger().silent().into_iter().collect();
        warnings.extend(self.ledger().missing_votes());
        warnings.extend(self.ledger().upgrade_warning());
        let Ok(member) = self.member() else { return warnings };
        warnings.extend(member.mesh.gone());
        if member.arrival.warm_up().was_formed {
            warnings.extend(unformed(member));
        }
        warnings
    }
}

/// What the mesh around a node lacks.
fn unformed(member: &Member) -> Vec<String> {
    let mut missing = member.mesh.unformed();
    // The validators of a young network serve before anybody has brought an agent.
    let has_agents = !member.mesh.roster().sectors.is_empty();
    missing.extend(unmeasured(&member.arrival.warm_up()).filter(|_| has_agents));
    missing
}

/// Before most links are measured, an event would be planned on guesses.
fn unmeasured(warm: &WarmUp) -> Option<String> {
    let missing = || {
        format!(
            "links are being measured: {} of {} led from here, {} of {} in the mesh",
            warm.led_warm, warm.led, warm.mesh_warm, warm.mesh
        )
    };
    (!warm.is_formed()).then(missing)
}

fn unreached_sentence(reached: usize, all: usize, quorum: usize) -> Option<String> {
    (reached < quorum).then(|| {
        format!(
            "{reached} of {all} validators are connected, {quorum} are needed: if the others run, they may have new addresses; give one of \
             them in `network.bootstrap` and start this node again"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_hint_is_about_addresses() {
        let said = unreached_sentence(1, 4, 3).unwrap();
        assert!(
            said.starts_with("1 of 4 validators are connected, 3 are needed") && said.contains("network.bootstrap")
        );
        assert_eq!(unreached_sentence(3, 4, 3), None, "they are there and do not agree: addresses are not the matter");
    }
}
