//! Budget reservation: concurrent calls each get a spending limit, and the limits never add up to
//! more than is left.

use mesh30k_ledger::types::Uftns;

/// The money of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    pub total: Uftns,
    /// The cost of the batches that have ended.
    pub spent: Uftns,
    /// The sum of the limits of the open batches.
    pub reserved: Uftns,
}

/// The reservation that a batch asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// A share of what is free, even if that is nothing. The price of a task is not known in
    /// advance, and may be 0.
    Share,
    /// All that is free, because a task's next part needed more than this amount.
    MoreThan(Uftns),
    Exactly(Uftns),
}

impl Budget {
    /// Returns the amount that is neither spent nor reserved.
    pub const fn free(&self) -> Uftns {
        self.total
            .saturating_sub(self.spent)
            .saturating_sub(self.reserved)
    }

    /// Returns the limit for a batch, or `None` if it must wait. `rivals` is the number of other
    /// tasks that are about to ask for a share.
    ///
    /// If the result is `None` while nothing is reserved, the budget has run out.
    pub fn grant(&self, demand: Demand, rivals: u64) -> Option<Uftns> {
        let free = self.free();
        match demand {
            // One more share is left for the steps that become ready later.
            Demand::Share => Some(Uftns(free.0 / rivals.saturating_add(2))),
            // While other batches may still free money, wait for twice the amount that was too
            // small. This bounds the number of attempts.
            Demand::MoreThan(lacked) => {
                let factor = if self.reserved.is_zero() { 1 } else { 2 };
                (free.0 > lacked.0.saturating_mul(factor)).then_some(free)
            }
            Demand::Exactly(price) => (price <= free).then_some(price),
        }
    }
}
