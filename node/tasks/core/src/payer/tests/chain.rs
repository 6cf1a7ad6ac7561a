//! The oracle: a model of the ledger's escrow rules that shares no code with the payer.
//!
//! It has no nonces, so transactions overtake each other more freely than on the real ledger.
//! Escrows never expire, so only the payer can unlock money.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use mesh30k_backoff::SplitMix;
use mesh30k_ledger::features::carbon::{Footprint, Intensity, IntensitySource, Location};
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::operation::{Effect, EscrowCancelled, EscrowOpened, Operation, PartReleased};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, AgentId, EscrowId, Purpose, Scope, TimeMs, TxId, Uftns};

use crate::order::Slot;
use crate::payer::LedgerView;

pub(super) const VALIDITY_MS: u64 = 30_000;

/// Decides which faults happen.
pub(super) struct Dice {
    rng: RefCell<SplitMix>,
    /// Scales the probability of every fault. 0 turns them off.
    pub(super) severity: u64,
}

impl Dice {
    pub(super) fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    pub(super) fn fault(&self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille * self.severity
    }
}

/// An escrow with the block time of each change, so that a lagging node can read an older state.
struct Escrow {
    slots: u32,
    opened: TimeMs,
    released: BTreeMap<u32, TimeMs>,
    closed: Option<(TimeMs, EscrowStatus)>,
}

struct Pending {
    tx: TxId,
    operation: Operation,
    arrives: TimeMs,
    valid_until: TimeMs,
}

pub(super) struct Chain {
    pub(super) dice: Dice,
    pub(super) now: TimeMs,
    /// The time of the last block that the node has.
    pub(super) seen: Cell<TimeMs>,
    /// The outcome is `None` if the node skips the block by snapshot sync.
    pub(super) finals: BTreeMap<TxId, (TimeMs, Option<Outcome>)>,
    /// The price paid for each piece of work, which a receipt names in its `fuel`.
    pub(super) paid: BTreeMap<u64, Uftns>,
    pub(super) frozen_until: TimeMs,
    agent_frozen_until: TimeMs,
    partitioned_until: TimeMs,
    pending: Vec<Pending>,
    escrows: BTreeMap<EscrowId, Escrow>,
}

impl Chain {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            dice: Dice {
                rng: RefCell::new(SplitMix::new(seed)),
                severity: 1 + seed % 4,
            },
            now: TimeMs(0),
            seen: Cell::new(TimeMs(0)),
            finals: BTreeMap::new(),
            paid: BTreeMap::new(),
            frozen_until: TimeMs(0),
            agent_frozen_until: TimeMs(0),
            partitioned_until: TimeMs(0),
            pending: Vec::new(),
            escrows: BTreeMap::new(),
        }
    }

    /// Sends a transaction, which may be lost, late or duplicated.
    pub(super) fn send(&mut self, tx: TxId, operation: &Operation) {
        let copies = if self.dice.fault(30) {
            0
        } else {
            1 + u32::from(self.dice.fault(50))
        };
        for _ in 0..copies {
            let delay_ms = if self.dice.fault(120) {
                self.dice.below(VALIDITY_MS + 5_000)
            } else {
                0
            };
            let arrives = self.now.plus_ms(delay_ms);
            let valid_until = self.now.plus_ms(VALIDITY_MS);
            self.pending.push(Pending {
                tx,
                operation: operation.clone(),
                arrives,
                valid_until,
            });
        }
    }

    /// Lets time pass, and makes a block.
    pub(super) fn advance(&mut self, elapsed_ms: u64) {
        self.now = self.now.plus_ms(elapsed_ms);
        let now = self.now;
        for (until, per_mille, longest_ms) in [
            (&mut self.frozen_until, 1, 400_000),
            (&mut self.agent_frozen_until, 20, 15_000),
            (&mut self.partitioned_until, 3, 120_000),
        ] {
            if self.dice.fault(per_mille) {
                *until = now.plus_ms(self.dice.below(longest_ms));
            }
        }
        let arrived: Vec<_> = self
            .pending
            .extract_if(.., |it| it.arrives.max(self.frozen_until) <= now)
            .collect();
        for Pending {
            tx,
            operation,
            valid_until,
            ..
        } in arrived
        {
            if now <= valid_until && !self.finals.contains_key(&tx) {
                let outcome = match self.execute(tx, &operation) {
                    Ok(effect) => Outcome::Executed {
                        fee: Uftns(1),
                        effect,
                    },
                    Err(rejection) => Outcome::Rejected {
                        fee: Uftns(1),
                        rejection,
                    },
                };
                self.finals
                    .insert(tx, (now, Some(outcome).filter(|_| !self.dice.fault(10))));
            }
        }
        self.sync_node();
    }

    pub(super) fn open_escrows(&self) -> impl Iterator<Item = &EscrowId> {
        self.escrows
            .iter()
            .filter(|(_, escrow)| escrow.closed.is_none())
            .map(|(id, _)| id)
    }

    pub(super) fn delete_closed_escrows(&mut self) {
        self.escrows.retain(|_, escrow| escrow.closed.is_none());
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    fn execute(&mut self, tx: TxId, operation: &Operation) -> Result<Effect, Rejection> {
        let now = self.now;
        match operation {
            Operation::EscrowOpen(_) if self.dice.fault(20) => Err(Rejection::AmountOverflow),
            Operation::EscrowOpen(open) => {
                self.escrows.insert(
                    tx,
                    Escrow {
                        slots: open.parts,
                        opened: now,
                        released: BTreeMap::new(),
                        closed: None,
                    },
                );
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
                let report = &release.receipt.report;
                let escrow = self.open_escrow(release.escrow)?;
                if escrow.released.contains_key(&report.part) {
                    return Err(Rejection::PartReleased(report.part));
                }
                escrow.released.insert(report.part, now);
                if escrow.released.len() == escrow.slots as usize {
                    escrow.closed = Some((now, EscrowStatus::Settled));
                }
                assert!(
                    self.paid.insert(report.fuel, report.price).is_none(),
                    "work {} was paid twice",
                    report.fuel
                );
                Ok(released(release.escrow, report.part, report.price))
            }
            Operation::EscrowCancel(cancel) => {
                self.open_escrow(cancel.escrow)?.closed = Some((now, EscrowStatus::Refunded));
                Ok(Effect::EscrowCancelled(EscrowCancelled {
                    escrow: cancel.escrow,
                    refunded: Uftns::ZERO,
                }))
            }
            other => panic!("the payer submitted {other:?}"),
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
        if self.now >= self.partitioned_until && !self.dice.fault(150) {
            self.seen.set(self.now);
        }
    }

    /// Returns the block time that one read sees. Blocks also arrive between two reads.
    fn read(&self) -> Result<TimeMs, StateError> {
        self.sync_node();
        if self.dice.fault(5) {
            Err(StateError::Storage("injected".to_owned()))
        } else {
            Ok(self.seen.get())
        }
    }
}

impl LedgerView for Chain {
    fn has_expired(&self, signed_at: TimeMs) -> Result<bool, StateError> {
        Ok(self.read()? > signed_at.plus_ms(VALIDITY_MS))
    }

    fn status(&self, escrow: &EscrowId) -> Result<Option<EscrowStatus>, StateError> {
        let seen = self.read()?;
        Ok(self
            .escrows
            .get(escrow)
            .filter(|it| it.opened <= seen)
            .map(|it| match it.closed {
                Some((at, status)) if at <= seen => status,
                _ => EscrowStatus::Open,
            }))
    }

    fn is_released(&self, slot: &Slot) -> Result<bool, StateError> {
        let seen = self.read()?;
        Ok(self
            .escrows
            .get(&slot.escrow)
            .and_then(|it| it.released.get(&slot.index))
            .is_some_and(|at| *at <= seen))
    }

    fn outcome(&self, tx: &TxId) -> Result<Option<Outcome>, StateError> {
        let seen = if self.dice.fault(50) {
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

    fn waived_premium(&self, _paid: &PartReleased) -> Result<Uftns, StateError> {
        Ok(Uftns::ZERO)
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
