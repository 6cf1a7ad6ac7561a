//! The emulated agents of one testnet node.

use mesh30k_arrival_core::hosted::{AgentEnvironment, Emulator, Environment as _, HostedAgent};
use mesh30k_ledger::types::{AgentClass, Capabilities};

use crate::ReplayedEnvironment;

/// Emulates agents of every class with replayed network delays, virtual clocks and random work
/// times.
#[derive(Clone, Debug)]
pub struct ReplayEmulator {
    environment: ReplayedEnvironment,
    counts: [u32; 6],
}

impl ReplayEmulator {
    /// Creates an emulator with `counts` agents of the classes A to F.
    pub const fn new(environment: ReplayedEnvironment, counts: [u32; 6]) -> Self {
        Self {
            environment,
            counts,
        }
    }
}

impl Emulator for ReplayEmulator {
    fn agents(&self) -> Vec<(AgentClass, Capabilities)> {
        classes_in_turn(self.counts)
            .into_iter()
            .map(|class| (class, capabilities_of(class)))
            .collect()
    }

    fn notice(&self) -> String {
        if self.counts == [0; 6] {
            return String::new();
        }
        "agents are emulated: their network delays are replayed from measurements (Seattle, \
         PlanetLab, city pings), their clocks are virtual and their work times are random; the \
         sockets are real"
            .to_owned()
    }

    fn emulate(&self, now_us: i64, agent: &HostedAgent) -> Box<dyn AgentEnvironment + Send> {
        Box::new(self.environment.agent_env(now_us, agent))
    }
}

/// Returns the capabilities of an emulated agent of `class`. Every emulated agent subscribes to
/// events.
const fn capabilities_of(class: AgentClass) -> Capabilities {
    let of_class = match class {
        AgentClass::A => Capabilities::RELAY,
        AgentClass::B => Capabilities::RELAY.union(Capabilities::COMPUTE),
        AgentClass::C => Capabilities::COMPUTE.union(Capabilities::STORE),
        AgentClass::D => Capabilities::COMPUTE.union(Capabilities::INFER),
        AgentClass::E => Capabilities::SENSE,
        AgentClass::F => Capabilities::REVIEW,
    };
    of_class.union(Capabilities::ACTUATE)
}

/// Interleaves the classes evenly, so that each cluster gets a proportional share of every class.
fn classes_in_turn(counts: [u32; 6]) -> Vec<AgentClass> {
    let total: u32 = counts.iter().sum();
    let mut given = [0_u32; 6];
    let mut classes = Vec::with_capacity(total as usize);

    for place in 1..=u64::from(total) {
        // Pick the class that is furthest below its proportional share so far.
        let behind = |(count, given): (&u32, &u32)| {
            i64::try_from(u64::from(*count) * place).unwrap_or(i64::MAX)
                - i64::from(*given) * i64::from(total)
        };
        let next = counts
            .iter()
            .zip(&given)
            .map(behind)
            .enumerate()
            .max_by_key(|(class, behind)| (*behind, -(*class as i64)));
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
    fn classes_are_interleaved_proportionally() {
        let counts = [25, 20, 13, 5, 7, 5];
        let classes = classes_in_turn(counts);
        for (class, count) in AgentClass::ALL.into_iter().zip(counts) {
            assert_eq!(
                classes.iter().filter(|one| **one == class).count(),
                count as usize
            );
            for (place, stretch) in classes.chunks(25).enumerate() {
                let found = stretch.iter().filter(|one| **one == class).count();
                let share = count as usize / 3;
                assert!(
                    found >= share.saturating_sub(1) && found <= share + 2,
                    "chunk {place} has {found} of {class}"
                );
            }
        }
    }
}
