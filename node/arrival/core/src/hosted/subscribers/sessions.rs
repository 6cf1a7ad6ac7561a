//! Sessions: the processes that poll for notices. A notice is repeated until its session
//! acknowledges it.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_types::time::MeshTimeUs;

use crate::event::EventId;

/// Maximum number of processes that poll with one token.
const SESSIONS_MAX: usize = 64;
/// A session ends if it does not poll for this long after its last poll would have timed out.
const IDLE_US: i64 = 30_000_000;
/// A session ends if it does not poll for this long after its connection broke. Clients retry after
/// 500 ms.
const RECONNECT_US: i64 = 750_000;

/// Identifies one process of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId {
    /// Hash of the program's token.
    pub token: Hash,
    /// Hash of the random name that the process chose.
    pub name: Hash,
}

/// What a program must do. `at_us` is the target time on the wall clock. That of a go also allows
/// for the clock's error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Instruction {
    Prepare { at_us: i64 },
    Go { at_us: i64 },
    Cancel,
}

/// An instruction to some agents of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionNotice {
    pub seq: u64,
    pub event: EventId,
    pub agents: Vec<AgentId>,
    pub instruction: Instruction,
}

/// Error returned when a token has no room for another session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this token already has {SESSIONS_MAX} sessions, which is the limit; use one session name for \
     each process"
)]
pub struct TooManySessions;

#[derive(Debug)]
struct Session {
    ends: MeshTimeUs,
    /// The highest sequence number that the process may have seen.
    sent_seq: u64,
    notices: Vec<SessionNotice>,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<SessionId, Session>,
    /// The open sessions, ordered by their end.
    ends: BTreeSet<(MeshTimeUs, SessionId)>,
    notified_tokens: BTreeSet<Hash>,
}

impl Sessions {
    pub(super) fn on_poll(
        &mut self,
        id: SessionId,
        after: u64,
        until: MeshTimeUs,
    ) -> Result<(), TooManySessions> {
        if !self.contains(id) && self.of_token(id.token).count() >= SESSIONS_MAX {
            return Err(TooManySessions);
        }
        // A process that outlived its session or a node restart continues with its own sequence
        // numbers.
        let session = self.open.entry(id).or_insert(Session {
            ends: until,
            sent_seq: after,
            notices: Vec::new(),
        });
        let acknowledged = after.min(session.sent_seq);
        session.notices.retain(|notice| notice.seq > acknowledged);
        self.set_end(id, until.plus_us(IDLE_US));
        self.notify(id.token);
        Ok(())
    }

    pub(super) fn on_disconnect(&mut self, now: MeshTimeUs, id: SessionId) {
        self.set_end(id, now.plus_us(RECONNECT_US));
    }

    /// Queues an instruction. It joins the last notice if that has the same instruction and was not
    /// sent yet.
    pub(super) fn push(
        &mut self,
        id: SessionId,
        event: EventId,
        agent: AgentId,
        instruction: Instruction,
    ) {
        let Some(session) = self.open.get_mut(&id) else {
            return;
        };
        let last_seq = session
            .notices
            .last()
            .map_or(session.sent_seq, |last| last.seq.max(session.sent_seq));
        if let Some(last) = session.notices.last_mut()
            && last.seq > session.sent_seq
            && (last.event, last.instruction) == (event, instruction)
        {
            return last.agents.push(agent);
        }
        let seq = last_seq.saturating_add(1);
        session.notices.push(SessionNotice {
            seq,
            event,
            agents: vec![agent],
            instruction,
        });
        self.notify(id.token);
    }

    pub(super) fn unacknowledged(&mut self, id: SessionId) -> Vec<SessionNotice> {
        let Some(session) = self.open.get_mut(&id) else {
            return Vec::new();
        };
        session.sent_seq = session
            .notices
            .iter()
            .map(|notice| notice.seq)
            .fold(session.sent_seq, u64::max);
        session.notices.clone()
    }

    pub(super) fn notify(&mut self, token: Hash) {
        self.notified_tokens.insert(token);
    }

    pub(super) fn take_notified(&mut self) -> Vec<SessionId> {
        let tokens = std::mem::take(&mut self.notified_tokens);
        tokens
            .into_iter()
            .flat_map(|token| self.of_token(token))
            .collect()
    }

    pub(super) fn take_ended(&mut self, now: MeshTimeUs) -> Vec<SessionId> {
        let mut ended = Vec::new();
        while let Some((_, id)) = self.ends.first().copied().filter(|(ends, _)| *ends <= now) {
            self.ends.pop_first();
            self.open.remove(&id);
            ended.push(id);
        }
        ended
    }

    /// Discards the notices of an expired event, which bounds the queue of a process that
    /// acknowledges nothing.
    pub(super) fn forget(&mut self, event: EventId) {
        for session in self.open.values_mut() {
            session.notices.retain(|notice| notice.event != event);
        }
    }

    pub(super) fn contains(&self, id: SessionId) -> bool {
        self.open.contains_key(&id)
    }

    pub(super) fn next_wakeup(&self) -> Option<MeshTimeUs> {
        self.ends.first().map(|(ends, _)| *ends)
    }

    fn of_token(&self, token: Hash) -> impl Iterator<Item = SessionId> {
        let first = SessionId {
            token,
            name: Hash::ZERO,
        };
        self.open
            .range(first..)
            .map(|(id, _)| *id)
            .take_while(move |id| id.token == token)
    }

    fn set_end(&mut self, id: SessionId, ends: MeshTimeUs) {
        if let Some(session) = self.open.get_mut(&id) {
            self.ends.remove(&(session.ends, id));
            self.ends.insert((ends, id));
            session.ends = ends;
        }
    }
}
