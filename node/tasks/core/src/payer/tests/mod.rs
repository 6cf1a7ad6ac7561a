//! Deterministic simulation of the payer under faults.

mod chain;
mod node;

use std::panic::catch_unwind;

use mesh30k_ledger::features::escrow::CLOSED_ESCROW_MS;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{Hash, Scope, Uftns};

use self::chain::Chain;
use self::node::{Node, PARTS, PRICE, opening};
use super::*;
use crate::funds::{Funds, LateOpening};
use crate::record::Submission;
use crate::record::tests::{receipt, submission};

const RETRIED: Event = Event::Retried {
    max_cost: None,
    mandate: None,
    failed: false,
};

fn run_schedule(seed: u64, receipt: &TaskReceipt) {
    // The limit is too low, exact or generous.
    let affordable_parts = PARTS - 1 + seed % 3;
    let max_cost = Uftns(affordable_parts * PRICE.0);
    let mut node = Node::new(
        seed,
        Submission {
            max_cost,
            ..submission()
        },
        receipt,
    );
    for tick in 0..node.chain.dice.below(300) {
        match node.chain.dice.below(100) {
            0..4 => node.pay_for_call(PARTS + tick),
            4 => node.log(Event::Cancelling),
            5..20 if node.record.is_settled() => node.log(RETRIED),
            _ => {}
        }
        node.tick();
    }
    node.chain.dice.severity = 0;
    drain(&mut node);
    node.log(RETRIED);
    drain(&mut node);
    let paid_parts = node.chain.paid.range(..PARTS).count() as u64;
    assert_eq!(
        paid_parts,
        affordable_parts.min(PARTS),
        "the task must pay exactly for what its limit covers"
    );
}

/// Runs until nothing is left to do, and checks that no money is locked.
fn drain(node: &mut Node) {
    let deadline = node.chain.now.plus_ms(3_600_000);
    while !node.is_idle() {
        assert!(node.chain.now < deadline, "a payer is stuck");
        node.tick();
    }
    assert_eq!(
        node.chain
            .open_escrows()
            .find(|id| !node.erased.contains(id)),
        None,
        "money stays locked"
    );
}

#[test]
fn failed_purchase_keeps_the_code_of_its_cause() {
    let mut chain = Chain::new(0);
    chain.dice.severity = 0;
    let rejection = Rejection::Frozen {
        scope: Scope::Global,
        until: TimeMs(1),
    };
    for (answer, code) in [
        (
            Answer::Final(Box::new(Outcome::Rejected {
                fee: Uftns(1),
                rejection,
            })),
            FailureCode::Frozen,
        ),
        (
            Answer::NotExecuted(Failure::budget("")),
            FailureCode::Budget,
        ),
        (
            Answer::Unresolved(Failure::unavailable("")),
            FailureCode::Unavailable,
        ),
    ] {
        let size = EscrowSize {
            amount: PRICE,
            reserve: Uftns::ZERO,
            slots: 1,
        };
        let mut payer = EscrowPayer::purchase(opening(size), &receipt());
        let result = loop {
            match payer.step(chain.now, &chain) {
                Action::Submit(_) => {
                    payer.on_signed(Hash::ZERO, chain.now);
                    payer.on_answer(answer.clone());
                }
                Action::Wait { delay_ms, .. } => chain.advance(delay_ms),
                Action::Record(_) => {}
                Action::Finish(result) => break result,
            }
        };
        assert_eq!(result.unwrap_err().code, code);
    }
}

/// Returns a ledger without random faults, and a payer that buys one part on it.
fn purchase_without_faults() -> (Chain, EscrowPayer) {
    let mut chain = Chain::new(0);
    chain.dice.severity = 0;
    let size = EscrowSize {
        amount: PRICE,
        reserve: Uftns::ZERO,
        slots: 1,
    };
    let mut receipt = receipt();
    receipt.report.part = 0;
    (chain, EscrowPayer::purchase(opening(size), &receipt))
}

#[test]
fn release_that_a_global_freeze_has_rejected_is_signed_again() {
    let (mut chain, mut payer) = purchase_without_faults();
    let mut freeze = Some(Rejection::Frozen {
        scope: Scope::Global,
        until: TimeMs(1),
    });
    let result = loop {
        match payer.step(chain.now, &chain) {
            Action::Submit(operation) => {
                let tx = Hash::of(&chain.now.0.to_le_bytes());
                payer.on_signed(tx, chain.now);
                if let Some(rejection) =
                    freeze.take_if(|_| matches!(*operation, Operation::EscrowRelease(_)))
                {
                    payer.on_answer(Answer::Final(Box::new(Outcome::Rejected {
                        fee: Uftns(1),
                        rejection,
                    })));
                } else {
                    chain.send(tx, &operation);
                    chain.advance(1);
                    payer.on_answer(Answer::Unresolved(Failure::unavailable("")));
                }
            }
            Action::Wait { delay_ms, .. } => chain.advance(delay_ms),
            Action::Record(_) => {}
            Action::Finish(result) => break result,
        }
    };
    assert!(freeze.is_none() && result.is_ok(), "{result:?}");
    assert_eq!(chain.paid.len(), 1);
}

#[test]
fn payment_is_found_after_its_escrow_is_deleted() {
    for knows_outcome in [true, false] {
        let (mut chain, mut payer) = purchase_without_faults();
        let result = loop {
            match payer.step(chain.now, &chain) {
                Action::Submit(operation) => {
                    let tx = Hash::of(&chain.now.0.to_le_bytes());
                    payer.on_signed(tx, chain.now);
                    chain.send(tx, &operation);
                    chain.advance(1);
                    // The machine sleeps before the answer arrives.
                    chain.advance(CLOSED_ESCROW_MS);
                    chain.delete_closed_escrows();
                    if !knows_outcome {
                        chain.finals.remove(&tx);
                    }
                    payer.on_answer(Answer::Unresolved(Failure::unavailable("")));
                }
                Action::Wait { delay_ms, .. } => chain.advance(delay_ms),
                Action::Record(_) => {}
                Action::Finish(result) => break result,
            }
        };
        assert_eq!(chain.paid.len(), 1);
        assert!(
            result.is_ok(),
            "a paid receipt was reported as unpaid: {result:?}"
        );
    }
}

#[test]
fn late_opening_is_adopted_within_the_limit_and_cancelled_above_it() {
    let mut chain = Chain::new(0);
    chain.dice.severity = 0;
    let id = Hash::ZERO;
    let size = EscrowSize {
        amount: PRICE,
        reserve: Uftns::ZERO,
        slots: 1,
    };
    let mut funds = Funds::default();
    funds.on_signed(id, size, chain.now);
    chain.send(id, &Operation::EscrowOpen(opening(size)));
    assert_eq!(funds.opened_late(PRICE, &chain).unwrap(), None);
    chain.advance(1);
    assert_eq!(
        funds.opened_late(PRICE, &chain).unwrap(),
        Some(LateOpening::Adopt(id))
    );
    assert_eq!(
        funds.opened_late(Uftns(PRICE.0 - 1), &chain).unwrap(),
        Some(LateOpening::Cancel(id))
    );
}

#[test]
fn storage_error_is_not_blamed_on_the_ledger() {
    assert_eq!(
        waiting_reason(&Failure::internal("no space")),
        "waiting for this node's disk: no space"
    );
    assert_eq!(
        waiting_reason(&Failure::unavailable("no block")),
        "waiting for the ledger: no block"
    );
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn nothing_is_paid_twice_or_stays_locked_in_10_000_fault_schedules() {
        let receipt = receipt();
        for seed in 0..10_000 {
            assert!(
                catch_unwind(|| run_schedule(seed, &receipt)).is_ok(),
                "seed {seed} failed"
            );
        }
    }
}
