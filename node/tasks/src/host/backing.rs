//! The escrow behind a paid order. A host uses only its own copy of the ledger to decide whether an
//! order will be paid.

use mesh30k_ledger::features::escrow::{Escrow, EscrowStatus};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, EscrowId, TimeMs};
use mesh30k_tasks_core::order::{Order, Slot, Work};
use mesh30k_types::failure::Failure;

/// An escrow as of the host's last final block.
#[derive(Clone, Debug)]
pub(super) struct Backing {
    pub(super) escrow: Escrow,
    /// The escrow's deadline, extended by global freezes.
    deadline: TimeMs,
    /// The time of the last final block.
    now: TimeMs,
}

impl Backing {
    /// Reads an escrow. Returns `None` if it is not final on this node.
    pub(super) fn read(state: &dyn StateRead, id: &EscrowId) -> Result<Option<Self>, StateError> {
        let Some(escrow) = query::escrow(state, id)? else {
            return Ok(None);
        };
        let now = query::tip(state)?.time;
        let deadline = query::globals(state)?.time_of(escrow.deadline, now);
        Ok(Some(Self {
            escrow,
            deadline,
            now,
        }))
    }

    /// Checks that the account `requester` can pay for this order.
    pub(super) fn covers(
        &self,
        order: &Order,
        work: &Work,
        requester: AccountId,
    ) -> Result<(), Failure> {
        let escrow = &self.escrow;
        let Slot { escrow: id, index } = order.slot;
        let problem = if escrow.status != EscrowStatus::Open || self.deadline <= self.now {
            "is closed".to_owned()
        } else if ![escrow.manager, escrow.opener].contains(&requester) {
            format!("is not managed by the requester's account {requester}")
        } else if index >= escrow.parts || escrow.is_released(index) {
            format!("has no unpaid part {index}")
        } else if (escrow.module, escrow.capability) != (work.module(), work.capability()) {
            "was opened for another program".to_owned()
        } else if order.limit > escrow.amount_per_part {
            format!(
                "pays at most {}, but the order's limit is {}",
                escrow.amount_per_part, order.limit
            )
        } else {
            return Ok(());
        };
        Err(Failure::declined(format!("escrow {id} {problem}")))
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::pricing::ChargeTerms;
    use mesh30k_ledger::records::Deadline;
    use mesh30k_ledger::types::{AgentId, Hash, Purpose, Skill, Uftns};
    use mesh30k_tasks_core::order::{AgentCall, RunId};
    use mesh30k_types::blob::BlobRef;

    use super::*;

    const REQUESTER: AccountId = AccountId([1; 20]);
    const OTHER: AccountId = AccountId([3; 20]);

    type Change = fn(&mut Backing, &mut Order);

    fn admit(change: Change) -> Result<(), Failure> {
        let agent = AgentId(5);
        let skill = Skill::Run;
        let work = Work::Call(AgentCall {
            agent,
            name: "shout".parse().unwrap(),
            skill,
            input: BlobRef::of(b""),
        });
        let escrow = Escrow {
            opener: REQUESTER,
            manager: REQUESTER,
            mandate: None,
            listing: None,
            purpose: Purpose::default(),
            task: Hash::ZERO,
            module: skill.module(),
            parts: 8,
            capability: skill.capability(),
            amount_per_part: Uftns(10),
            reserve_per_part: Uftns(1),
            terms: ChargeTerms::default(),
            locked: Uftns(88),
            released: vec![0],
            released_parts: 0,
            locked_parts: 0,
            deadline: Deadline {
                planned: TimeMs(2_000),
                frozen_before_ms: 0,
            },
            status: EscrowStatus::Open,
        };
        let mut backing = Backing {
            escrow,
            deadline: TimeMs(2_000),
            now: TimeMs(1_000),
        };
        let run = RunId {
            task: Hash::ZERO,
            part: 0,
            attempt: 0,
            work: work.hash(),
        };
        let slot = Slot {
            escrow: Hash::ZERO,
            index: 3,
        };
        let mut order = Order {
            run,
            agent,
            rate: Uftns(10),
            limit: Uftns(10),
            slot,
        };
        change(&mut backing, &mut order);
        backing.covers(&order, &work, REQUESTER)
    }

    #[test]
    fn admits_only_orders_that_the_ledger_would_pay() {
        assert_eq!(admit(|_, _| ()), Ok(()));
        let unpayable: [(Change, &str); 7] = [
            (
                |backing, _| backing.escrow.status = EscrowStatus::Refunded,
                "closed",
            ),
            (|backing, _| backing.now = backing.deadline, "closed"),
            (
                |backing, _| (backing.escrow.opener, backing.escrow.manager) = (OTHER, OTHER),
                "not managed",
            ),
            (|_, order| order.slot.index = 8, "no unpaid part"),
            (
                |backing, _| backing.escrow.released = vec![0b1000],
                "no unpaid part",
            ),
            (
                |backing, _| backing.escrow.module = Hash::ZERO,
                "another program",
            ),
            (|_, order| order.limit = Uftns(11), "pays at most"),
        ];
        for (change, words) in unpayable {
            assert!(
                admit(change).unwrap_err().to_string().contains(words),
                "{words}"
            );
        }
    }
}
