//! The state of one call on its host.

use mesh30k_agents_core::Usage;
use mesh30k_ledger::types::{AccountId, Hash, TimeMs};
use mesh30k_models_core::calls::{Format, Head, Load, Outbox, Tab, Upload};
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::failure::Failure;
use tokio::sync::watch;

use crate::calls::wire::{Batch, Completed, Consumption, Read, Terms};

/// The number of calls bounds answers up to this size, so large ones cannot lock them out.
const SMALL_ANSWER_BYTES: usize = 128 << 10;

/// A call from its `Open` until its `Close`. Dropping it stops the generation.
pub(super) struct Call {
    pub(super) account: AccountId,
    pub(super) terms: Terms,
    pub(super) upload: Upload,
    /// The estimated tokens of the prompt, once the request is complete.
    pub(super) prompt_estimate: u32,
    /// When the agent got the job.
    pub(super) started: Option<TimeMs>,
    /// When the requester last sent a piece or read, unless it was behind with its payments or had
    /// read everything.
    pub(super) heard: TimeMs,
    pub(super) outbox: Outbox,
    /// The memory of the answer outside the outbox, while it is generated or checked.
    pub(super) draft_bytes: usize,
    pub(super) head: Option<Head>,
    pub(super) file: Option<Hash>,
    pub(super) consumption: Consumption,
    pub(super) end: Option<Result<Completed, Failure>>,
    /// The latest batch and its index, in case the response is lost.
    last: Option<(u64, Batch)>,
    changes: watch::Sender<()>,
}

impl Call {
    pub(super) fn new(account: AccountId, terms: Terms, upload: Upload) -> Self {
        Self {
            account,
            terms,
            upload,
            prompt_estimate: 0,
            started: None,
            heard: monotonic(),
            outbox: Outbox::default(),
            draft_bytes: 0,
            head: None,
            file: None,
            consumption: Consumption::default(),
            end: None,
            last: None,
            changes: watch::Sender::new(()),
        }
    }

    /// Returns a channel that changes with the call, and closes when the call is dropped.
    pub(super) fn watch(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(super) fn notify(&self) {
        self.changes.send_replace(());
    }

    pub(super) const fn is_unfinished(&self) -> bool {
        self.end.is_none()
    }

    /// Returns what the answer takes from the host's memory budget. A small one takes nothing.
    pub(super) fn large_answer_bytes(&self) -> usize {
        // The last batch is kept, and only that of a large answer grows beyond two pieces.
        let last_bytes = self.last.as_ref().map_or(0, |(_, batch)| batch.bytes.len());
        let grown_bytes = last_bytes.saturating_sub(2 * SMALL_ANSWER_BYTES);
        let bytes = self.draft_bytes + self.outbox.bytes() + grown_bytes;
        if bytes > SMALL_ANSWER_BYTES { bytes } else { 0 }
    }

    /// Takes the next piece of the request. Fails with the call's own failure, so that the
    /// requester stops sending.
    pub(super) fn add_piece(
        &mut self,
        offset: usize,
        piece: &[u8],
        now: TimeMs,
    ) -> Result<(), Failure> {
        if self.upload.is_complete() {
            // The piece is a repeat. From now on, only reads keep the call open.
            return Ok(());
        }
        if let Some(Err(failure)) = &self.end {
            return Err(failure.clone());
        }
        self.upload.add(offset, piece)?;
        self.heard = now;
        self.notify();
        Ok(())
    }

    /// Returns the batch for `read` and charges it, or `None` if the read should wait.
    pub(super) fn read(
        &mut self,
        read: Read,
        tab: &mut Tab,
        is_timed_out: bool,
        now: TimeMs,
    ) -> Option<Batch> {
        // A repeated read gets the same batch, and is not charged again.
        if let Some((_, batch)) = self.last.as_ref().filter(|(index, _)| read.index <= *index) {
            return Some(batch.clone());
        }

        let is_priced = !self.terms.rate.is_zero();
        let bytes = self.outbox.take(tab, is_priced, read.tokens_max, now);
        let is_held = bytes.is_none() && !self.outbox.is_empty();
        let wants_payment = is_held
            || is_priced && self.started.is_none() && self.is_unfinished() && tab.is_overdue(now);
        let end = self.end.clone().filter(|_| self.outbox.is_empty());

        // The read waits if there is no news. A demand for payment is news only the first time.
        let is_reminded = self
            .last
            .as_ref()
            .is_some_and(|(_, batch)| batch.wants_payment);
        if bytes.is_none() && end.is_none() && !is_timed_out && (!wants_payment || is_reminded) {
            return None;
        }

        // Reads keep the call alive only while the requester pays and has something left to read.
        let has_read_all = self
            .last
            .as_ref()
            .is_some_and(|(_, batch)| batch.end.is_some());
        if !(wants_payment || has_read_all || is_priced && tab.is_overdue(now)) {
            self.heard = now;
        }

        let usage = self.outbox.delivered();
        let load = Load::default();
        let batch = Batch {
            head: self.head,
            file: self.file,
            consumption: self.consumption,
            bytes: bytes.unwrap_or_default(),
            usage,
            load,
            wants_payment,
            end,
        };
        self.last = Some((read.index, batch.clone()));
        self.notify();
        Some(batch)
    }

    /// Returns the final charge, and the time that the agent has worked without pay.
    ///
    /// The prompt is free if the agent failed. It is also free if the call `is_abandoned`, because
    /// a requester that has restarted does not know about it.
    pub(super) fn close(&mut self, tab: &mut Tab, is_abandoned: bool, now: TimeMs) -> (Usage, u64) {
        let is_stream = self.head.is_some_and(|head| head.format != Format::Json);
        let is_billed =
            self.outbox.delivered().tokens() > 0 && (is_stream || self.outbox.is_empty());
        let worked_ms = match &self.end {
            None => self.started.map_or(0, |started| now.since_ms(started)),
            Some(Ok(completed)) if self.head.is_some_and(Head::is_success) => {
                completed.wall_us / 1_000
            }
            Some(_) => 0,
        };

        if !is_abandoned && !matches!(self.end, Some(Err(_))) {
            self.outbox.close(self.prompt_estimate, tab, now);
        }
        (
            self.outbox.delivered(),
            if is_billed && !is_abandoned {
                0
            } else {
                worked_ms
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AgentId, Uftns};

    use super::*;

    #[test]
    fn pieces_do_not_keep_a_failed_call_open() {
        let terms = Terms {
            agent: AgentId(1),
            rate: Uftns::ZERO,
        };
        let mut call = Call::new(AccountId([1; 20]), terms, Upload::new(3, b"").unwrap());
        call.add_piece(0, b"a", TimeMs(1)).unwrap();
        let failure = Failure::unavailable("the request is late");
        call.end = Some(Err(failure.clone()));
        assert_eq!(call.add_piece(1, b"b", TimeMs(2)), Err(failure));
        assert_eq!(call.heard, TimeMs(1));
    }
}
