//! What a host knows about one requester: its session, its runs, and the order in which they have
//! changed.

use std::collections::BTreeMap;

use mesh30k_ledger::types::TimeMs;

use super::run::{Attention, RunEntry};
use crate::order::RunId;
use crate::run::protocol::{Epoch, Session};

/// A requester counts as continuously online while it is seen at least this often.
const PRESENCE_GAP_MS: u64 = 60_000;

#[derive(Debug)]
pub(super) struct Requester {
    pub(super) runs: BTreeMap<RunId, RunEntry>,
    pub(super) session: Session,
    pub(super) epoch: Epoch,
    /// The number of the session's latest batch.
    pub(super) sequence: u64,
    /// When the session last sent a request.
    pub(super) heard: TimeMs,
    /// The latest period in which the requester was online without a long gap.
    present_since: TimeMs,
    present_until: TimeMs,
    /// The runs that the session follows, by the version of their latest change.
    pub(super) changes: BTreeMap<u64, RunId>,
    version: u64,
}

impl Requester {
    pub(super) const fn new(epoch: Epoch, now: TimeMs) -> Self {
        Self {
            runs: BTreeMap::new(),
            session: Session(0),
            epoch,
            sequence: 0,
            heard: now,
            present_since: now,
            present_until: now,
            changes: BTreeMap::new(),
            version: 0,
        }
    }

    /// Begins a session, which follows no run yet.
    pub(super) fn begin(&mut self, session: Session, epoch: Epoch) {
        self.session = session;
        self.epoch = epoch;
        self.sequence = 0;
        for id in std::mem::take(&mut self.changes).into_values() {
            if let Some(run) = self.runs.get_mut(&id) {
                run.attention = Attention::Ignored { since: self.heard };
            }
        }
    }

    pub(super) const fn on_present(&mut self, now: TimeMs) {
        if now.since_ms(self.present_until) > PRESENCE_GAP_MS {
            self.present_since = now;
        }
        self.present_until = now;
    }

    /// Makes the session follow a run, and puts the run into the next answer to its watch.
    pub(super) fn report(&mut self, id: RunId) {
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        if let Attention::Followed { version } = run.attention {
            self.changes.remove(&version);
        }
        self.version = self.version.saturating_add(1);
        run.attention = Attention::Followed {
            version: self.version,
        };
        self.changes.insert(self.version, id);
    }

    /// Reports a run if the session follows it.
    pub(super) fn on_changed(&mut self, id: RunId) {
        let attention = self.runs.get(&id).map(|run| run.attention);
        if let Some(Attention::Followed { .. }) = attention {
            self.report(id);
        }
    }

    pub(super) fn remove(&mut self, id: &RunId) -> Option<RunEntry> {
        let run = self.runs.remove(id)?;
        if let Attention::Followed { version } = run.attention {
            self.changes.remove(&version);
        }
        Some(run)
    }

    /// Returns for how long no session that follows the run has been heard.
    pub(super) const fn silent_ms(&self, run: &RunEntry, now: TimeMs) -> u64 {
        now.since_ms(self.last_wanted(run))
    }

    /// Returns for how long the requester has been online without following the run.
    pub(super) fn ignored_ms(&self, run: &RunEntry) -> u64 {
        self.present_until
            .since_ms(self.last_wanted(run).max(self.present_since))
    }

    const fn last_wanted(&self, run: &RunEntry) -> TimeMs {
        match run.attention {
            Attention::Followed { .. } => self.heard,
            Attention::Ignored { since } => since,
        }
    }
}
