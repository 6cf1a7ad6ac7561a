//! A model of the ledger's escrow rules, for simulations. It shares no code with [`Payment`].
//!
//! It has no nonces, so transactions overtake each other more freely than on the real ledger.
//!
//! [`Payment`]: crate::Payment
#![allow(
    missing_docs,
    clippy::missing_panics_doc,
    clippy::panic,
    clippy::unwrap_used,
    clippy::arithmetic_side_effects,
    reason = "only tests use this module"
)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use mesh30k_backoff::SplitMix;
use mesh30k_ledger::features::carbon::{Footprint, Intensity, IntensitySource, Location};
use mesh30k_ledger::features::escrow::{
    CLOSED_ESCROW_MS, EnergyMethod, EscrowStatus, TaskReceipt, TaskReport,
};
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::operation::{Effect, EscrowCancelled, EscrowOpened, Operation, PartReleased};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{
    AccountId, AgentId, EscrowId, Hash, NodeId, Purpose, Scope, TimeMs, TxId, Uftns,
};
use mesh30k_types::failure::Failure;

use crate::payment::{Answer, LedgerView};

const VALIDITY_MS: u64 = 30_000;

/// An escrow with the block time of each change, so that a lagging node can read an older state.
struct Escrow {
    opened: TimeMs,
    deadline: TimeMs,
    amount: Uftns,
    closed: Option<(TimeMs, EscrowStatus, Option<TxId>)>,
}

struct Pending {
    tx: TxId,
    operation: Operation,
    arrives: TimeMs,
    valid_until: TimeMs,
}

/// A ledger, and one node's view of it.
pub struct SimulatedLedger {
    pub now: TimeMs,
    /// The reports that were paid, with their releases.
    pub payments: Vec<(TxId, TaskReport)>,
    /// No block is made while this is set.
    pub is_halted: bool,
    rng: RefCell<SplitMix>,
    /// Scales the probability of every fault. 0 turns them off.
    severity: u64,
    last_block: TimeMs,
    /// The time of the last block that the node has.
    seen: Cell<TimeMs>,
    /// The outcome is `None` if the node skips the block by snapshot sync.
    finals: BTreeMap<TxId, (TimeMs, Option<Outcome>)>,
    agent_frozen_until: TimeMs,
    partitioned_until: TimeMs,
    sent: u64,
    pending: Vec<Pending>,
    escrows: BTreeMap<EscrowId, Escrow>,
}

impl SimulatedLedger {
    /// Creates an empty ledger. `severity` scales the probability of faults, and 0 turns them off.
    pub fn new(seed: u64, severity: u64) -> Self {
        Self {
            now: TimeMs(0),
            payments: Vec::new(),
            is_halted: false,
            rng: RefCell::new(SplitMix::new(seed)),
            severity,
            last_block: TimeMs(0),
            seen: Cell::new(TimeMs(0)),
            finals: BTreeMap::new(),
            agent_frozen_until: TimeMs(0),
            partitioned_until: TimeMs(0),
            sent: 0,
            pending: Vec::new(),
            escrows: BTreeMap::new(),
        }
    }

    /// Decides at random whether a fault happens.
    pub fn is_faulty(&self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille * self.severity
    }

    /// Sends a transaction, which may be lost, late or duplicated. Returns its id.
    pub fn send(&mut self, operation: &Operation) -> TxId {
        self.sent += 1;
        let tx = Hash::of(&self.sent.to_le_bytes());
        let copies = if self.is_faulty(30) {
            0
        } else {
            1 + u32::from(self.is_faulty(50))
        };
        for _ in 0..copies {
            let delay_ms = if self.is_faulty(120) {
                self.below(VALIDITY_MS + 5_000)
            } else {
                0
            };
            self.pending.push(Pending {
                tx,
                operation: operation.clone(),
                arrives: self.now.plus_ms(delay_ms),
                valid_until: self.now.plus_ms(VALIDITY_MS),
            });
        }
        tx
    }

    /// Returns what the wallet answers if it stops waiting for `tx` now.
    pub fn answer(&self, tx: &TxId) -> Answer {
        match self.outcome(tx) {
            Ok(Some(outcome)) => Answer::Final(Box::new(outcome)),
            _ => Answer::Unresolved(Failure::unavailable("no block")),
        }
    }

    /// Lets time pass, and makes a block.
    pub fn advance(&mut self, elapsed_ms: u64) {
        self.now = self.now.plus_ms(elapsed_ms);
        let now = self.now;
        if self.is_halted {
            return;
        }
        self.last_block = now;
        if self.is_faulty(20) {
            self.agent_frozen_until = now.plus_ms(self.below(15_000));
        }
        if self.is_faulty(3) {
            self.partitioned_until = now.plus_ms(self.below(120_000));
        }

        for escrow in self.escrows.values_mut().filter(|it| it.deadline < now) {
            escrow.closed = escrow.closed.or(Some((now, EscrowStatus::Refunded, None)));
        }
        self.escrows.retain(|_, escrow| {
            escrow
                .closed
                .is_none_or(|(at, ..)| now.since_ms(at) < CLOSED_ESCROW_MS)
        });

        let arrived: Vec<_> = self
            .pending
            .extract_if(.., |it| it.arrives <= now)
            .collect();
        for pending in arrived {
            if now > pending.valid_until || self.finals.contains_key(&pending.tx) {
                continue;
            }
            let fee = Uftns(1);
            let outcome = match self.execute(pending.tx, &pending.operation) {
                Ok(effect) => Outcome::Executed { fee, effect },
                Err(rejection) => Outcome::Rejected { fee, rejection },
            };
            let seen = if self.is_faulty(10) {
                None
            } else {
                Some(outcome)
            };
            self.finals.insert(pending.tx, (now, seen));
        }
        self.sync_node();
    }

    pub fn open_escrows(&self) -> usize {
        self.escrows
            .values()
            .filter(|it| it.closed.is_none())
            .count()
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    fn execute(&mut self, tx: TxId, operation: &Operation) -> Result<Effect, Rejection> {
        let now = self.now;
        match operation {
            Operation::EscrowOpen(_) if self.is_faulty(20) => Err(Rejection::AmountOverflow),
            Operation::EscrowOpen(open) => {
                let escrow = Escrow {
                    opened: now,
                    deadline: open.release_deadline,
                    amount: open.amount_per_part,
                    closed: None,
                };
                self.escrows.insert(tx, escrow);
                Ok(Effect::EscrowOpened(EscrowOpened {
                    escrow: tx,
                    locked: open.total().unwrap(),
                }))
            }
            Operation::EscrowRelease(_) if now < self.agent_frozen_until => {
                Err(Rejection::Frozen {
                    scope: Scope::Agent(AgentId(1)),
                    until: self.agent_frozen_until,
                })
            }
            Operation::EscrowRelease(release) => {
                let report = release.receipt.report;
                let escrow = self.open_escrow(release.escrow)?;
                assert!(report.price <= escrow.amount, "an escrow is too small");
                escrow.closed = Some((now, EscrowStatus::Settled, Some(tx)));
                self.payments.push((tx, report));
                Ok(released(release.escrow, report.part, report.price))
            }
            Operation::EscrowCancel(cancel) => {
                self.open_escrow(cancel.escrow)?.closed = Some((now, EscrowStatus::Refunded, None));
                Ok(Effect::EscrowCancelled(EscrowCancelled {
                    escrow: cancel.escrow,
                    refunded: Uftns::ZERO,
                }))
            }
            other => panic!("a payment has submitted {other:?}"),
        }
    }

    fn open_escrow(&mut self, id: EscrowId) -> Result<&mut Escrow, Rejection> {
        let escrow = self
            .escrows
            .get_mut(&id)
            .ok_or(Rejection::UnknownEscrow(id))?;
        if escrow.closed.is_some() {
            Err(Rejection::EscrowClosed(id))
        } else {
            Ok(escrow)
        }
    }

    fn sync_node(&self) {
        if self.now >= self.partitioned_until && !self.is_faulty(150) {
            self.seen.set(self.last_block);
        }
    }

    /// Returns the block time that one read sees. Blocks also arrive between two reads.
    fn read(&self) -> Result<TimeMs, StateError> {
        self.sync_node();
        if self.is_faulty(5) {
            Err(StateError::Storage("injected".to_owned()))
        } else {
            Ok(self.seen.get())
        }
    }
}

impl LedgerView for SimulatedLedger {
    fn has_expired(&self, signed_at: TimeMs) -> Result<bool, StateError> {
        Ok(self.read()? > signed_at.plus_ms(VALIDITY_MS))
    }

    fn escrow(&self, id: &EscrowId) -> Result<Option<(EscrowStatus, Option<TxId>)>, StateError> {
        let seen = self.read()?;
        let escrow = self.escrows.get(id).filter(|it| it.opened <= seen);
        Ok(escrow.map(|it| match it.closed {
            Some((at, status, release)) if at <= seen => (status, release),
            _ => (EscrowStatus::Open, None),
        }))
    }

    fn outcome(&self, tx: &TxId) -> Result<Option<Outcome>, StateError> {
        let seen = if self.is_faulty(50) {
            self.now
        } else {
            self.read()?
        };
        Ok(self
            .finals
            .get(tx)
            .filter(|(at, _)| *at <= seen)
            .and_then(|(_, outcome)| outcome.clone()))
    }
}

/// Returns the receipt of one run for 7 uFTNS. The model checks no signatures.
pub const fn receipt() -> TaskReceipt {
    let report = TaskReport {
        task: Hash::ZERO,
        part: 0,
        module: Hash::ZERO,
        input: Hash([1; 32]),
        output: Hash::ZERO,
        runs: 1,
        exit_code: 0,
        fuel: 1,
        tokens: 0,
        price: Uftns(7),
        wall_us: 1,
        peak_memory_bytes: 1,
        energy_mj: 1,
        energy_method: EnergyMethod::Tdp,
        intensity_mg_per_kwh: None,
        model: None,
        host: NodeId(2),
        agent: AgentId(1),
    };
    TaskReceipt {
        report,
        host_signature: Signature([0; 64]),
        agent_signature: Signature([0; 64]),
    }
}

fn released(escrow: EscrowId, part: u32, price: Uftns) -> Effect {
    let location = Location {
        zone: "FR".parse().unwrap(),
        is_attested: true,
    };
    let intensity = Intensity {
        mg_per_kwh: 0,
        source: IntensitySource::AnnualAverage,
    };
    Effect::PartReleased(PartReleased {
        escrow,
        part,
        opener: AccountId([1; 20]),
        worker: AccountId([2; 20]),
        purpose: Purpose::default(),
        price: Price {
            base: price,
            total: price,
            ..Price::default()
        },
        footprint: Footprint::new(0, (location, intensity, 0), None, &Regions::default()),
        offset_ug: 0,
        credits_ug: 0,
        returned: Uftns::ZERO,
    })
}
