//! A host's table of runs. It takes the requesters' messages and the executions' events, and
//! returns [`HostAction`]s.

pub(super) mod limits;
mod requester;
mod run;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use mesh30k_ledger::types::{NodeId, SpanMs, TimeMs, Uftns};
use mesh30k_payments::{Credit, Income};
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;

pub use self::limits::Limits;
use self::requester::Requester;
use self::run::{Attention, Hold, RunEntry, State};
pub use self::run::{Billing, RunEvent, Terms};
use super::protocol::{
    Applied, Changes, Command, Commands, Cursor, Epoch, Report, Session, StartTimes, Superseded,
    Watch,
};
use crate::order::{INLINE_BYTES_MAX, KEEP_MS, RunId};

/// A run is an orphan after a requester that is online has ignored it for this long.
pub(super) const ORPHAN_MS: u64 = 600_000;
/// A drain does not wait for a result that a requester that is online has ignored for this long.
pub(super) const UNWANTED_MS: u64 = 150_000;
/// A held run occupies resources, so it waits only this long for a silent requester. This allows
/// for a restart.
const HOLD_SILENCE_MAX: SpanMs = SpanMs(60_000);
/// The session of a requester without runs is remembered for this long, which is longer than any
/// request can be in flight.
const SESSION_MS: u64 = 300_000;
/// The result of a run shorter than `SHORT_RUN_MS` is written to disk only after
/// [`STORE_DELAY_MS`]. Most such results are released before that, which saves the write.
const SHORT_RUN_MS: u64 = 1_000;
const STORE_DELAY_MS: u64 = 500;
/// While a requester has this many runs queued, its changes are collected for [`BATCH_MS`] before
/// they are sent.
const BATCH_QUEUED_MIN: usize = 8;
const BATCH_MS: u64 = 10;
/// The assumed size of a report without its output.
const REPORT_BYTES: u64 = 1 << 10;
/// Maximum size of an answer to a watch, without its last report.
const CHANGES_BYTES_MAX: u64 = 512 << 10;

/// Identifies a run in the table. A run that is ordered again after its release has a new serial
/// number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunRef {
    pub requester: NodeId,
    pub id: RunId,
    pub serial: u64,
}

/// An order that has passed the checks which need the ledger or the machine.
#[derive(Clone, Debug)]
pub struct Admitted<O> {
    pub order: O,
    pub terms: Terms,
}

/// What the host must do for a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostAction<O> {
    /// Execute the order, and report what happens to [`HostRuns::on_event`].
    Execute(O),
    /// Continue the job with the price limit of this order.
    Amend(O),
    /// Keep the program from starting, and report [`RunEvent::Withdrawn`] if it had not.
    Withdraw,
    /// Send SIGTERM to a native program.
    Terminate,
    /// Start the held program at this time.
    Schedule(MeshTimeUs),
    /// Write the result to disk after this delay. After a restart, pass it to
    /// [`HostRuns::restore`].
    Store { after_ms: u64 },
    /// End the execution, and delete the result.
    Forget,
    /// Delete the result of a paid run, which was delivered.
    ForgetDelivered,
}

/// A run whose work would be lost if this host left now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunAtRisk {
    pub requester: NodeId,
    pub has_ended: bool,
}

/// The runs of a host. After each call, carry out [`Self::next_action`] until there is none.
#[derive(Debug)]
pub struct HostRuns<O> {
    /// Model calls take the same credit as runs.
    pub credit: Credit,
    requesters: BTreeMap<NodeId, Requester>,
    /// The last serial number or epoch that was used.
    last_number: u64,
    actions: VecDeque<(RunRef, HostAction<O>)>,
}

impl<O> HostRuns<O> {
    /// Creates an empty table. Serial numbers and epochs follow `first_number`, which must differ
    /// after a restart.
    pub const fn new(first_number: u64, credit: Credit) -> Self {
        Self {
            credit,
            requesters: BTreeMap::new(),
            last_number: first_number,
            actions: VecDeque::new(),
        }
    }

    /// Adds a result that was stored `age_ms` ago, before a restart. The restart has forgiven
    /// all debts, so a paid one is charged again.
    pub fn restore(
        &mut self,
        run: RunRef,
        terms: Terms,
        (output_bytes, price): (u64, Uftns),
        age_ms: u64,
        now: TimeMs,
    ) {
        // The clock may have been set back, and a serial number must not repeat.
        self.last_number = self.last_number.max(run.serial);
        self.remove(run.requester, &run.id);

        let mut restored = RunEntry {
            serial: run.serial,
            terms,
            state: terms.billing.finished(0, output_bytes, price),
            hold: Hold::None,
            checkpoint_version: 0,
            expires: Some(now.plus_ms(KEEP_MS.saturating_sub(age_ms))),
            attention: Attention::Ignored { since: now },
        };
        restored.deliver_on_credit(&mut self.credit, now);
        self.requester(run.requester, now)
            .runs
            .insert(run.id, restored);
    }

    /// Returns the next thing to do.
    pub fn next_action(&mut self) -> Option<(RunRef, HostAction<O>)> {
        self.actions.pop_front()
    }

    /// Applies a batch of commands. Each order comes with the outcome of its admission.
    ///
    /// # Errors
    /// Fails if the requester has begun a later session.
    pub fn on_commands(
        &mut self,
        from: NodeId,
        batch: Commands<Result<Admitted<O>, Failure>>,
        limits: Limits,
        now: TimeMs,
    ) -> Result<Applied, Superseded> {
        let requester = self.on_request(from, batch.session, now)?;
        let mut applied = Applied {
            epoch: requester.epoch,
            refusals: Vec::new(),
        };

        // Ignore a batch that arrives out of order. The requester no longer waits for it, and has
        // repeated the commands that it still needs.
        if batch.sequence <= requester.sequence {
            return Ok(applied);
        }

        requester.sequence = batch.sequence;
        for (id, command) in batch.commands {
            match self.on_command(from, id, command, limits, now) {
                Ok(()) => self.requester(from, now).report(id),
                Err(refusal) => applied.refusals.push((id, refusal)),
            }
        }
        Ok(applied)
    }

    /// Notes that a watch has arrived.
    ///
    /// # Errors
    /// Fails if the requester has begun a later session.
    pub fn on_watch(&mut self, from: NodeId, watch: &Watch, now: TimeMs) -> Result<(), Superseded> {
        self.on_request(from, watch.session, now).map(drop)
    }

    /// Returns `None` if a watch has nothing to report. Otherwise returns how long to collect
    /// further changes, counted from the first.
    pub fn batch_delay_ms(&self, from: NodeId, watch: &Watch, round_trip_ms: u64) -> Option<u64> {
        let Some(requester) = self
            .requesters
            .get(&from)
            .filter(|it| it.session == watch.session)
        else {
            return Some(0);
        };
        changes_after(requester, watch.after).next()?;

        // If the changed runs are only queued or running, wait one round trip. A short run finishes
        // in that time, which saves a second watch.
        let mut changed = changes_after(requester, watch.after);
        if changed.all(|(_, id)| requester.runs.get(&id).is_some_and(RunEntry::is_under_way)) {
            return Some(round_trip_ms);
        }
        let mut queued = requester
            .runs
            .values()
            .filter(|run| run.state == State::Queued);
        Some(if queued.nth(BATCH_QUEUED_MIN - 1).is_some() {
            BATCH_MS
        } else {
            0
        })
    }

    /// Returns the answer to a watch. A finished run's report has the run in place of its delivery.
    ///
    /// # Errors
    /// Fails if the requester has begun a later session.
    pub fn changes(
        &mut self,
        from: NodeId,
        watch: &Watch,
        now: TimeMs,
    ) -> Result<Changes<RunRef>, Superseded> {
        let requester = self.session(from, watch.session, now)?;

        // A cursor from another epoch says nothing about these runs, so start again from the
        // beginning.
        let mut cursor = watch
            .after
            .filter(|after| after.epoch == requester.epoch)
            .unwrap_or(Cursor {
                epoch: requester.epoch,
                version: 0,
            });

        let mut reports = Vec::new();
        let mut bytes_left = CHANGES_BYTES_MAX.min(watch.bytes_max.into());
        for (version, id) in changes_after(requester, watch.after) {
            let Some(run) = requester.runs.get(&id) else {
                continue;
            };
            reports.push(Report {
                run: id,
                limit: run.terms.billing.limit(),
                start: if let Hold::Started(start) = run.hold {
                    Some(start)
                } else {
                    None
                },
                checkpoint_version: run.checkpoint_version,
                status: run.status(
                    RunRef {
                        requester: from,
                        id,
                        serial: run.serial,
                    },
                    now,
                ),
            });

            cursor.version = version;
            bytes_left = bytes_left.saturating_sub(report_bytes(run));
            if bytes_left == 0 {
                break;
            }
        }
        Ok(Changes { cursor, reports })
    }

    /// Gives held runs their start times. A run that already has one ignores further times.
    pub fn on_start_times(&mut self, from: NodeId, StartTimes(times): StartTimes) {
        let Some(requester) = self.requesters.get_mut(&from) else {
            return;
        };
        for (id, at) in times {
            if let Some(run) = requester.runs.get_mut(&id)
                && run.hold == Hold::AwaitsTime
                && run.is_in_progress()
            {
                run.hold = Hold::Scheduled;
                self.actions.push_back((
                    RunRef {
                        requester: from,
                        id,
                        serial: run.serial,
                    },
                    HostAction::Schedule(at),
                ));
            }
        }
    }

    /// Applies an event of a run's execution. Events of a run that was removed or has failed are
    /// ignored.
    pub fn on_event(&mut self, of: RunRef, event: RunEvent, now: TimeMs) {
        let Some(requester) = self.requesters.get_mut(&of.requester) else {
            return;
        };
        let Some(run) = requester
            .runs
            .get_mut(&of.id)
            .filter(|run| run.serial == of.serial)
        else {
            return;
        };

        let was_in_progress = run.is_in_progress();
        if !run.apply(event, now) {
            return;
        }
        if was_in_progress && !run.is_in_progress() {
            run.expires = Some(now.plus_ms(KEEP_MS));
            run.deliver_on_credit(&mut self.credit, now);
        }

        match run.state {
            State::Failed(_) | State::Withdrawn => self.actions.push_back((of, HostAction::Forget)),
            // The result of this node's own run goes straight into the store of its task.
            State::Finished { ran_ms, .. }
                if was_in_progress && run.terms.billing != Billing::Own =>
            {
                // A result that is paid first must not be lost afterwards.
                let after_ms = if ran_ms < SHORT_RUN_MS && run.withheld_price().is_none() {
                    STORE_DELAY_MS
                } else {
                    0
                };
                self.actions.push_back((of, HostAction::Store { after_ms }));
            }
            State::Queued | State::Running { .. } | State::Finished { .. } => {}
        }

        requester.on_changed(of.id);
    }

    /// Credits a payment. `of` is the run whose own receipt it has paid, if there is one.
    pub fn on_paid(&mut self, income: Income, of: Option<RunRef>, now: TimeMs) {
        let prepaid = of.and_then(|run| self.deliver_prepaid(run));
        self.credit
            .on_paid(income, prepaid.unwrap_or_default(), now);
        self.deliver_on_credit(now);
    }

    /// Notes that a requester is online, and could ask for its runs.
    pub fn on_present(&mut self, node: NodeId, now: TimeMs) {
        if let Some(requester) = self.requesters.get_mut(&node) {
            requester.on_present(now);
        }
    }

    /// Removes all runs of a node that has left the mesh.
    pub fn on_removed(&mut self, node: NodeId) {
        let ids: Vec<_> = self
            .requesters
            .get(&node)
            .into_iter()
            .flat_map(|it| it.runs.keys().copied())
            .collect();
        for id in ids {
            self.remove(node, &id);
        }
    }

    /// Applies the timeouts. Call it every few seconds.
    pub fn sweep(&mut self, now: TimeMs) {
        self.credit.expire(now);
        self.deliver_on_credit(now);

        let mut expired = Vec::new();
        let mut abandoned = Vec::new();
        for (&node, requester) in &self.requesters {
            for (&id, run) in &requester.runs {
                let silent_ms = requester.silent_ms(run, now);
                let is_expired = match run.expires {
                    Some(expires) => expires <= now,
                    None => silent_ms >= KEEP_MS || requester.ignored_ms(run) >= ORPHAN_MS,
                };
                if is_expired {
                    expired.push((node, id));
                } else if run.is_in_progress()
                    && run.hold == Hold::AwaitsTime
                    && silent_ms >= HOLD_SILENCE_MAX.0
                {
                    abandoned.push(RunRef {
                        requester: node,
                        id,
                        serial: run.serial,
                    });
                }
            }
        }
        for (node, id) in expired {
            self.expire(node, id, now);
        }
        for run in abandoned {
            let reason = format!(
                "the job did not start, because its requester was silent for {HOLD_SILENCE_MAX}"
            );
            self.on_event(run, RunEvent::Failed(Failure::unavailable(reason)), now);
        }
        self.requesters
            .retain(|_, it| !it.runs.is_empty() || now.since_ms(it.heard) < SESSION_MS);
    }

    /// Returns the run with this id, unless it has failed or was withdrawn.
    pub fn find(&self, requester: NodeId, id: RunId) -> Option<RunRef> {
        let run = self.requesters.get(&requester)?.runs.get(&id)?;
        let is_alive = !matches!(run.state, State::Failed(_) | State::Withdrawn);
        is_alive.then_some(RunRef {
            requester,
            id,
            serial: run.serial,
        })
    }

    /// Returns for how long the requester of a run has been silent, in milliseconds.
    pub fn silent_ms(&self, of: RunRef, now: TimeMs) -> Option<u64> {
        let requester = self.requesters.get(&of.requester)?;
        Some(requester.silent_ms(requester.runs.get(&of.id)?, now))
    }

    /// Returns the nodes that have runs here, or have sent a request lately.
    pub fn requesters(&self) -> impl Iterator<Item = NodeId> {
        self.requesters.keys().copied()
    }

    /// Returns the runs that have started, and whose requesters may still collect their results.
    pub fn at_risk(&self) -> Vec<RunAtRisk> {
        let mut at_risk = Vec::new();
        for (&node, requester) in &self.requesters {
            for run in requester
                .runs
                .values()
                .filter(|run| requester.ignored_ms(run) < UNWANTED_MS)
            {
                let has_ended = match &run.state {
                    State::Running { .. } => false,
                    State::Finished { .. } => true,
                    // The exit code of an attached program is its result.
                    State::Failed(failure) if failure.exit_code.is_some() => true,
                    State::Queued | State::Failed(_) | State::Withdrawn => continue,
                };

                at_risk.push(RunAtRisk {
                    requester: node,
                    has_ended,
                });
            }
        }
        at_risk
    }

    /// Delivers a result if it is withheld, and returns its price.
    fn deliver_prepaid(&mut self, of: RunRef) -> Option<Uftns> {
        let requester = self.requesters.get_mut(&of.requester)?;
        let run = requester.runs.get_mut(&of.id)?;
        if run.serial != of.serial {
            return None;
        }

        let price = run.withheld_price()?;
        run.deliver();
        requester.on_changed(of.id);
        Some(price)
    }

    /// Delivers the withheld results that fit their requesters' credit by now.
    fn deliver_on_credit(&mut self, now: TimeMs) {
        for requester in self.requesters.values_mut() {
            let mut delivered = Vec::new();
            for (id, run) in &mut requester.runs {
                if run.deliver_on_credit(&mut self.credit, now) {
                    delivered.push(*id);
                }
            }
            for id in delivered {
                requester.on_changed(id);
            }
        }
    }

    fn on_command(
        &mut self,
        from: NodeId,
        id: RunId,
        command: Command<Result<Admitted<O>, Failure>>,
        limits: Limits,
        now: TimeMs,
    ) -> Result<(), Failure> {
        let Some(run) = self
            .requesters
            .get_mut(&from)
            .and_then(|requester| requester.runs.get_mut(&id))
        else {
            return match command {
                Command::Order(admitted) => self.insert(from, id, admitted?, limits, now),
                Command::Release => Ok(()),
                Command::Amend(_) | Command::Follow | Command::Withdraw | Command::Stop => Err(
                    Failure::unavailable("the run was lost; the host may have restarted"),
                ),
            };
        };

        let of = RunRef {
            requester: from,
            id,
            serial: run.serial,
        };
        match command {
            Command::Order(admitted) | Command::Amend(admitted) if run.is_paid() => {
                let Admitted { order, terms } = admitted?;
                if terms.billing.limit().is_some_and(|limit| run.amend(limit)) {
                    run.deliver_on_credit(&mut self.credit, now);
                    self.actions.push_back((of, HostAction::Amend(order)));
                }
            }
            // A repeated free order skips admission, because a host that takes no new work must
            // still hand out its results.
            Command::Order(_) | Command::Amend(_) | Command::Follow => {}
            Command::Withdraw | Command::Stop if !run.is_in_progress() => {}
            Command::Withdraw => self.actions.push_back((of, HostAction::Withdraw)),
            Command::Stop => self
                .actions
                .extend([(of, HostAction::Withdraw), (of, HostAction::Terminate)]),
            Command::Release => self.remove(from, &id),
        }
        Ok(())
    }

    fn insert(
        &mut self,
        from: NodeId,
        id: RunId,
        Admitted { order, terms }: Admitted<O>,
        limits: Limits,
        now: TimeMs,
    ) -> Result<(), Failure> {
        self.make_room(from, &terms, limits, now)?;
        let serial = self.next_number();
        let hold = if terms.is_held {
            Hold::AwaitsTime
        } else {
            Hold::None
        };
        let attention = Attention::Ignored { since: now };
        let run = RunEntry {
            serial,
            terms,
            state: State::Queued,
            hold,
            checkpoint_version: 0,
            expires: None,
            attention,
        };
        self.requester(from, now).runs.insert(id, run);
        self.actions.push_back((
            RunRef {
                requester: from,
                id,
                serial,
            },
            HostAction::Execute(order),
        ));
        Ok(())
    }

    /// Removes a run that its requester has not released. If the current session follows the run,
    /// begins a new epoch. The requester then asks for all of its runs again, and learns of the
    /// loss.
    fn expire(&mut self, node: NodeId, id: RunId, now: TimeMs) {
        let epoch = Epoch(self.next_number());
        let requester = self.requester(node, now);
        if requester
            .runs
            .get(&id)
            .is_some_and(|run| matches!(run.attention, Attention::Followed { .. }))
        {
            requester.epoch = epoch;
        }
        self.remove(node, &id);
    }

    fn remove(&mut self, node: NodeId, id: &RunId) {
        let Some(run) = self
            .requesters
            .get_mut(&node)
            .and_then(|requester| requester.remove(id))
        else {
            return;
        };
        let action = match run.state {
            State::Failed(_) | State::Withdrawn => return,
            State::Finished { .. } if run.is_paid() && run.withheld_price().is_none() => {
                HostAction::ForgetDelivered
            }
            State::Queued | State::Running { .. } | State::Finished { .. } => HostAction::Forget,
        };
        let removed = RunRef {
            requester: node,
            id: *id,
            serial: run.serial,
        };
        self.actions.push_back((removed, action));
    }

    /// Notes that a request has arrived, and returns its requester like [`Self::session`].
    fn on_request(
        &mut self,
        from: NodeId,
        session: Session,
        now: TimeMs,
    ) -> Result<&mut Requester, Superseded> {
        let requester = self.session(from, session, now)?;
        requester.heard = now;
        requester.on_present(now);
        Ok(requester)
    }

    /// Returns a requester, and first begins `session` if that is newer than its current one.
    fn session(
        &mut self,
        from: NodeId,
        session: Session,
        now: TimeMs,
    ) -> Result<&mut Requester, Superseded> {
        let epoch = Epoch(self.next_number());
        let requester = self.requester(from, now);
        if session < requester.session {
            return Err(Superseded(requester.session));
        }
        if session > requester.session {
            requester.begin(session, epoch);
        }
        Ok(requester)
    }

    fn requester(&mut self, node: NodeId, now: TimeMs) -> &mut Requester {
        let epoch = Epoch(self.next_number());
        self.requesters
            .entry(node)
            .or_insert_with(|| Requester::new(epoch, now))
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number = self.last_number.wrapping_add(1);
        self.last_number
    }
}

/// Returns the versions and the ids of the runs that have changed after a cursor, oldest first.
fn changes_after(
    requester: &Requester,
    after: Option<Cursor>,
) -> impl Iterator<Item = (u64, RunId)> {
    let version = after
        .filter(|after| after.epoch == requester.epoch)
        .map_or(0, |after| after.version);
    requester
        .changes
        .range((Bound::Excluded(version), Bound::Unbounded))
        .map(|(version, id)| (*version, *id))
}

/// Estimates the encoded size of a run's report.
fn report_bytes(run: &RunEntry) -> u64 {
    let content_bytes = match &run.state {
        State::Failed(failure) => failure.detail.len() as u64,
        _ => Some(run.output_bytes())
            .filter(|bytes| *bytes <= INLINE_BYTES_MAX)
            .unwrap_or(0),
    };
    REPORT_BYTES.saturating_add(content_bytes)
}
