//! The interpreter: a state machine that turns a program into requests, and their outcomes into
//! more requests.
//!
//! Inside, each step is a future that waits for the steps that it needs. No async runtime is
//! involved: [`Interpreter::advance`] polls the futures until all of them wait for an outcome.

mod evaluate;
mod scope;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};

use self::evaluate::Evaluator;
pub(crate) use self::evaluate::{NoFiles, evaluate_constant};
use self::scope::Scope;
use crate::action::Action;
use crate::api::StepProgress;
use crate::program::Program;
use crate::value::{Contents, Fields, Value};

/// Maximum number of times that one run may reach a step, counting each item, round and attempt.
pub const VISITS_MAX: u32 = 200_000;
/// Maximum amount of data that one run may read and build, in bytes. It bounds time and memory,
/// because values share their parts and a short plan can describe a huge one.
pub const PROCESSED_BYTES_MAX: u64 = 1 << 30;

/// Something that the interpreter waits for.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Answer it with [`Interpreter::finish`].
    Call(Call),
    /// Answer it with [`Interpreter::decide`].
    Failure(FailedStep),
}

/// One call of an action.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    /// Unique in a run, and the same when the run is replayed. `rounds#2/answers[0]~1` is the first
    /// retry of the first item of the step `answers`, in the second round of the block `rounds`.
    pub id: String,
    /// The path of the step.
    pub step: String,
    pub action: Arc<Action>,
    /// The arguments that are not null. Each has its parameter's type, as far as it is known.
    pub arguments: Fields,
    /// Number of earlier attempts of this step and the enclosing blocks.
    pub retry: u32,
    /// True in a simulation if the length of an `each` list is unknown, so that this call stands
    /// for any number.
    pub is_one_of_many: bool,
    /// True if the step or an enclosing block has a `check`.
    pub is_checked: bool,
}

/// A step whose last attempt has failed. The steps that need it wait, and all others continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedStep {
    /// The id of the failed attempt.
    pub id: String,
    /// The path of the step.
    pub step: String,
    pub failure: Failure,
    /// True if the step has `on_failure="ask"`.
    pub is_question: bool,
}

/// The answer to a [`FailedStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Decision {
    Retry,
    Skip,
}

/// Runs one program.
pub struct Interpreter {
    shared: Arc<Shared>,
    /// `None` once the program has ended.
    root: Option<BoxFuture<'static, ()>>,
}

/// Reads an interpreter's progress and results from another thread, without waiting for
/// [`Interpreter::advance`].
#[derive(Clone)]
pub struct Observer(Arc<Shared>);

/// The state that the futures of all steps share.
struct Shared {
    evaluator: Evaluator,
    /// The values of the plan's parameters. A simulation has none.
    arguments: Fields,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    requests: Vec<Request>,
    calls: BTreeMap<String, oneshot::Sender<Result<Value, Failure>>>,
    failures: BTreeMap<String, oneshot::Sender<Decision>>,
    /// The expressions that wait for [`Interpreter::read_again`], with their reasons.
    unreadable: Vec<(Failure, oneshot::Sender<()>)>,
    progress: BTreeMap<String, StepProgress>,
    results: Fields,
    visits: u32,
    end: Option<Result<(), Failure>>,
}

struct WakeFlag(AtomicBool);

impl Interpreter {
    /// Prepares a run with the result of [`bind`](crate::parameter::bind). Nothing is evaluated
    /// before [`Self::advance`].
    pub fn new(program: Arc<Program>, contents: Arc<dyn Contents>, arguments: Fields) -> Self {
        Self::start(
            program,
            Evaluator::new(contents, PROCESSED_BYTES_MAX),
            arguments,
        )
    }

    /// Prepares a simulation: the arguments are unknown, and the limit replaces
    /// [`PROCESSED_BYTES_MAX`].
    pub fn with_limit(
        program: Arc<Program>,
        contents: Arc<dyn Contents>,
        processed_bytes_max: u64,
    ) -> Self {
        Self::start(
            program,
            Evaluator::new(contents, processed_bytes_max),
            Fields::new(),
        )
    }

    fn start(program: Arc<Program>, evaluator: Evaluator, arguments: Fields) -> Self {
        let shared = Arc::new(Shared {
            evaluator,
            arguments,
            state: Mutex::default(),
        });
        let inner = Arc::clone(&shared);
        let root = async move {
            let end = inner
                .block(&program.steps, Scope::default())
                .await
                .map(drop);
            inner.state().end.get_or_insert(end);
        };
        Self {
            shared,
            root: Some(root.boxed()),
        }
    }

    /// Continues as far as possible, and returns the new requests. It blocks while an expression
    /// reads a file.
    pub fn advance(&mut self) -> Vec<Request> {
        let flag = Arc::new(WakeFlag(AtomicBool::new(true)));
        let waker = Waker::from(Arc::clone(&flag));
        while let Some(root) = self.root.as_mut()
            && flag.0.swap(false, Ordering::Relaxed)
        {
            if root.poll_unpin(&mut Context::from_waker(&waker)) == Poll::Ready(())
                || self.end().is_some()
            {
                self.root = None;
                self.shared.state().requests.clear();
            }
        }
        std::mem::take(&mut self.shared.state().requests)
    }

    /// Gives a call its result, or the reason why it failed. An id that is not open is ignored.
    pub fn finish(&mut self, id: &str, outcome: Result<Value, Failure>) {
        let waiting = self.shared.state().calls.remove(id);
        if let Some(waiting) = waiting {
            drop(waiting.send(outcome));
        }
    }

    /// Decides how to continue after a failure. An id that is not open is ignored.
    pub fn decide(&mut self, id: &str, decision: Decision) {
        let waiting = self.shared.state().failures.remove(id);
        if let Some(waiting) = waiting {
            waiting.send(decision).unwrap_or_default();
        }
    }

    /// Returns why an expression cannot read a file. Its step does not fail, but waits for
    /// [`Self::read_again`].
    pub fn unreadable(&self) -> Option<Failure> {
        self.shared
            .state()
            .unreadable
            .first()
            .map(|(failure, _)| failure.clone())
    }

    /// Lets the next [`Self::advance`] repeat the expressions that could not read a file.
    pub fn read_again(&mut self) {
        let waiting = std::mem::take(&mut self.shared.state().unreadable);
        for (_, waiting) in waiting {
            let _ = waiting.send(());
        }
    }

    /// Returns `None` until the program has ended. An error means that it has reached a limit and
    /// cannot be resumed.
    pub fn end(&self) -> Option<Result<(), Failure>> {
        self.shared.state().end.clone()
    }

    /// Returns the progress of the steps that have started, by path.
    pub fn progress(&self) -> BTreeMap<String, StepProgress> {
        self.shared.state().progress.clone()
    }

    /// Returns the result of a finished step that is not inside a block.
    pub fn result(&self, name: &str) -> Option<Value> {
        self.shared.state().results.get(name).cloned()
    }

    pub fn observer(&self) -> Observer {
        Observer(Arc::clone(&self.shared))
    }
}

impl Observer {
    /// See [`Interpreter::progress`].
    pub fn progress(&self) -> BTreeMap<String, StepProgress> {
        self.0.state().progress.clone()
    }

    /// Returns the results of the finished steps that are not inside a block.
    pub fn results(&self) -> Fields {
        self.0.state().results.clone()
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}
