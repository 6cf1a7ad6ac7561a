//! Ingress queue for client transactions. It combines concurrent submissions, so that their
//! signatures are verified in batches.
//!
//! The HTTP handlers call [`Transactions::admit`](crate::Transactions::admit), which waits here.
//! One task passes each combined batch to `transactions/intake.rs`.

use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::TxId;
use tokio::sync::{mpsc, oneshot};

use super::{Origin, SubmitError};
use crate::handle::LedgerHandle;
use crate::pruning::keep_history_of;

/// Capacity of the queue. Further requests wait in their connections (backpressure).
const WAITING_MAX: usize = 512;
/// Target batch size. Submissions are merged until the batch has this many transactions.
const BATCH_TRANSACTIONS: usize = 1_000;
/// Batches of at least this size are processed in `block_in_place`.
const LARGE_BATCH: usize = 32;

type Answers = Vec<Result<TxId, SubmitError>>;

/// The transactions of one submission, and the channel for their results.
pub(crate) struct Request {
    batch: Vec<SignedTransaction>,
    reply: oneshot::Sender<Answers>,
}

/// The sending side of the queue.
pub(crate) struct SubmissionQueue(mpsc::Sender<Request>);

impl SubmissionQueue {
    /// Creates the queue and its receiver.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Request>) {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        (Self(sender), receiver)
    }

    /// Queues a batch and waits for its results. Returns `None` if the queue has shut down.
    pub(crate) async fn admit(&self, batch: Vec<SignedTransaction>) -> Option<Answers> {
        let (reply, answers) = oneshot::channel();
        self.0.send(Request { batch, reply }).await.ok()?;
        answers.await.ok()
    }
}

/// Processes submissions until all senders are dropped.
pub(crate) async fn run(mut requests: mpsc::Receiver<Request>, ledger: LedgerHandle) {
    while let Some(first) = requests.recv().await {
        // Combine the requests that are already queued, and note where each one starts in the
        // batch.
        let mut batch = first.batch;
        let mut waiting = vec![(first.reply, 0)];
        while batch.len() < BATCH_TRANSACTIONS
            && let Ok(next) = requests.try_recv()
        {
            waiting.push((next.reply, batch.len()));
            batch.extend(next.batch);
        }

        let mut answers = if batch.len() >= LARGE_BATCH {
            tokio::task::block_in_place(|| submit(&ledger, batch))
        } else {
            submit(&ledger, batch)
        };

        // Iterate in reverse, so that each request's results can be split off the end of `answers`.
        for (reply, at) in waiting.into_iter().rev() {
            // If the client has gone away, its transactions still stay in the mempool.
            let _ = reply.send(answers.split_off(at.min(answers.len())));
        }
    }
}

/// Submits a batch, and keeps the history of each sender that has a transaction accepted.
fn submit(ledger: &LedgerHandle, batch: Vec<SignedTransaction>) -> Answers {
    let senders: Vec<_> = batch.iter().map(|signed| signed.tx.account).collect();
    let answers = ledger.transactions().submit_all(batch, Origin::Here);

    let accepted = senders
        .into_iter()
        .zip(&answers)
        .filter(|(_, answer)| answer.is_ok());
    keep_history_of(ledger, &accepted.map(|(sender, _)| sender).collect());
    answers
}
