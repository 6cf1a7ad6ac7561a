//! Where a host keeps what its attached programs prepared, until T.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentId, Hash, NodeId};

use super::history::History;
use super::message::{Absence, ToConvener};
use super::motion::{GRACE_US, MAX_ANSWER_BYTES, MAX_LEAD_US};
use super::transcript::{Commitment, Statement, event_digest, list_digest};
use crate::event::{Event, EventId};
use crate::time::MeshTimeUs;

/// A program is told so long before T that it may act at T: time to be woken on a busy machine. No call-off reaches it afterwards.
const CUE_US: i64 = 100_000;
/// Seats at one host, those that ended before their T included.
const MAX_SEATS: usize = 1_024;

/// One attached agent's part in one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeatId {
    pub event: EventId,
    pub agent: AgentId,
}

/// What the host is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BarrierAction {
    Tell {
        convener: NodeId,
        message: ToConvener,
    },
    /// Sign it and send it.
    Reveal {
        convener: NodeId,
        event: EventId,
        statement: Statement,
    },
    /// The work for an event of the tree is done.
    Arm(SeatId),
    /// The program may act at T.
    Cue {
        seat: SeatId,
        target: MeshTimeUs,
    },
    /// The program is to stop, and not to act.
    Stop(SeatId),
}

/// Why an answer is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadyError {
    #[error("the event takes no more answers")]
    Over,
    #[error("this agent has answered already, and an answer can't be changed")]
    Changed,
}

#[derive(Debug)]
struct Seat {
    name: String,
    /// None in an event of the tree.
    convener: Option<NodeId>,
    digest: Hash,
    offered: MeshTimeUs,
    target: MeshTimeUs,
    state: State,
}

#[derive(Debug)]
enum State {
    Working,
    Held(Held),
    /// Kept until T, so that the same event can't make it work again.
    Over,
}

#[derive(Debug)]
struct Held {
    answer: String,
    salt: Hash,
    ready: MeshTimeUs,
    /// Digest of the closed list that has this answer.
    list: Option<Hash>,
    is_cued: bool,
}

/// The machine.
#[derive(Debug, Default)]
pub struct Barrier {
    seats: BTreeMap<SeatId, Seat>,
    histories: BTreeMap<AgentId, History>,
}

impl Barrier {
    /// How long an agent is to be given; `work_us` is what its finished work seldom exceeded.
    #[must_use]
    pub fn needs_us(&self, agent: AgentId, work_us: i64) -> i64 {
        self.histories.get(&agent).unwrap_or(&History::default()).needs_us(work_us)
    }

    /// Seats an agent; true when its program is to be asked, false when it was before. An event that `is_own` to this host
    /// has a larger budget.
    ///
    /// # Errors
    /// Why it takes no part.
    pub fn seat(
        &mut self,
        now: MeshTimeUs,
        event: &Event,
        (agent, name): (AgentId, &str),
        convener: Option<NodeId>,
        is_own: bool,
    ) -> Result<bool, Absence> {
        let id = SeatId { event: event.id, agent };
        if self.seats.contains_key(&id) {
            return Ok(false);
        }
        if self.seats.len() >= MAX_SEATS || !(1..=MAX_LEAD_US).contains(&event.target.since_us(now)) {
            return Err(Absence::Busy);
        }
        if !self.histories.entry(agent).or_default().spend(now, is_own) {
            return Err(Absence::OverBudget);
        }
        let (name, digest) = (name.to_owned(), event_digest(event));
        self.seats
            .insert(id, Seat { name, convener, digest, offered: now, target: event.target, state: State::Working });
        Ok(true)
    }

    /// A program has its answer. `salt` is random and secret.
    ///
    /// # Errors
    /// When it is late, or a second one.
    pub fn on_ready(
        &mut self,
        now: MeshTimeUs,
        id: SeatId,
        answer: String,
        salt: Hash,
    ) -> Result<Vec<BarrierAction>, ReadyError> {
        let seat = self.seats.get_mut(&id).filter(|seat| now < seat.target).ok_or(ReadyError::Over)?;
        match seat.state {
            State::Working if answer.len() > MAX_ANSWER_BYTES => return Ok(seat.excuse(id, Absence::TooLong)),
            State::Working => {}
            State::Held(_) => return Err(ReadyError::Changed),
            State::Over => return Err(ReadyError::Over),
        }
        self.histories.entry(id.agent).or_default().stopped_after_us = 0;
        let commitment = Commitment::to(seat.digest, id.agent, salt, &answer);
        seat.state = State::Held(Held { answer, salt, ready: now, list: None, is_cued: false });
        let commit =
            |convener| BarrierAction::Tell { convener, message: ToConvener::Commit { event: id.event, commitment } };
        Ok(vec![seat.convener.map_or(BarrierAction::Arm(id), commit)])
    }

    /// Ends the seats that are `meant`: their programs failed, or they are frozen.
    pub fn excuse(&mut self, why: Absence, meant: impl Fn(SeatId) -> bool) -> Vec<BarrierAction> {
        self.seats.iter_mut().filter(|(id, _)| meant(**id)).flat_map(|(id, seat)| seat.excuse(*id, why)).collect()
    }

    /// An event of the tree is called off for the seats that are `meant`.
    pub fn cancel(&mut self, meant: impl Fn(SeatId) -> bool) -> Vec<BarrierAction> {
        let seats = self.seats.iter_mut().filter(|(id, seat)| seat.convener.is_none() && meant(**id));
        seats.filter_map(|(id, seat)| seat.stop(*id)).collect()
    }

    /// The convener closed the list. Only the first list counts, and an answer that is not in it is never shown.
    pub fn on_close(
        &mut self,
        now: MeshTimeUs,
        from: NodeId,
        event: EventId,
        list: &[Commitment],
    ) -> Vec<BarrierAction> {
        let mut actions = Vec::new();
        for (id, seat) in self.seats.iter_mut().filter(|(id, seat)| id.event == event && seat.convener == Some(from)) {
            match &mut seat.state {
                State::Held(held) if held.list.is_some() => {}
                State::Held(held) if list.contains(&Commitment::to(seat.digest, id.agent, held.salt, &held.answer)) => {
                    held.list = Some(list_digest(seat.digest, list));
                }
                _ => actions.extend(seat.miss(now, *id, &mut self.histories)),
            }
        }
        actions
    }

    /// Does what is due. `holds` says whether an agent still has the right to release its slot in an event of the tree.
    pub fn poll(&mut self, now: MeshTimeUs, holds: impl Fn(SeatId) -> bool) -> Vec<BarrierAction> {
        let mut actions = Vec::new();
        for (id, seat) in self.seats.iter_mut().filter(|(_, seat)| seat.next_wakeup() <= now) {
            let may_release = match &seat.state {
                State::Held(held) => held.is_cued || held.list.is_some() || seat.convener.is_none() && holds(*id),
                State::Working | State::Over => false,
            };
            if may_release {
                actions.extend(seat.release(now, *id));
            } else {
                actions.extend(seat.miss(now, *id, &mut self.histories));
            }
        }
        self.seats.retain(|_, seat| now < seat.target || !matches!(seat.state, State::Over));
        actions
    }

    /// Whether a seat is still remembered.
    #[must_use]
    pub fn contains(&self, seat: SeatId) -> bool {
        self.seats.contains_key(&seat)
    }

    #[must_use]
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        self.seats.values().map(Seat::next_wakeup).min()
    }
}

impl Seat {
    fn next_wakeup(&self) -> MeshTimeUs {
        match &self.state {
            State::Held(held) if self.convener.is_some() && held.list.is_none() => self.target.plus_us(GRACE_US),
            State::Held(held) if !held.is_cued => self.target.minus_us(CUE_US),
            State::Working | State::Held(_) | State::Over => self.target,
        }
    }

    /// The cue, and at T the answer. An answer may be late, an effect never is (ADR 0007).
    fn release(&mut self, now: MeshTimeUs, id: SeatId) -> Vec<BarrierAction> {
        let State::Held(held) = &mut self.state else { return Vec::new() };
        let mut actions = Vec::new();
        if !std::mem::replace(&mut held.is_cued, true) {
            let cue = BarrierAction::Cue { seat: id, target: self.target };
            actions.push(if now < self.target { cue } else { BarrierAction::Stop(id) });
        }
        if now >= self.target
            && let State::Held(Held { answer, salt, ready, list, .. }) = std::mem::replace(&mut self.state, State::Over)
            && let Some((convener, list)) = self.convener.zip(list)
        {
            let statement =
                Statement { agent: id.agent, name: self.name.clone(), answer, salt, list, ready, revealed: now };
            actions.push(BarrierAction::Reveal { convener, event: id.event, statement });
        }
        actions
    }

    /// Time is up. Who still works takes at least so long, and is given more the next time.
    fn miss(
        &mut self,
        now: MeshTimeUs,
        id: SeatId,
        histories: &mut BTreeMap<AgentId, History>,
    ) -> Option<BarrierAction> {
        if matches!(self.state, State::Working) {
            histories.entry(id.agent).or_default().stopped_after_us = now.since_us(self.offered);
        }
        self.stop(id)
    }

    fn excuse(&mut self, id: SeatId, why: Absence) -> Vec<BarrierAction> {
        let message = ToConvener::Absent { event: id.event, agent: id.agent, why };
        let convener = self.convener.filter(|_| matches!(self.state, State::Working));
        self.stop(id).into_iter().chain(convener.map(|convener| BarrierAction::Tell { convener, message })).collect()
    }

    fn stop(&mut self, id: SeatId) -> Option<BarrierAction> {
        let was_over = matches!(std::mem::replace(&mut self.state, State::Over), State::Over);
        (!was_over).then_some(BarrierAction::Stop(id))
    }
}
