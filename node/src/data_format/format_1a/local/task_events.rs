//! Translates the events of one task. Sans-IO.
//!
//! In layout 1a, a task locked money in escrows beforehand. It *accepted* an encrypted output,
//! released one slot of an escrow, and only then got the key. Each such payment becomes a tab with
//! one charge that is already paid, so the bill stays the same and no old receipt is submitted.
//!
//! A part that was accepted but not finished may have been paid. It therefore never runs again by
//! itself. Any other part continues, and pays through a tab.

use std::collections::{BTreeMap, BTreeSet};

use borsh::BorshDeserialize;
use mesh30k_ledger::features::carbon::Footprint;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::types::{EscrowId, Hash, TimeMs, TxId, Uftns};
use mesh30k_tasks_core::record::{
    Charge, Event, Invoice, PlacedRun, Settlement, Submission, TaskRecord,
};
use mesh30k_tasks_core::status::{PartResult, PartRun, Stage};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use serde::Deserialize;

use super::receipt::OldReceipt;

/// The events that differ from today's, without the fields that are no longer needed.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OldEvent {
    Checkpointed {
        part: u32,
        checkpoint: OldCheckpoint,
    },
    EscrowSigned {
        id: EscrowId,
        size: EscrowSize,
    },
    EscrowOpened {
        id: EscrowId,
    },
    EscrowClosed {
        id: EscrowId,
    },
    Accepted {
        part: u32,
        execution: Box<Execution>,
    },
    ReleaseSigned {},
    Paid {
        part: u32,
        tx: TxId,
        settlement: Settlement,
    },
    Disputed {},
    Refunded {
        tx: TxId,
    },
    Dropped {
        part: u32,
        reason: String,
    },
    Refuted {
        part: u32,
        receipt: Box<OldReceipt>,
        output: Option<Hash>,
    },
    #[serde(untagged)]
    Unchanged(Box<Event>),
}

#[derive(Deserialize, BorshDeserialize)]
pub(super) struct OldCheckpoint {
    tree: BlobRef,
    progress_ms: u64,
}

#[derive(Deserialize)]
pub(super) struct EscrowSize {
    amount: Uftns,
    reserve: Uftns,
    /// The number of slots that are not paid yet.
    slots: u32,
    #[serde(skip)]
    is_open: bool,
}

/// A remote run that the requester has decided to pay for.
#[derive(Deserialize)]
pub(super) struct Execution {
    slot: Slot,
    receipt: OldReceipt,
    /// Encrypted, unless `is_verified` is set.
    output: BlobRef,
    /// True if the requester has computed the same output itself.
    is_verified: bool,
    footprint: Option<Footprint>,
    /// When it was accepted.
    #[serde(skip)]
    at: Option<TimeMs>,
    /// The release and its cost, once the journal shows them.
    #[serde(skip)]
    payment: Option<(TxId, Uftns)>,
}

#[derive(Deserialize)]
struct Slot {
    escrow: EscrowId,
}

/// A task's events in today's form, and the sentences for its owner.
#[derive(Default)]
pub(super) struct Converted {
    pub(super) events: Vec<(TimeMs, Event)>,
    pub(super) notices: Vec<String>,
}

struct Translation<'a> {
    submission: &'a Submission,
    /// The task after the events so far.
    record: TaskRecord,
    /// The time of the latest old event.
    at: TimeMs,
    /// The executions of the parts that are accepted but not finished.
    accepted: BTreeMap<u32, Box<Execution>>,
    /// The escrows that are signed and not closed.
    escrows: BTreeMap<EscrowId, EscrowSize>,
    /// The releases that are refunded anywhere in the journal.
    refunded: BTreeSet<TxId>,
    converted: Converted,
}

/// Translates all events of a task. `submission` includes its parts.
pub(super) fn convert(submission: &Submission, events: Vec<(TimeMs, OldEvent)>) -> Converted {
    let refunded = events.iter().filter_map(|(_, event)| match event {
        OldEvent::Refunded { tx } => Some(*tx),
        _ => None,
    });
    let mut translation = Translation {
        submission,
        record: TaskRecord::new(submission),
        at: submission.at,
        accepted: BTreeMap::new(),
        escrows: BTreeMap::new(),
        refunded: refunded.collect(),
        converted: Converted::default(),
    };

    for (at, event) in events {
        translation.at = at;
        translation.apply(event);
    }
    translation.end_payments();
    translation.end_native_runs();
    translation.report_escrows();
    translation.converted
}

impl OldCheckpoint {
    /// Layout 1a did not record whether the program's save was complete.
    pub(super) const fn convert(self) -> Checkpoint {
        Checkpoint {
            tree: self.tree,
            progress_ms: self.progress_ms,
            is_confirmed: false,
        }
    }
}

impl EscrowSize {
    fn locked(&self) -> Uftns {
        let slot = self.amount.saturating_add(self.reserve);
        Uftns(slot.0.saturating_mul(self.slots.into()))
    }
}

impl Execution {
    /// Returns the part's result, if this node has it without a key from the host.
    fn result(&self) -> Option<PartResult> {
        let report = self.receipt.convert().report;
        let run = PartRun {
            host: report.host,
            agent: Some(report.agent),
            fuel: report.fuel,
            wall_us: report.wall_us,
            cpu_us: 0,
            peak_memory_bytes: report.peak_memory_bytes,
            reported_energy_mj: report.energy_mj,
            energy_method: report.energy_method,
            footprint: self.footprint,
            usage: None,
            cost_uftns: self.payment.map_or(Uftns::ZERO, |(_, cost)| cost),
            payment: self.payment.map(|(tx, _)| tx),
            is_verified: true,
        };
        (self.is_verified && report.exit_code == 0).then_some(PartResult {
            output: self.output,
            exit: Exit::Code(0),
            run: Some(run),
        })
    }
}

impl Translation<'_> {
    fn apply(&mut self, event: OldEvent) {
        match event {
            OldEvent::Checkpointed { part, checkpoint } => {
                let checkpoint = checkpoint.convert();
                self.push(Event::Checkpointed { part, checkpoint });
            }
            OldEvent::EscrowSigned { id, size } => _ = self.escrows.insert(id, size),
            OldEvent::EscrowOpened { id } => {
                if let Some(escrow) = self.escrows.get_mut(&id) {
                    escrow.is_open = true;
                    let amount = escrow.locked();
                    self.note_amount(amount, &format!("locked in escrow {id}"));
                }
            }
            OldEvent::EscrowClosed { id } => {
                if let Some(escrow) = self.escrows.remove(&id).filter(|it| it.is_open) {
                    self.note_amount(escrow.locked(), &format!("refunded from escrow {id}"));
                }
            }
            OldEvent::ReleaseSigned {} | OldEvent::Disputed {} => {}
            OldEvent::Accepted {
                part,
                mut execution,
            } => {
                execution.at = Some(self.at);
                self.accepted.insert(part, execution);
            }
            OldEvent::Paid {
                part,
                tx,
                settlement,
            } => self.on_paid(part, tx, settlement),
            OldEvent::Refunded { tx } => self.push(Event::Note {
                part: None,
                stage: Stage::Paid,
                detail: format!("transaction {tx} was refunded, because its host did not deliver"),
            }),
            OldEvent::Dropped { part, reason } => {
                if let Some(execution) = self.accepted.remove(&part) {
                    self.push(Event::ExtraRun {
                        footprint: execution.footprint,
                    });
                }
                self.run_again(part, reason);
            }
            OldEvent::Refuted {
                part,
                receipt,
                output,
            } => {
                let receipt = Box::new(receipt.convert());
                self.push(Event::Refuted {
                    part,
                    receipt,
                    output,
                });
            }
            OldEvent::Unchanged(event) => {
                // Today, a part finishes when its output is delivered, and not after its payment.
                if let Event::Finished { part, .. } = *event
                    && let Some(execution) = self.accepted.remove(&part)
                {
                    self.at = execution.at.unwrap_or(self.at);
                }
                self.push(*event);
            }
        }
    }

    /// Opens a tab for the part's execution, and pays it.
    fn on_paid(&mut self, part: u32, tx: TxId, mut settlement: Settlement) {
        let Some(execution) = self.accepted.get_mut(&part) else {
            return;
        };
        execution.payment = Some((tx, settlement.price.total));
        if let Some(escrow) = self.escrows.get_mut(&execution.slot.escrow) {
            escrow.slots = escrow.slots.saturating_sub(1);
        }
        // Today's bill has no refunds, so a refunded payment costs nothing from the start.
        if self.refunded.contains(&tx) {
            settlement = Settlement {
                price: Price::default(),
                credits_ug: 0,
                waived_premium: Uftns::ZERO,
            };
        }

        // The attempt number keeps the run from being charged again. If its placement was not
        // stored, any unused number will do.
        let receipt = execution.receipt.convert();
        let mut runs = self.record.runs_of(part).iter();
        let run = runs.rfind(|run| run.on.host == receipt.report.host);
        let unused = u32::MAX - self.record.bill().paid_parts;
        let charge = Charge {
            part,
            attempt: run.map_or(unused, |run| run.id.attempt),
            receipt,
            expected: settlement.price,
            cost_max: settlement.price.total,
            saving_ug: 0,
            is_prepaid: false,
        };
        let invoice = Box::new(Invoice {
            receipt,
            reserve: Uftns::ZERO,
            deficit_ug: 0,
            extra_ug: 0,
        });

        let tab = charge.tab();
        self.push(Event::Charged(Box::new(charge)));
        self.push(Event::Invoiced { tab, invoice });
        self.push(Event::Paid {
            tab,
            release: Some(tx),
            settlement: Some(settlement),
        });
    }

    /// Ends the parts whose payment the update has interrupted.
    fn end_payments(&mut self) {
        let mut failed = 0;
        for (part, execution) in std::mem::take(&mut self.accepted) {
            if let Some(result) = execution.result() {
                self.push(Event::Finished { part, result });
                continue;
            }

            failed += 1;
            let failure = Failure::incomplete(
                "the node was updated before it had the key of this result; the part may be paid, \
                 so only `mesh30k task retry` runs it again",
            );
            self.push(Event::PartFailed { part, failure });
        }

        if failed > 0 {
            let id = self.submission.spec.id.short();
            self.converted.notices.push(format!(
                "Task {id} was paying for {failed} of its parts, so they do not run again by \
                 themselves; `mesh30k task retry {id}` runs and pays them anew."
            ));
        }
    }

    /// Gives up the native runs on other hosts. Their ids contain the hash of the job, whose
    /// encoding has changed, so no host would recognise them.
    fn end_native_runs(&mut self) {
        if !self.submission.is_native() || self.record.ended().is_some() {
            return;
        }
        let remote_runs = self
            .record
            .placed_runs()
            .filter(|run| run.on.host != self.submission.requester);
        let parts: BTreeSet<u32> = remote_runs.map(|run| run.id.part).collect();
        if parts.is_empty() {
            return;
        }

        let options = &self.submission.spec.options;
        let has_group_started = options.is_group() && !self.record.is_gathering();
        let outcome = if has_group_started || options.at_most_once {
            "are not repeated"
        } else {
            "run again"
        };
        self.converted.notices.push(format!(
            "Task {} cannot collect the parts that were on other hosts ({}), so they {outcome}.",
            self.submission.spec.id.short(),
            parts.len()
        ));

        for part in parts {
            if has_group_started {
                let failure = Failure::incomplete(
                    "the node was updated; the part may have run, so it is not repeated",
                );
                self.push(Event::PartFailed { part, failure });
            } else {
                let reason = "the attempt was lost, because the node was updated";
                self.run_again(part, reason.to_owned());
            }
        }
    }

    fn report_escrows(&mut self) {
        if self
            .escrows
            .values()
            .any(|escrow| !escrow.locked().is_zero())
        {
            self.converted.notices.push(format!(
                "What task {} has locked in escrows returns to its payer within 48 hours.",
                self.submission.spec.id.short()
            ));
        }
    }

    /// Keeps an escrow's line in the timeline, which has no stage of its own for it any more.
    fn note_amount(&mut self, amount: Uftns, what: &str) {
        if !amount.is_zero() {
            self.push(Event::Note {
                part: None,
                stage: Stage::Paid,
                detail: format!("{amount} {what}"),
            });
        }
    }

    /// Gives up a part's runs, so that its next one has a new id.
    fn run_again(&mut self, part: u32, detail: String) {
        for PlacedRun { on, .. } in self.record.runs_of(part).to_vec() {
            self.push(Event::Abandoned { part, on });
        }
        self.push(Event::Note {
            part: Some(part),
            stage: Stage::Retried,
            detail,
        });
    }

    fn push(&mut self, event: Event) {
        self.record.apply(self.at, event.clone());
        self.converted.events.push((self.at, event));
    }
}
