//! The agents a node hosts: wasm workers, or on a local testnet imitations of every class.

use std::sync::Arc;

use mesh30k_config::AgentSettings;
use mesh30k_core::hosted::{Replay, ReplayError, ReplayedEnvironment};
use mesh30k_ledger::types::{AgentClass, Capabilities};

/// A process that stays, and runs modules.
const WASM_WORKER: (AgentClass, Capabilities) = (AgentClass::C, Capabilities::COMPUTE);

/// Class and capabilities of each, in their order.
pub(crate) fn kinds(settings: &AgentSettings) -> Vec<(AgentClass, Capabilities)> {
    if !settings.replay {
        return vec![WASM_WORKER; settings.count as usize];
    }
    let classes = classes_in_turn(settings.classes.counts(settings.count));
    classes.into_iter().map(|class| (class, capabilities_of(class))).collect()
}

/// What stands between imitated agents and their machine; nothing for real ones.
pub(crate) fn environment(settings: &AgentSettings) -> Result<Option<ReplayedEnvironment>, ReplayError> {
    let replay = settings.replay.then(Replay::embedded).transpose()?;
    Ok(replay.map(|replay| ReplayedEnvironment::new(settings.seed, Arc::new(replay))))
}

/// What every output says that rests on imitated agents.
pub(crate) fn replay_note(agents: &AgentSettings) -> String {
    if agents.count == 0 || !agents.replay {
        return String::new();
    }
    "delays between leads and hosted agents are replayed from measured series (Seattle, PlanetLab, city pings), their \
     clocks are virtual and their processing times synthetic; the sockets are real"
        .to_owned()
}

/// What an imitated agent of a class can do.
const fn capabilities_of(class: AgentClass) -> Capabilities {
    match class {
        AgentClass::A => Capabilities::RELAY,
        AgentClass::B => Capabilities::RELAY.union(Capabilities::COMPUTE),
        AgentClass::C => Capabilities::COMPUTE.union(Capabilities::STORE),
        AgentClass::D => Capabilities::COMPUTE.union(Capabilities::INFER),
        AgentClass::E => Capabilities::SENSE.union(Capabilities::ACTUATE),
        AgentClass::F => Capabilities::REVIEW,
    }
}

/// Spreads classes evenly over the order of agents, so that each cluster gets its share of every class.
fn classes_in_turn(counts: [u32; 6]) -> Vec<AgentClass> {
    let total: u32 = counts.iter().sum();
    let mut given = [0_u32; 6];
    let mut classes = Vec::with_capacity(total as usize);
    for place in 1..=u64::from(total) {
        // The class that is furthest behind its share at this place comes next.
        let behind = |(count, given): (&u32, &u32)| {
            i64::try_from(u64::from(*count) * place).unwrap_or(i64::MAX) - i64::from(*given) * i64::from(total)
        };
        let next =
            counts.iter().zip(&given).map(behind).enumerate().max_by_key(|(class, behind)| (*behind, -(*class as i64)));
        let Some((class, _)) = next else { break };
        if let (Some(given), Some(named)) = (given.get_mut(class), AgentClass::ALL.get(class)) {
            *given += 1;
            classes.push(*named);
        }
    }
    classes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stretch_of_agents_holds_the_classes_in_their_shares() {
        let counts = [25, 20, 13, 5, 7, 5];
        let classes = classes_in_turn(counts);
        for (class, count) in AgentClass::ALL.into_iter().zip(counts) {
            assert_eq!(classes.iter().filter(|one| **one == class).count(), count as usize);
            for (place, stretch) in classes.chunks(25).enumerate() {
                let found = stretch.iter().filter(|one| **one == class).count();
                let share = count as usize / 3;
                assert!(
                    found >= share.saturating_sub(1) && found <= share + 2,
                    "stretch {place} has {found} of {class}"
                );
            }
        }
    }
}
