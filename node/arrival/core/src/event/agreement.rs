//! Agreement among answers: the most common answer, and how many agents differ from it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How well the agents' answers to one question agree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Agreement {
    /// The most common answer, if any agent answered. Ties go to the answer that sorts first.
    pub majority: Option<String>,
    pub agreeing: u64,
    /// Number of agents that gave a different answer.
    pub differing: u64,
    /// Number of agents that were asked and did not answer.
    pub silent: u64,
    /// Fraction of answers that differ from the most common answer, in parts per million.
    pub divergence_ppm: u32,
}

impl Agreement {
    /// Computes the agreement from each answer and its count. `enrolled` is the number of agents
    /// asked.
    pub fn of(answers: &[(String, u64)], enrolled: u64) -> Self {
        let total = answers
            .iter()
            .fold(0_u64, |sum, (_, count)| sum.saturating_add(*count));

        // A tie goes to the answer that sorts first.
        let most = answers
            .iter()
            .max_by(|a, b| a.1.cmp(&b.1).then_with(|| b.0.cmp(&a.0)));
        let agreeing = most.map_or(0, |(_, count)| *count);

        let differing = total.saturating_sub(agreeing);
        let share = differing
            .saturating_mul(1_000_000)
            .checked_div(total)
            .unwrap_or(0);

        Self {
            majority: most.map(|(answer, _)| answer.clone()),
            agreeing,
            differing,
            silent: enrolled.saturating_sub(total),
            divergence_ppm: u32::try_from(share).unwrap_or(u32::MAX),
        }
    }
}
