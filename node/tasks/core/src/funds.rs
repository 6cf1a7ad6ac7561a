//! The escrows of one task.
//!
//! A task's price is not known in advance, so the requester locks money in small steps. Each escrow
//! has a number of equal [`Slot`]s. A part holds one slot while it runs, and exchanges it for a
//! larger one if it needs more fuel. The amount spent plus the amount locked never exceeds the
//! task's limit.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{EscrowId, TimeMs, Uftns};
use serde::{Deserialize, Serialize};

use crate::order::Slot;
use crate::payer::LedgerView;

/// Lifetime of an escrow. If the requester's node never comes back, the ledger refunds the escrow
/// after this time.
pub const ESCROW_MS: u64 = 48 * 3_600 * 1_000;
/// Maximum number of slots in a new escrow.
const SLOTS_MAX: u32 = 128;

/// The size of an escrow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EscrowSize {
    /// The highest price that a slot pays.
    pub amount: Uftns,
    /// The reserve of a slot, for the carbon charge, premium and royalty.
    pub reserve: Uftns,
    pub slots: u32,
}

/// A request for a slot.
#[derive(Clone, Copy, Debug)]
pub struct Need {
    /// The smallest useful amount.
    pub least: Uftns,
    /// The amount to lock if a new escrow is needed and the budget allows it.
    pub wanted: Uftns,
}

/// The next step towards a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The caller now holds this slot, which pays at most this amount.
    Take(Slot, Uftns),
    Open(EscrowSize),
    /// Cancel this escrow to free its money.
    Close(EscrowId),
    /// Wait until another part gives up its slot.
    Wait,
    /// The budget cannot pay for the part.
    Short,
}

/// What to do with an escrow that has opened unnoticed, after a restart or a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LateOpening {
    /// Record it as open, and use its slots.
    Adopt(EscrowId),
    /// It has been replaced and exceeds the task's limit. A later opening may need its money.
    Cancel(EscrowId),
}

/// The escrows of one task.
#[derive(Clone, Debug, Default)]
pub struct Funds {
    escrows: BTreeMap<EscrowId, Escrow>,
    /// The slots that running parts hold. They are not stored, so they are free again after a
    /// restart.
    held: BTreeSet<Slot>,
}

#[derive(Clone, Debug)]
struct Escrow {
    size: EscrowSize,
    signed: TimeMs,
    /// False until the transaction that opens the escrow is final.
    is_open: bool,
    /// The slots that were promised to a host. They are never used again, even if the payment
    /// failed.
    promised: BTreeSet<u32>,
    /// The promised slots whose payment is in progress.
    paying: BTreeSet<u32>,
    paid: u32,
}

impl EscrowSize {
    /// Returns the amount that `slots` slots lock.
    pub fn locks(&self, slots: u32) -> Uftns {
        Uftns(
            self.amount
                .0
                .saturating_add(self.reserve.0)
                .saturating_mul(slots.into()),
        )
    }
}

impl Funds {
    /// Takes a free slot, or returns what must happen first.
    ///
    /// `room` is the amount that may still be locked, `parts_left` the number of parts without a
    /// result, and `reserve` gives the reserve for an amount.
    pub fn step(
        &mut self,
        need: Need,
        room: Uftns,
        parts_left: u32,
        reserve: impl Fn(Uftns) -> Result<Uftns, StateError>,
        now: TimeMs,
    ) -> Result<Step, StateError> {
        if let Some((slot, amount)) = self.free_slot(need.least, now) {
            self.held.insert(slot);
            return Ok(Step::Take(slot, amount));
        }
        let is_busy = !self.held.is_empty()
            || self
                .escrows
                .values()
                .any(|escrow| !escrow.paying.is_empty());
        // No escrow has a useful free slot, so an unused escrow only locks money.
        if let Some(idle) = self.open().find(|id| self.is_idle(id)) {
            return Ok(Step::Close(idle));
        }
        let size = |amount| {
            reserve(amount).map(|reserve| EscrowSize {
                amount,
                reserve,
                slots: 1,
            })
        };
        let fits = |amount| size(amount).map(|size| size.locks(1) <= room);
        let least = need.least;
        let wanted = size(need.wanted.max(least))?;
        // Free slots lock nothing, so any number of them is affordable.
        let affordable = room.0.checked_div(wanted.locks(1).0).unwrap_or(u64::MAX);
        Ok(
            match u32::try_from(affordable)
                .unwrap_or(u32::MAX)
                .min(parts_left.clamp(1, SLOTS_MAX))
            {
                0 if is_busy => Step::Wait,
                0 if !fits(least)? => Step::Short,
                0 => Step::Open(size(largest(least, wanted.amount, fits)?)?),
                slots => Step::Open(EscrowSize { slots, ..wanted }),
            },
        )
    }

    /// Frees a slot that [`Self::step`] returned.
    pub fn give_back(&mut self, slot: &Slot) {
        self.held.remove(slot);
    }

    /// Returns the amount that is locked in open escrows.
    pub fn locked(&self) -> Uftns {
        let open = self.escrows.values().filter(|escrow| escrow.is_open);
        let locked = open.map(|escrow| {
            escrow
                .size
                .locks(escrow.size.slots.saturating_sub(escrow.paid))
                .0
        });
        Uftns(locked.fold(0, u64::saturating_add))
    }

    /// Returns the escrows that the task must cancel before it is settled, each with the time when
    /// it was signed. No time is after `now`: otherwise a task would wait for as long as a wrong
    /// clock was ahead.
    pub fn to_close(&self, now: TimeMs) -> Vec<(EscrowId, TimeMs)> {
        self.escrows
            .iter()
            .map(|(id, escrow)| (*id, escrow.signed.min(now)))
            .collect()
    }

    /// Finds an escrow that has opened unnoticed. `room` is the amount that may still be locked.
    pub fn opened_late(
        &self,
        room: Uftns,
        ledger: &dyn LedgerView,
    ) -> Result<Option<LateOpening>, StateError> {
        for (id, Escrow { size, is_open, .. }) in &self.escrows {
            if !is_open && ledger.status(id)? == Some(EscrowStatus::Open) {
                let fits = size.locks(size.slots) <= room;
                return Ok(Some(if fits {
                    LateOpening::Adopt(*id)
                } else {
                    LateOpening::Cancel(*id)
                }));
            }
        }
        Ok(None)
    }

    pub(crate) fn on_signed(&mut self, id: EscrowId, size: EscrowSize, signed: TimeMs) {
        let (promised, paying) = Default::default();
        self.escrows.insert(
            id,
            Escrow {
                size,
                signed,
                is_open: false,
                promised,
                paying,
                paid: 0,
            },
        );
    }

    pub(crate) fn on_opened(&mut self, id: &EscrowId) {
        if let Some(escrow) = self.escrows.get_mut(id) {
            escrow.is_open = true;
        }
    }

    pub(crate) fn on_closed(&mut self, id: &EscrowId) {
        self.escrows.remove(id);
    }

    pub(crate) fn on_promised(&mut self, slot: &Slot) {
        if let Some(escrow) = self.escrows.get_mut(&slot.escrow) {
            escrow.promised.insert(slot.index);
            escrow.paying.insert(slot.index);
        }
    }

    /// Ends the payment from a promised slot. The ledger closes an escrow when its last slot is
    /// paid.
    pub(crate) fn on_payment_ended(&mut self, slot: &Slot, is_paid: bool) {
        let Some(escrow) = self.escrows.get_mut(&slot.escrow) else {
            return;
        };
        if escrow.paying.remove(&slot.index) && is_paid {
            escrow.paid = escrow.paid.saturating_add(1);
        }
        if escrow.paid >= escrow.size.slots {
            self.escrows.remove(&slot.escrow);
        }
    }

    fn open(&self) -> impl Iterator<Item = EscrowId> {
        self.escrows
            .iter()
            .filter(|(_, escrow)| escrow.is_open)
            .map(|(id, _)| *id)
    }

    fn is_idle(&self, id: &EscrowId) -> bool {
        self.held.iter().all(|slot| slot.escrow != *id)
            && self.escrows.get(id).is_some_and(|it| it.paying.is_empty())
    }

    /// Returns the smallest free slot of at least `least`. Escrows in the second half of their
    /// lifetime are skipped, so that a part does not lose its escrow while it runs.
    fn free_slot(&self, least: Uftns, now: TimeMs) -> Option<(Slot, Uftns)> {
        let is_usable = |escrow: &Escrow| {
            escrow.is_open
                && escrow.size.amount >= least
                && now.0.abs_diff(escrow.signed.0) < ESCROW_MS / 2
        };
        let free = self
            .escrows
            .iter()
            .filter(|(_, escrow)| is_usable(escrow))
            .filter_map(|(id, escrow)| {
                let mut slots = (0..escrow.size.slots).map(|index| Slot { escrow: *id, index });
                let slot = slots.find(|slot| {
                    !escrow.promised.contains(&slot.index) && !self.held.contains(slot)
                })?;
                Some((slot, escrow.size.amount))
            });
        free.min_by_key(|(_, amount)| *amount)
    }
}

/// Returns the largest amount from `low` to `high` that `fits`, by bisection. `low` must fit.
fn largest(
    Uftns(mut low): Uftns,
    Uftns(mut high): Uftns,
    fits: impl Fn(Uftns) -> Result<bool, StateError>,
) -> Result<Uftns, StateError> {
    while low < high {
        let middle = low.midpoint(high).saturating_add(1);
        (low, high) = if fits(Uftns(middle))? {
            (middle, high)
        } else {
            (low, middle.saturating_sub(1))
        };
    }
    Ok(Uftns(low))
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;
    use proptest::prelude::*;

    use super::*;

    const NOW: TimeMs = TimeMs(1);

    fn reserve(amount: Uftns) -> Uftns {
        Uftns(amount.0 / 4)
    }

    /// Runs parts with these prices, up to `width` at a time. Each part starts with a limit of 10
    /// and quadruples it as needed. Returns the slots that were paid, or `None` if the budget ran
    /// out.
    fn run(prices: &[u64], width: usize, budget: u64) -> Option<Vec<Slot>> {
        let mut funds = Funds::default();
        let mut spent = 0;
        let mut paid = Vec::new();
        let mut opened = 0_u64;
        let mut waiting: Vec<_> = prices
            .iter()
            .map(|price| {
                (
                    *price,
                    Need {
                        least: Uftns(1),
                        wanted: Uftns(10),
                    },
                )
            })
            .collect();
        let mut running: Vec<(u64, Slot, Uftns)> = Vec::new();
        while paid.len() < prices.len() {
            assert!(spent + funds.locked().0 <= budget);
            let room = Uftns(budget - spent - funds.locked().0);
            let left = (prices.len() - paid.len()) as u32;
            let next = waiting.last().filter(|_| running.len() < width);
            match next.map_or(Step::Wait, |(_, need)| {
                funds
                    .step(*need, room, left, |amount| Ok(reserve(amount)), NOW)
                    .unwrap()
            }) {
                Step::Take(slot, amount) => running.push((waiting.pop().unwrap().0, slot, amount)),
                Step::Open(size) => {
                    opened += 1;
                    funds.on_signed(Hash::of(&opened.to_le_bytes()), size, NOW);
                    funds.on_opened(&Hash::of(&opened.to_le_bytes()));
                }
                Step::Close(id) => {
                    assert!(running.iter().all(|(_, slot, _)| slot.escrow != id));
                    funds.on_closed(&id);
                }
                Step::Short => return None,
                Step::Wait => {
                    let (price, slot, amount) = running.remove(0);
                    funds.give_back(&slot);
                    if price > amount.0 {
                        waiting.push((
                            price,
                            Need {
                                least: Uftns(amount.0 + 1),
                                wanted: Uftns(amount.0 * 4),
                            },
                        ));
                        continue;
                    }
                    funds.on_promised(&slot);
                    funds.on_payment_ended(&slot, true);
                    spent += price + reserve(Uftns(price)).0;
                    paid.push(slot);
                }
            }
        }
        Some(paid)
    }

    #[test]
    fn free_task_opens_one_escrow_without_money() {
        let free = Need {
            least: Uftns::ZERO,
            wanted: Uftns::ZERO,
        };
        let mut funds = Funds::default();
        let size = EscrowSize {
            amount: Uftns::ZERO,
            reserve: Uftns::ZERO,
            slots: 9,
        };
        assert_eq!(
            funds
                .step(free, Uftns::ZERO, 9, |amount| Ok(reserve(amount)), NOW)
                .unwrap(),
            Step::Open(size)
        );
        funds.on_signed(Hash::ZERO, size, NOW);
        funds.on_opened(&Hash::ZERO);
        for _ in 0..9 {
            assert!(matches!(
                funds
                    .step(free, Uftns::ZERO, 9, |amount| Ok(reserve(amount)), NOW)
                    .unwrap(),
                Step::Take(_, Uftns(0))
            ));
        }
    }

    #[test]
    fn postdated_escrow_is_not_used_and_not_awaited() {
        let free = Need {
            least: Uftns::ZERO,
            wanted: Uftns::ZERO,
        };
        let size = EscrowSize {
            amount: Uftns::ZERO,
            reserve: Uftns::ZERO,
            slots: 9,
        };
        let mut funds = Funds::default();
        funds.on_signed(Hash::ZERO, size, NOW.plus_ms(365 * 86_400_000));
        assert_eq!(funds.to_close(NOW), [(Hash::ZERO, NOW)]);
        funds.on_opened(&Hash::ZERO);
        let step = funds
            .step(free, Uftns::ZERO, 9, |amount| Ok(reserve(amount)), NOW)
            .unwrap();
        assert!(!matches!(step, Step::Take(..)), "{step:?}");
    }

    proptest! {
        #[test]
        fn task_finishes_exactly_if_its_budget_covers_its_price(
            prices in prop::collection::vec(1..5_000_u64, 1..40),
            width in 1..6_usize,
        ) {
            let total = prices.iter().map(|price| price + reserve(Uftns(*price)).0).sum::<u64>();
            let paid = run(&prices, width, total).expect("the budget is sufficient");
            prop_assert_eq!(paid.iter().collect::<BTreeSet<_>>().len(), prices.len());
            prop_assert_eq!(run(&prices, width, total - 1), None);
        }
    }
}
