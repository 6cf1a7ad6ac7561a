//! One payment under faults. The simulation of `mesh30k-tasks-core` runs many, as part of a task.

use mesh30k_ledger::features::escrow::CLOSED_ESCROW_MS;
use mesh30k_ledger::types::{Capabilities, Hash, Purpose, Uftns};

use super::*;
use crate::simulated_ledger::{SimulatedLedger, receipt};

fn payment() -> Payment {
    let receipt = receipt();
    let open = EscrowOpen {
        task: Hash::ZERO,
        module: Hash::ZERO,
        capability: Capabilities::COMPUTE,
        parts: 1,
        amount_per_part: receipt.report.price,
        reserve_per_part: Uftns::ZERO,
        release_deadline: TimeMs(u64::MAX),
        mandate: None,
        listing: None,
        purpose: Purpose::default(),
    };
    let release = EscrowRelease {
        escrow: Hash::ZERO,
        receipt,
        deficit_ug: 0,
        extra_ug: 0,
    };
    Payment::new(open, release)
}

/// An owner whose power can fail.
struct Owner {
    ledger: SimulatedLedger,
    payment: Payment,
    stage: Stage,
    stage_on_disk: Stage,
}

impl Owner {
    fn new(seed: u64, severity: u64) -> Self {
        Self {
            ledger: SimulatedLedger::new(seed, severity),
            payment: payment(),
            stage: Stage::New,
            stage_on_disk: Stage::New,
        }
    }

    /// Takes one step. `answer` may replace the ledger's answer to an operation.
    fn step(
        &mut self,
        answer: &mut dyn FnMut(&Operation) -> Option<Answer>,
    ) -> Option<Result<Box<Paid>, Failure>> {
        match self.payment.step(self.stage, &self.ledger) {
            Action::Submit(operation) => {
                let answer = answer(&operation).unwrap_or_else(|| self.submit(&operation));
                self.payment.on_answer(answer);
            }
            Action::Commit(opening) => {
                self.stage = Stage::Opened(opening);
                if self.ledger.is_faulty(50) {
                    self.payment.on_committed(Err(Failure::internal("full")));
                } else {
                    self.stage_on_disk = self.stage;
                    self.payment.on_committed(Ok(()));
                }
            }
            Action::Wait { delay_ms, .. } => self.ledger.advance(delay_ms),
            Action::Finish(result) => return Some(result),
        }
        None
    }

    fn submit(&mut self, operation: &Operation) -> Answer {
        let tx = self.ledger.send(operation);
        if let Operation::EscrowOpen(_) = operation {
            self.stage = Stage::Signed(Opening {
                escrow: tx,
                signed_at: self.ledger.now,
            });
        }
        self.ledger.advance(500);
        self.ledger.answer(&tx)
    }

    fn finish(
        &mut self,
        mut answer: impl FnMut(&Operation) -> Option<Answer>,
    ) -> Result<Box<Paid>, Failure> {
        (0..1_000).find_map(|_| self.step(&mut answer)).unwrap()
    }
}

fn rejected(rejection: Rejection) -> Answer {
    Answer::Final(Box::new(Outcome::Rejected {
        fee: Uftns(1),
        rejection,
    }))
}

const GLOBAL_FREEZE: Rejection = Rejection::Frozen {
    scope: Scope::Global,
    until: TimeMs(1),
};

#[test]
fn receipt_is_paid_exactly_once_in_10_000_fault_schedules() {
    for seed in 0..10_000 {
        let mut owner = Owner::new(seed, 1 + seed % 4);
        let is_paid = (0..10_000).any(|_| {
            if owner.ledger.is_faulty(20) {
                owner.stage = owner.stage_on_disk;
                owner.payment = payment();
            }
            let Some(result) = owner.step(&mut |_| None) else {
                return false;
            };
            if result.is_err() {
                assert_eq!(owner.ledger.payments, [], "seed {seed}");
                owner.stage = Stage::New;
                owner.payment = payment();
            }
            result.is_ok()
        });

        owner.ledger.advance(ESCROW_MS);
        assert!(is_paid && owner.ledger.payments.len() == 1, "seed {seed}");
    }
}

#[test]
fn failed_opening_keeps_the_code_of_its_cause() {
    for (answer, code) in [
        (rejected(GLOBAL_FREEZE), FailureCode::Frozen),
        (
            Answer::NotExecuted(Failure::budget("")),
            FailureCode::Budget,
        ),
    ] {
        let result = Owner::new(0, 0).finish(|_| Some(answer.clone()));
        assert_eq!(result.unwrap_err().code, code);
    }
}

#[test]
fn release_follows_a_thaw_but_any_other_rejection_refunds_the_escrow() {
    for (rejection, payments) in [(GLOBAL_FREEZE, 1), (Rejection::BadHostSignature, 0)] {
        let mut owner = Owner::new(0, 0);
        let mut answer = Some(rejected(rejection));
        let result = owner.finish(|operation| {
            answer.take_if(|_| matches!(operation, Operation::EscrowRelease(_)))
        });
        assert_eq!(usize::from(result.is_ok()), payments);
        assert_eq!(owner.ledger.payments.len(), payments);
        assert_eq!(owner.ledger.open_escrows(), 0);
    }
}

#[test]
fn payment_is_not_repeated_after_its_escrow_is_deleted() {
    let mut owner = Owner::new(0, 0);
    assert!(owner.finish(|_| None).unwrap().released.is_some());

    // The node was off before it could note the payment.
    owner.ledger.advance(CLOSED_ESCROW_MS + 1);
    owner.payment = payment();
    assert_eq!(owner.finish(|_| None).unwrap().release, None);
    assert_eq!(owner.ledger.payments.len(), 1);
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
