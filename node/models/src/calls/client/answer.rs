//! An answer that is being read.

use mesh30k_api::models::ModelBill;
use mesh30k_models_core::calls::Head;
use mesh30k_tasks::call_log::CallEntry;
use mesh30k_types::failure::Failure;
use tokio::sync::mpsc::Receiver;

/// A message from a call's task to its [`Answer`].
#[derive(Debug)]
pub(super) enum Update {
    Part {
        head: Head,
        bytes: Vec<u8>,
        bill: ModelBill,
    },
    /// The last update. A complete answer has the flags of the owner's checks.
    End(Result<Vec<String>, Failure>),
}

/// A model server's answer. Dropping it stops the generation, and only the tokens read so far are
/// paid.
#[derive(Debug)]
pub struct Answer {
    head: Head,
    bill: ModelBill,
    /// Bytes that have been received, but not yet returned by [`Self::next`].
    unread: Option<Vec<u8>>,
    end: Option<Result<Vec<String>, Failure>>,
    updates: Receiver<Update>,
    entry: CallEntry,
}

impl Answer {
    /// Waits for the first part.
    pub(super) async fn first(
        mut updates: Receiver<Update>,
        entry: CallEntry,
    ) -> Result<Self, Failure> {
        match updates.recv().await {
            Some(Update::Part { head, bytes, bill }) => Ok(Self {
                head,
                bill,
                unread: Some(bytes),
                end: None,
                updates,
                entry,
            }),
            Some(Update::End(Err(error))) => Err(error),
            _ => Err(Failure::unavailable("the node is shutting down")),
        }
    }

    /// Returns the status and the format. The status may be an error of the model server.
    pub const fn head(&self) -> Head {
        self.head
    }

    /// Returns the next bytes, or `None` after the last. They need not end at a character or an
    /// event. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the answer breaks off, is blocked, or exceeds the budget.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        loop {
            match (self.unread.take(), &self.end) {
                (Some(bytes), _) if !bytes.is_empty() => return Ok(Some(bytes)),
                (_, Some(end)) => return end.clone().map(|_| None),
                _ => {}
            }
            match self.updates.recv().await {
                Some(Update::Part { bytes, bill, .. }) => {
                    self.unread = Some(bytes);
                    self.bill = bill;
                }
                Some(Update::End(end)) => self.end = Some(end),
                None => self.end = Some(Err(Failure::incomplete("the node is shutting down"))),
            }
        }
    }

    /// Returns the call's entry in the history, through which the reader reports an answer that it
    /// cannot use.
    pub fn entry(&self) -> CallEntry {
        self.entry.clone()
    }

    /// Returns the bill so far. It is final once [`Self::next`] has returned `None`.
    pub const fn bill(&self) -> ModelBill {
        self.bill
    }

    /// Returns the owner's checks that failed without blocking the answer. It is empty until the
    /// answer has ended.
    pub fn flags(&self) -> &[String] {
        self.end
            .as_ref()
            .and_then(|end| end.as_deref().ok())
            .unwrap_or_default()
    }
}
