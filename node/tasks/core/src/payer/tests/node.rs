//! A simulated node that runs one task and pays for model calls. The payer, the task's record and
//! its funds are real. The wallet, the disk and the order of the steps are simulated.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::operation::{EscrowOpen, Operation};
use mesh30k_ledger::types::{Capabilities, EscrowId, Hash, Purpose, TimeMs, TxId, Uftns};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;

use super::chain::{Chain, VALIDITY_MS};
use crate::funds::{EscrowSize, LateOpening, Need, Step};
use crate::payer::{Action, Answer, EscrowPayer};
use crate::record::{Accepted, Event, PartState, Submission, TaskRecord};
use crate::status::TaskState;

pub(super) const PRICE: Uftns = Uftns(10);
/// Work with a lower number is a part of the task. The rest are model calls.
pub(super) const PARTS: u64 = 3;

/// What a payer works for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Funding,
    Part(u32),
    Settling(EscrowId),
    Call(u64),
    Recovering(EscrowId),
}

enum Phase {
    Sleeping {
        until: TimeMs,
    },
    Submitted {
        tx: TxId,
        at: TimeMs,
        operation: Box<Operation>,
    },
}

pub(super) struct Node {
    pub(super) chain: Chain,
    pub(super) record: TaskRecord,
    /// The escrows whose ids a power failure has erased. Only their deadline refunds them.
    pub(super) erased: BTreeSet<EscrowId>,
    submission: Submission,
    receipt: TaskReceipt,
    journal: Vec<(TimeMs, Event)>,
    /// The number of journal entries that survive a crash, and a power failure.
    written: usize,
    synced: usize,
    model_escrows: BTreeSet<EscrowId>,
    payers: BTreeMap<Role, (EscrowPayer, Phase)>,
    signatures: u64,
}

impl Node {
    pub(super) fn new(seed: u64, submission: Submission, receipt: &TaskReceipt) -> Self {
        Self {
            chain: Chain::new(seed),
            record: TaskRecord::new(&submission),
            erased: BTreeSet::new(),
            submission,
            receipt: *receipt,
            journal: Vec::new(),
            written: 0,
            synced: 0,
            model_escrows: BTreeSet::new(),
            payers: BTreeMap::new(),
            signatures: 0,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.record.is_settled() && self.payers.is_empty() && self.chain.is_idle()
    }

    /// Makes a block and lets each payer take one step. The node may crash before any of them.
    pub(super) fn tick(&mut self) {
        self.chain.advance(1 + self.chain.dice.below(3_000));
        self.drive_task();
        for role in self.payers.keys().copied().collect::<Vec<_>>() {
            if self.chain.dice.fault(3) {
                return self.restart();
            }
            let (mut payer, phase) = self.payers.remove(&role).unwrap();
            if let Some(phase) = self.drive_payer(role, &mut payer, phase) {
                self.payers.insert(role, (payer, phase));
            }
        }
    }

    pub(super) fn pay_for_call(&mut self, work: u64) {
        let size = EscrowSize {
            amount: PRICE,
            reserve: Uftns::ZERO,
            slots: 1,
        };
        self.start(
            Role::Call(work),
            EscrowPayer::purchase(opening(size), &self.receipt(work, 0)),
        );
    }

    /// Applies an event. If the write fails, the next write repeats it.
    pub(super) fn log(&mut self, event: Event) {
        self.journal.push((self.chain.now, event.clone()));
        self.record.apply(self.chain.now, event);
        if !self.chain.dice.fault(50) {
            self.written = self.journal.len();
        }
    }

    fn restart(&mut self) {
        if self.chain.dice.below(8) == 0 {
            for (_, event) in &self.journal[self.synced..] {
                if let Event::EscrowSigned { id, .. } = event {
                    self.erased.insert(*id);
                }
            }
            self.written = self.synced;
            self.erased.append(&mut self.model_escrows);
            // The machine takes this long to boot.
            (0..3).for_each(|_| self.chain.advance(VALIDITY_MS / 3));
        }
        self.journal.truncate(self.written);
        self.record = TaskRecord::new(&self.submission);
        self.journal
            .iter()
            .for_each(|(at, event)| self.record.apply(*at, event.clone()));
        self.payers.clear();
        for id in self.model_escrows.clone() {
            self.start(
                Role::Recovering(id),
                EscrowPayer::cancel(id, self.chain.now),
            );
        }
    }

    fn drive_task(&mut self) {
        let is_running = self.record.state() == TaskState::Running;
        if is_running && !self.record.is_cancelling() {
            self.release_accepted_parts();
            return self.fund_next_part();
        }
        if self.record.is_settled() || self.payers.keys().any(|role| is_of_task(*role)) {
            return;
        }
        let escrows = self.record.funds.to_close(self.chain.now);
        if is_running {
            self.log(Event::Ended {
                state: TaskState::Cancelled,
                failure: None,
            });
        } else if !escrows.is_empty() {
            for (id, signed) in escrows {
                self.start(Role::Settling(id), EscrowPayer::cancel(id, signed));
            }
        } else if self.is_paying() {
            self.release_accepted_parts();
        } else {
            let paid: u64 = self
                .chain
                .paid
                .range(..PARTS)
                .map(|(_, price)| price.0)
                .sum();
            assert_eq!(
                self.record.bill().cost_uftns.0,
                paid,
                "the bill differs from the ledger"
            );
            self.log(Event::Settled);
        }
    }

    fn is_paying(&self) -> bool {
        self.record
            .parts()
            .iter()
            .any(|state| matches!(state, PartState::Accepted { .. }))
    }

    fn release_accepted_parts(&mut self) {
        for part in 0..PARTS as u32 {
            if let Some(payer) =
                EscrowPayer::release(part, &self.record.parts()[part as usize], self.chain.now)
            {
                self.start(Role::Part(part), payer);
            }
        }
    }

    fn fund_next_part(&mut self) {
        let Some(&part) = self.record.waiting().first() else {
            if !self.is_paying() {
                self.log(Event::Ended {
                    state: TaskState::Done,
                    failure: None,
                });
            }
            return;
        };
        if self.payers.contains_key(&Role::Funding) || self.payers.contains_key(&Role::Part(part)) {
            return;
        }
        let room = self.record.room();
        match self.record.funds.opened_late(room, &self.chain) {
            Ok(Some(LateOpening::Adopt(id))) => return self.log(Event::EscrowOpened { id }),
            Ok(Some(LateOpening::Cancel(id))) => {
                return self.start(Role::Funding, EscrowPayer::try_cancel(id, self.chain.now));
            }
            Ok(None) => {}
            Err(_) => return,
        }
        let need = Need {
            least: PRICE,
            wanted: PRICE,
        };
        let slots = 1 + self.chain.dice.below(PARTS) as u32;
        match self
            .record
            .funds
            .step(need, room, slots, |_| Ok(Uftns::ZERO), self.chain.now)
            .unwrap()
        {
            Step::Take(slot, _) => {
                let receipt = self.receipt(part.into(), slot.index);
                let output = BlobRef::of(b"");
                let execution = Box::new(Accepted {
                    slot,
                    receipt,
                    usage: None,
                    output,
                    is_verified: false,
                    footprint: None,
                    deficit_ug: 0,
                    extra_ug: 0,
                });
                if self.write_ahead(Role::Part(part), Event::Accepted { part, execution }) {
                    self.synced = self.written;
                }
                self.record.funds.give_back(&slot);
            }
            Step::Open(size) => self.start(Role::Funding, EscrowPayer::open(opening(size))),
            Step::Close(id) => {
                self.start(Role::Funding, EscrowPayer::try_cancel(id, self.chain.now))
            }
            Step::Wait => {}
            Step::Short => self.log(Event::Cancelling),
        }
    }

    /// Returns the next phase, or `None` if the payer has finished.
    fn drive_payer(&mut self, role: Role, payer: &mut EscrowPayer, phase: Phase) -> Option<Phase> {
        let now = self.chain.now;
        match phase {
            Phase::Submitted { tx, at, operation } => {
                return Some(self.follow(role, payer, tx, at, operation));
            }
            Phase::Sleeping { until } if now < until => return Some(phase),
            Phase::Sleeping { .. } => {}
        }
        if is_of_task(role) && self.record.is_cancelling() {
            payer.stop_retrying();
        }
        match payer.step(now, &self.chain) {
            Action::Record(event) => match *event {
                event if is_of_task(role) => self.log(event),
                Event::EscrowClosed { id } if !self.chain.dice.fault(50) => {
                    _ = self.model_escrows.remove(&id)
                }
                _ => {}
            },
            Action::Submit(operation) => return Some(self.sign(role, payer, operation)),
            Action::Wait { delay_ms, .. } => {
                return Some(Phase::Sleeping {
                    until: now.plus_ms(delay_ms),
                });
            }
            Action::Finish(result) => {
                match (role, result) {
                    (Role::Call(work), Ok(_)) => {
                        assert!(self.chain.paid.contains_key(&work), "call {work} is unpaid")
                    }
                    (Role::Call(work), Err(_)) => self.pay_for_call(work),
                    (Role::Settling(_) | Role::Recovering(_), Err(failure)) => {
                        panic!("{role:?} gave up: {failure}")
                    }
                    _ => {}
                }
                return None;
            }
        }
        Some(phase)
    }

    fn sign(&mut self, role: Role, payer: &mut EscrowPayer, operation: Box<Operation>) -> Phase {
        self.signatures += 1;
        let tx = Hash::of(&self.signatures.to_le_bytes());
        let now = self.chain.now;
        let is_stored = payer
            .on_signed(tx, now)
            .is_none_or(|event| self.write_ahead(role, event));
        let refusal = if !is_stored {
            Failure::internal("the disk is full")
        } else if now < self.chain.frozen_until {
            Failure::frozen("the network is frozen")
        } else if self.chain.dice.fault(30) {
            Failure::budget("the account cannot pay the fee")
        } else {
            self.chain.send(tx, &operation);
            return Phase::Submitted {
                tx,
                at: now,
                operation,
            };
        };
        payer.on_answer(Answer::NotExecuted(refusal));
        Phase::Sleeping { until: now }
    }

    /// Waits for a transaction as the wallet does. The answer may be lost, late or duplicated.
    fn follow(
        &mut self,
        role: Role,
        payer: &mut EscrowPayer,
        tx: TxId,
        at: TimeMs,
        operation: Box<Operation>,
    ) -> Phase {
        let seen = self.chain.seen.get();
        let unresolved = || Answer::Unresolved(Failure::unavailable("no answer"));
        let answer = match self.chain.finals.get(&tx).filter(|(time, _)| *time <= seen) {
            _ if self.chain.dice.fault(40) => unresolved(),
            Some((_, Some(outcome))) => Answer::Final(Box::new(outcome.clone())),
            Some((_, None)) => unresolved(),
            None if seen > at.plus_ms(VALIDITY_MS) => return self.sign(role, payer, operation),
            None => return Phase::Submitted { tx, at, operation },
        };
        if self.chain.dice.fault(30) {
            payer.on_answer(answer.clone());
        }
        payer.on_answer(answer);
        Phase::Sleeping {
            until: self.chain.now,
        }
    }

    /// Applies an event only if it can be written.
    fn write_ahead(&mut self, role: Role, event: Event) -> bool {
        if self.chain.dice.fault(30) {
            return false;
        }
        if is_of_task(role) {
            self.log(event);
            self.written = self.journal.len();
        } else if let Event::EscrowSigned { id, .. } = event {
            self.model_escrows.insert(id);
        }
        true
    }

    fn start(&mut self, role: Role, payer: EscrowPayer) {
        self.payers.entry(role).or_insert((
            payer,
            Phase::Sleeping {
                until: self.chain.now,
            },
        ));
    }

    fn receipt(&self, work: u64, slot: u32) -> TaskReceipt {
        TaskReceipt {
            report: TaskReport {
                fuel: work,
                part: slot,
                price: PRICE,
                ..self.receipt.report
            },
            ..self.receipt
        }
    }
}

const fn is_of_task(role: Role) -> bool {
    matches!(role, Role::Funding | Role::Part(_) | Role::Settling(_))
}

pub(super) fn opening(size: EscrowSize) -> EscrowOpen {
    EscrowOpen {
        task: Hash::ZERO,
        module: Hash::ZERO,
        capability: Capabilities::COMPUTE,
        parts: size.slots,
        amount_per_part: size.amount,
        reserve_per_part: size.reserve,
        release_deadline: TimeMs(u64::MAX),
        mandate: None,
        listing: None,
        purpose: Purpose::default(),
    }
}
