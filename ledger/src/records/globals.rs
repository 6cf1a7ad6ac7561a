//! Running totals and counters, kept so that conservation can be checked after every block.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::records::Quarter;
use crate::types::{AgentId, Height, NodeId, ProposalId, SectorId, TimeMs, Uftns};

/// Chain-wide totals and counters.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Globals {
    /// Token totals.
    pub totals: Totals,
    /// Id counters.
    pub counters: Counters,
    /// The snapshot heights of the oldest unsettled proposal and of the newest proposal. `None` if
    /// all are settled.
    pub snapshots: Option<(Height, Height)>,
    /// Start of the current global freeze, if there is one.
    pub frozen_since: Option<TimeMs>,
    /// Total duration of all past global freezes, in ms.
    pub frozen_ms: u64,
    /// Sum of all accounts' minimum holdings in the current quarter.
    pub quarter: Quarter,
}

/// Token totals by category. Invariant: balances + stakes + escrows + deposits + dividends +
/// pools = minted - burned.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Totals {
    /// Total minted by the genesis. Nothing is minted later.
    pub minted: Uftns,
    /// Total ever burned, for example half of each fee.
    pub burned: Uftns,
    /// Sum of free balances.
    pub balances: Uftns,
    /// Sum of stakes.
    pub stakes: Uftns,
    /// Funds locked in escrows and other records, such as treasury streams and grants.
    pub escrows: Uftns,
    /// Deposits of open proposals.
    pub deposits: Uftns,
    /// Uncollected dividends of past quarters.
    pub dividends: Uftns,
    /// The pool that receives carbon charges and pays climate awards.
    pub carbon_pool: Uftns,
    /// The treasury, which receives premiums, market fees, registration prices and forfeited
    /// deposits.
    pub treasury: Uftns,
}

/// The next id of each sequence.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Counters {
    /// The next node id.
    pub next_node: NodeId,
    /// The next agent id.
    pub next_agent: AgentId,
    /// The next proposal id.
    pub next_proposal: ProposalId,
    /// The next sector id, which equals the number of sectors.
    pub next_sector: SectorId,
}

impl Globals {
    /// Returns the cumulative global freeze time up to `now`, including a current freeze.
    pub fn frozen_ms_at(&self, now: TimeMs) -> u64 {
        self.frozen_ms
            .saturating_add(self.frozen_since.map_or(0, |since| now.since_ms(since)))
    }
}

impl Totals {
    /// Returns all voting power on a public network: balances plus stakes.
    pub const fn voting_power(&self) -> Uftns {
        Uftns(self.balances.0.saturating_add(self.stakes.0))
    }

    /// Returns the sum of all categories.
    pub fn held(&self) -> u128 {
        let set_aside = [self.escrows, self.deposits, self.dividends];
        let pools = [self.carbon_pool, self.treasury];
        let parts = [self.balances, self.stakes]
            .into_iter()
            .chain(set_aside)
            .chain(pools);
        parts.fold(0_u128, |sum, part| sum.saturating_add(u128::from(part.0)))
    }

    /// Returns whether the sum equals minted minus burned.
    pub fn is_conserved(&self) -> bool {
        u128::from(self.minted.0).checked_sub(u128::from(self.burned.0)) == Some(self.held())
    }
}
