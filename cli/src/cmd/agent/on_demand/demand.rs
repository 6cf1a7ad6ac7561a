//! The backend of a model that is loaded on demand: a request waits until the model's server runs.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::work::FailRequest;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::attached::Offer;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::super::attempt::{Answer, Attempt, Backend, cancelled, retryable_failure};
use super::super::model::Model;
use super::residency::Residency;

/// Polling interval for cancellation.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A request that fails before its first byte waits this long to learn whether the server has crashed.
const CRASH_NOTICE: Duration = Duration::from_secs(3);

type State = Residency<Arc<Model>>;

/// Connects the threads that serve requests with the thread that loads the model.
pub(super) struct Demand {
    state: Mutex<State>,
    changed: Condvar,
    lenders: Mutex<Option<String>>,
}

impl Demand {
    pub(super) const fn new() -> Self {
        Self { state: Mutex::new(Residency::new()), changed: Condvar::new(), lenders: Mutex::new(None) }
    }

    /// Locks the names of the members that hold parts of the loaded model.
    pub(super) fn lenders(&self) -> MutexGuard<'_, Option<String>> {
        self.lenders.lock()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Changes the state, and wakes the threads that wait for it.
    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    /// Returns whether `holds` became true within `timeout`.
    pub(super) fn wait_until(&self, timeout: Duration, holds: impl Fn(&State) -> bool) -> bool {
        let mut state = self.state();
        self.changed.wait_while_for(&mut state, |state| !holds(state), timeout);
        holds(&state)
    }

    fn await_model(&self, attempt: &Attempt) -> Result<Arc<Model>, FailRequest> {
        let begun = monotonic();
        let limit = attempt.limit();
        loop {
            let outcome = self.state().outcome(monotonic());
            match outcome {
                Some(outcome) => return outcome,
                None if attempt.is_over() => return Err(cancelled()),
                None if monotonic().since_ms(begun) >= limit.0 => {
                    return Err(retryable_failure(format!(
                        "the model is still loading after {limit}; try again later"
                    )));
                }
                None => {}
            }
            self.wait_until(POLL_INTERVAL, |state| state.outcome(monotonic()).is_some());
        }
    }

    /// Answers a request. If the server turns out to have crashed, the request waits once more for a new one.
    fn answer_when_loaded(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let model = self.await_model(attempt)?;
        let answer = self.ask(&model, offer, attempt);
        let can_repeat =
            answer.as_ref().is_err_and(|failure| failure.retry) && !attempt.has_sent() && !attempt.is_over();
        let is_gone = |state: &State| !matches!(state.outcome(monotonic()), Some(Ok(now)) if Arc::ptr_eq(&now, &model));
        if can_repeat && self.wait_until(CRASH_NOTICE, is_gone) {
            let reloaded = self.await_model(attempt)?;
            return self.ask(&reloaded, offer, attempt);
        }
        answer
    }

    /// Asks the server. llama.cpp exits when a lender leaves, so a failure names the lenders.
    fn ask(&self, model: &Model, offer: &Offer, attempt: &Attempt) -> Answer {
        let lenders = self.lenders().clone();
        model.answer(offer, attempt).map_err(|mut failure| {
            if failure.retry
                && let Some(lenders) = lenders
            {
                let advice = "if a member has left, the next request places the model again";
                failure.reason = format!("{}; parts of the model were on {lenders}; {advice}", failure.reason);
            }
            failure
        })
    }
}

impl Backend for Demand {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        self.change(State::enter);
        let answer = self.answer_when_loaded(offer, attempt);
        self.state().leave(monotonic());
        answer
    }
}
