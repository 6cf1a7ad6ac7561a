//! Runs the [`Backlog`](mesh30k_tasks_core::backlog::Backlog): admits tasks, and starts their
//! drivers in turn.
//!
//! One loop owns the waiting tasks. Clients and drivers reach it through the [`BacklogHandle`].

mod holdings;
mod reservation;
mod service;

use std::sync::Arc;

use mesh30k_blobs::BlobLease;
use mesh30k_home::tokens::TokenId;
use mesh30k_tasks_core::backlog::{Class, Occupancy, ProbationHandle, QueueFull, Turn, Weight};
use mesh30k_tasks_core::record::Submission;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

pub(super) use self::reservation::HeldReservation;
pub(super) use self::service::run;
use super::survey::Survey;
use super::task::Task;
use crate::gate;

/// Admits tasks, and sends commands to the backlog's loop.
#[derive(Clone)]
pub(super) struct BacklogHandle {
    commands: mpsc::UnboundedSender<Command>,
    occupancy: Arc<Mutex<Occupancy>>,
    /// The loop holds this while it starts tasks.
    starting: Arc<tokio::sync::Mutex<()>>,
    /// Serialises the pauses, so that the loop never waits for more than one.
    pausing: Arc<tokio::sync::Mutex<()>>,
}

/// The loop's end of a [`BacklogHandle`].
pub(super) struct Commands(mpsc::UnboundedReceiver<Command>);

/// Tasks are identified by their sequence numbers.
enum Command {
    Push(Task, Admission),
    Resumed(Task),
    Cancel(u64),
    Running(u64),
    Placed(u64, Box<Class>),
    Ended(u64, Box<Class>),
}

/// Counts an unsettled task towards the limits of the queue, until it is dropped.
pub(super) struct Admission {
    /// Keeps the task's inputs in the blob store.
    pub(super) inputs: Vec<BlobLease>,
    weight: Weight,
    backlog: BacklogHandle,
}

/// What the backlog gives the driver of a task, and how the driver reports back. Dropping it ends
/// the turn.
pub(super) struct HeldTurn {
    pub(super) turn: Turn,
    /// The latest survey of the task's class.
    pub(super) survey: Option<Survey>,
    pub(super) grant: Option<HeldReservation>,
    pub(super) probation: Option<ProbationHandle>,
    sequence: u64,
    class: Class,
    is_placed: bool,
    backlog: BacklogHandle,
}

impl BacklogHandle {
    #[expect(
        clippy::disallowed_methods,
        reason = "admission limits the tasks, and each sends only a few commands"
    )]
    pub(super) fn new() -> (Self, Commands) {
        let (commands, receiver) = mpsc::unbounded_channel();
        (
            Self {
                commands,
                occupancy: Arc::default(),
                starting: Arc::default(),
                pausing: Arc::default(),
            },
            Commands(receiver),
        )
    }

    /// Admits a new or retried task, unless the queue is full.
    pub(super) fn admit(
        &self,
        submission: &Submission,
        inputs: Vec<BlobLease>,
    ) -> Result<Admission, QueueFull> {
        let weight = Weight::of(submission, size_of_val(inputs.as_slice()));
        let mut occupancy = self.occupancy();
        occupancy.check(weight)?;
        occupancy.add(weight);
        Ok(Admission {
            inputs,
            weight,
            backlog: self.clone(),
        })
    }

    /// Returns the number of a token's unsettled WASI programs.
    pub(super) fn programs_of(&self, token: TokenId) -> usize {
        self.occupancy().programs_of(token)
    }

    /// Admits a task that was accepted before a restart, whatever the limits.
    pub(super) fn readmit(&self, submission: &Submission, inputs: Vec<BlobLease>) -> Admission {
        let weight = Weight::of(submission, size_of_val(inputs.as_slice()));
        self.occupancy().add(weight);
        Admission {
            inputs,
            weight,
            backlog: self.clone(),
        }
    }

    pub(super) fn push(&self, task: Task, admission: Admission) {
        self.send(Command::Push(task, admission));
    }

    /// Restores the turn that a task had before a restart.
    pub(super) fn resume(&self, task: &Task) -> HeldTurn {
        let submission = &task.0.task.submission();
        self.send(Command::Resumed(task.clone()));
        HeldTurn {
            turn: Turn::Resumed,
            survey: None,
            grant: None,
            probation: None,
            sequence: submission.sequence,
            class: Class::of(submission),
            is_placed: false,
            backlog: self.clone(),
        }
    }

    /// Starts the driver of a cancelled task if it is waiting, so that it ends and is settled.
    pub(super) fn on_cancelled(&self, sequence: u64) {
        self.send(Command::Cancel(sequence));
    }

    /// Runs `work` while the backlog starts no task. Every caller waits meanwhile, so `work` is
    /// exempt from the API's [`gate`].
    pub(super) async fn paused<T>(&self, work: impl Future<Output = T>) -> T {
        let _pausing = self.pausing.lock().await;
        let _paused = self.starting.lock().await;
        gate::exempt(work).await
    }

    fn send(&self, command: Command) {
        // The loop ends only with the node, and the next start rebuilds the backlog from the
        // journals.
        drop(self.commands.send(command));
    }

    fn occupancy(&self) -> MutexGuard<'_, Occupancy> {
        self.occupancy.lock()
    }
}

impl Admission {
    /// Keeps more inputs, unless their leases exceed the memory of the queue.
    pub(super) fn add_inputs(&mut self, inputs: Vec<BlobLease>) -> Result<(), QueueFull> {
        let bytes = self
            .weight
            .bytes
            .saturating_add(size_of_val(inputs.as_slice()) as u64);
        let mut occupancy = self.backlog.occupancy();
        occupancy.remove(self.weight);
        let fits = occupancy.check(Weight {
            bytes,
            ..self.weight
        });
        if fits.is_ok() {
            self.weight.bytes = bytes;
            self.inputs.extend(inputs);
        }
        occupancy.add(self.weight);
        fits
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.backlog.occupancy().remove(self.weight);
    }
}

impl HeldTurn {
    pub(super) fn on_running(&self) {
        self.backlog.send(Command::Running(self.sequence));
    }

    /// Ends the turn of a task that has ended, so that the next task of its class can start. A paid
    /// task keeps its turn, because it may still owe money.
    pub(super) fn keep_if_paid(self) -> Option<Self> {
        (self.turn == Turn::Paid).then_some(self)
    }

    /// Lets the next task of the class start, the first time that `is_placed` returns `true`.
    pub(super) fn pass_on_if(&mut self, is_placed: impl FnOnce() -> bool) {
        if !self.is_placed && is_placed() {
            self.is_placed = true;
            self.backlog
                .send(Command::Placed(self.sequence, Box::new(self.class)));
        }
    }
}

impl Drop for HeldTurn {
    fn drop(&mut self) {
        self.backlog
            .send(Command::Ended(self.sequence, Box::new(self.class)));
    }
}
