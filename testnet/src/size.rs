//! The size of a local testnet and its limits.

use serde::{Deserialize, Serialize};

/// Maximum number of nodes. It equals the maximum number of sectors per orchestrator. A larger
/// testnet would only measure the limits of the machine.
pub const NODES_MAX: usize = 128;
/// Maximum number of agents per node (`agents.count`).
pub const AGENTS_PER_NODE_MAX: u32 = 3_000;

/// A testnet with more nodes than this is large; see [`Size::is_large`].
const LARGE_TESTNET_NODES: u32 = 32;

/// Validated numbers of nodes, validators and agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// Number of node processes.
    pub nodes: u32,
    /// Number of nodes that are validators.
    pub validators: u32,
    /// Total number of agents.
    pub agents: u32,
}

/// An invalid testnet size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    /// The number of nodes is zero or above the limit.
    #[error("--nodes must be between 1 and {NODES_MAX}, got {nodes}")]
    Nodes { nodes: usize },
    /// The number of validators is zero or exceeds the number of nodes.
    #[error("--validators must be between 1 and the number of nodes ({nodes}), got {validators}")]
    Validators { validators: usize, nodes: usize },
    /// A node would have no agents, or too many.
    #[error(
        "--agents must be between {nodes} and {max} (1 to {AGENTS_PER_NODE_MAX} per node), got \
         {agents}"
    )]
    Agents { agents: u32, nodes: u32, max: u32 },
}

impl Size {
    /// Validates a size.
    ///
    /// # Errors
    /// Returns a [`SizeError`] that names the option, its value and its limits.
    pub fn new(nodes: usize, validators: usize, agents: u32) -> Result<Self, SizeError> {
        let checked = match u32::try_from(nodes) {
            Ok(checked) if (1..=NODES_MAX).contains(&nodes) => checked,
            _ => return Err(SizeError::Nodes { nodes }),
        };
        let Some(validators) = u32::try_from(validators)
            .ok()
            .filter(|count| (1..=checked).contains(count))
        else {
            return Err(SizeError::Validators { validators, nodes });
        };

        let max = checked.saturating_mul(AGENTS_PER_NODE_MAX);
        if !(checked..=max).contains(&agents) {
            return Err(SizeError::Agents {
                agents,
                nodes: checked,
                max,
            });
        }

        Ok(Self {
            nodes: checked,
            validators,
            agents,
        })
    }

    /// Returns true if there are more than 32 nodes. Such testnets use settings that reduce the
    /// load on the shared machine.
    pub const fn is_large(self) -> bool {
        self.nodes > LARGE_TESTNET_NODES
    }

    /// Returns the number of agents on node `number` (starting at 1). Agents are spread evenly, and
    /// the first nodes take the remainder.
    pub fn agents_of(self, number: u32) -> u32 {
        let nodes = self.nodes.max(1);
        self.agents / nodes + u32::from(number <= self.agents % nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_size_error_states_limits() {
        let cases = [
            ((0, 1, 1), "--nodes must be between 1 and 128, got 0"),
            ((129, 1, 200), "--nodes must be between 1 and 128, got 129"),
            (
                (8, 0, 600),
                "--validators must be between 1 and the number of nodes (8), got 0",
            ),
            (
                (8, 9, 600),
                "--validators must be between 1 and the number of nodes (8), got 9",
            ),
            (
                (2, 1, 1),
                "--agents must be between 2 and 6000 (1 to 3000 per node), got 1",
            ),
            (
                (1, 1, 3_001),
                "--agents must be between 1 and 3000 (1 to 3000 per node), got 3001",
            ),
        ];
        for ((nodes, validators, agents), sentence) in cases {
            assert_eq!(
                Size::new(nodes, validators, agents)
                    .unwrap_err()
                    .to_string(),
                sentence
            );
        }
    }

    #[test]
    fn agents_are_spread_evenly() {
        for (nodes, agents) in [(8, 600), (7, 600), (20, 3_000), (64, 65), (100, 30_000)] {
            let size = Size::new(nodes, 1, agents).unwrap();
            let shares: Vec<u32> = (1..=size.nodes)
                .map(|number| size.agents_of(number))
                .collect();
            assert_eq!(shares.iter().sum::<u32>(), agents);
            assert!(shares.iter().max().unwrap() - shares.iter().min().unwrap() <= 1);
        }
    }
}
