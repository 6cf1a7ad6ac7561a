//! Milestones of an action: the moments at which its sender learns that 95 % of the agents are
//! ready, and that 95 % have acted.

/// The share of the enrolled agents that reaches a milestone. It equals the default quorum.
const MILESTONE_PERCENT: u64 = 95;

/// A stage that 95 % of an action's agents have reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Milestone {
    /// They are prepared, or have started already.
    Ready,
    /// They have started their action.
    Acted,
}

impl Milestone {
    /// Returns whether `count` of `enrolled` agents are enough for a milestone.
    pub const fn is_reached_by(count: u64, enrolled: u64) -> bool {
        enrolled > 0 && count.saturating_mul(100) >= enrolled.saturating_mul(MILESTONE_PERCENT)
    }
}
