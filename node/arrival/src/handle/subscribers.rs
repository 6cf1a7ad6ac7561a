//! `ArrivalHandle` methods for the programs of subscribers. A request is one input, however many
//! agents it covers.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_arrival_core::hosted::{Report, SessionId};
use tokio::sync::oneshot;

use super::super::host::SubscriberInput;
use super::super::programs::{DeliveredNotice, Programs, SubscriberError};
use super::super::thread::Input;
use super::ArrivalHandle;

/// A poll waits at least this long, so that the thread can answer with the notices that are already
/// due.
const WAIT_MIN: Duration = Duration::from_millis(100);

/// Drop guard that reports a broken connection. A broken connection drops the poll's future before
/// it returns.
struct OpenPoll<'a> {
    handle: &'a ArrivalHandle,
    session: Option<SessionId>,
}

impl Drop for OpenPoll<'_> {
    fn drop(&mut self) {
        let Some(session) = self.session else { return };
        // If the queue is full, the session ends after its idle timeout instead.
        if self
            .handle
            .0
            .inputs
            .try_send(Input::Subscriber(SubscriberInput::Disconnected(session)))
            .is_err()
        {
            self.handle.0.shared.count("inputs_full");
        }
    }
}

impl ArrivalHandle {
    /// Connects the attached programs so that events can reach them. Later calls are ignored.
    pub fn set_programs(&self, programs: Arc<dyn Programs>) {
        drop(self.0.shared.programs.set(programs));
    }

    /// Waits up to `wait` for a session's notices after number `after`. A newer poll of the session
    /// ends this one.
    ///
    /// # Errors
    /// Fails if the thread's queue is full, or the token has too many sessions.
    pub async fn next_notices(
        &self,
        session: SessionId,
        after: u64,
        wait: Duration,
    ) -> Result<Vec<DeliveredNotice>, SubscriberError> {
        // Declared first, so that it is dropped last: the answer channel is then already closed
        // when the guard reports the disconnect.
        let mut open = OpenPoll {
            handle: self,
            session: None,
        };
        let (answer, answered) = oneshot::channel();
        let wait_us = i64::try_from(wait.as_micros()).unwrap_or(i64::MAX);
        let poll = SubscriberInput::Poll {
            session,
            after,
            wait_us,
            answer,
        };

        // If the caller drops this future during the wait, `open` tells the thread that the poll
        // has ended.
        self.0
            .inputs
            .try_send(Input::Subscriber(poll))
            .map_err(|_| SubscriberError::Busy)?;
        open.session.replace(session);
        let outcome = tokio::time::timeout(wait.max(WAIT_MIN), answered).await;
        open.session.take();

        match outcome {
            Ok(Ok(notices)) => Ok(notices?),
            Ok(Err(_stopped)) => Err(SubscriberError::Busy),
            Err(_elapsed) => Ok(Vec::new()),
        }
    }

    /// Applies a session's reports, in order.
    ///
    /// # Errors
    /// Fails if the thread's queue is full.
    pub async fn submit_reports(
        &self,
        session: SessionId,
        reports: Vec<Report>,
    ) -> Result<(), SubscriberError> {
        let input = |applied| {
            Input::Subscriber(SubscriberInput::Reports {
                session,
                reports,
                applied,
            })
        };
        self.ask(input).await.map_err(|_| SubscriberError::Busy)
    }
}
