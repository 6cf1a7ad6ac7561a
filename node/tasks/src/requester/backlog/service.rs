//! The loop that executes the backlog's actions. It wakes only for an event or for one of the
//! backlog's timers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, BoxFuture, FutureExt as _, abortable};
use futures::stream::{FuturesUnordered, StreamExt as _};
use mesh30k_ledger::types::TimeMs;
use mesh30k_membership_core::registry::Breadth;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::backlog::{Action, Backlog, Class, Entry, Hosts, Turn};
use mesh30k_tasks_core::run::CallError;
use mesh30k_tasks_core::schedule::CandidateId;
use mesh30k_tasks_wire::ReservationId;
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::sleep;

use super::reservation::{HeldReservation, reserve_once, wait_for_grant};
use super::{Admission, Command, Commands, HeldTurn};
use crate::requester::context::Context;
use crate::requester::shared_task::SharedTask;
use crate::requester::storage::queue_state::{QueueState, SharedReason};
use crate::requester::storage::stored_task::StoredTask;
use crate::requester::survey::{Survey, Surveyor};
use crate::requester::task::Task;
use crate::services::now;

/// Interval at which the loop looks for a freeze while tasks with a timeout wait.
const FREEZE_CHECK_MS: u64 = 1_000;
/// Maximum number of hosts that a reason names.
const HOSTS_NAMED_MAX: usize = 4;

/// Something that the loop was waiting for.
enum Step {
    Surveyed(Box<(Class, Hosts, Survey)>),
    Answered(u64, Result<(), CallError>),
    Released,
}

struct Waiting {
    task: Task,
    class: Class,
    admission: Admission,
}

/// What the tasks of a class share.
#[derive(Default)]
struct Shared {
    survey: Option<Box<Survey>>,
    reason: SharedReason,
}

struct Service {
    context: Arc<Context>,
    backlog: Backlog,
    waiting: BTreeMap<u64, Waiting>,
    /// The waiting tasks that have a timeout.
    timed: BTreeSet<u64>,
    /// The freeze of the whole mesh that has stopped their timeouts.
    freeze: Option<Failure>,
    classes: BTreeMap<Class, Shared>,
    /// The open reservations by id, each with the handle that stops its polls if it is polled
    /// repeatedly.
    reservations: BTreeMap<u64, (HeldReservation, Option<AbortHandle>)>,
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
}

/// Runs the backlog until the future is dropped.
pub(in crate::requester) async fn run(context: Arc<Context>, Commands(mut commands): Commands) {
    let mut service = Service {
        context,
        // Starting from the time keeps the ids of reservations unique across restarts.
        backlog: Backlog::new(now().0 << 20),
        waiting: BTreeMap::new(),
        timed: BTreeSet::new(),
        freeze: None,
        classes: BTreeMap::new(),
        reservations: BTreeMap::new(),
        steps: FuturesUnordered::new(),
    };
    loop {
        let starting = Arc::clone(&service.context.backlog.starting)
            .lock_owned()
            .await;
        while let Ok(command) = commands.try_recv() {
            service.on_command(command);
        }
        let delay = service.act();
        drop(starting);
        tokio::select! {
            command = commands.recv() => match command {
                Some(command) => service.on_command(command),
                None => return,
            },
            Some(step) = service.steps.next() => service.on_step(step),
            () = sleep(delay) => {}
        }
    }
}

impl Service {
    /// Executes the backlog's actions, and returns the time until it has more.
    fn act(&mut self) -> Duration {
        self.follow_freeze();

        let at = monotonic();
        let mut expired = Vec::new();
        let mut started = Vec::new();
        for action in self.backlog.poll(at) {
            match action {
                Action::Survey {
                    class,
                    sequence,
                    is_quick,
                } => self.survey(class, sequence, is_quick),
                Action::Reserve {
                    reservation,
                    on,
                    sequence,
                } => self.reserve(reservation, on, sequence),
                Action::ReserveAhead {
                    reservation,
                    on,
                    sequence,
                } => self.reserve_ahead(reservation, on, sequence),
                Action::Release { reservation, .. } => _ = self.take_reservation(reservation),
                Action::Start { sequence, turn } => started.extend(self.start(sequence, turn)),
                Action::Expire { sequence } => expired.push(sequence),
            }
        }

        for class in started {
            self.prune(class);
        }
        if !expired.is_empty() {
            for sequence in expired {
                self.reconsider(sequence);
            }
            return Duration::ZERO;
        }

        let freeze_check = (!self.timed.is_empty()).then(|| at.plus_ms(FREEZE_CHECK_MS));
        let wake = self
            .backlog
            .next_wake(at)
            .into_iter()
            .chain(freeze_check)
            .min();
        match wake {
            Some(wake) => Duration::from_millis(wake.since_ms(at)),
            None => Duration::MAX,
        }
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Push(task, admission) => self.push(task, admission),
            Command::Resumed(task) => self.resume(&task.0.task),
            Command::Cancel(sequence) => self.reconsider(sequence),
            Command::Running(sequence) => self.backlog.on_running(sequence),
            Command::Placed(sequence, class) => {
                self.backlog.on_placed(sequence, monotonic());
                self.prune(*class);
            }
            Command::Ended(sequence, class) => {
                self.backlog.on_ended(sequence);
                self.prune(*class);
            }
        }
    }

    fn on_step(&mut self, step: Step) {
        match step {
            Step::Surveyed(surveyed) => {
                let (class, hosts, survey) = *surveyed;
                let was_frozen = self.freeze_of(class).is_some();
                let Some(shared) = self.classes.get_mut(&class) else {
                    return;
                };

                shared.reason.set(describe(&self.context, &hosts, &survey));
                shared.survey = Some(Box::new(survey));
                self.backlog.on_survey(class, hosts, monotonic());
                if self.freeze_of(class).is_some() != was_frozen {
                    self.record_freezes();
                }
            }
            Step::Answered(id, Ok(())) => self.backlog.on_granted(id),
            Step::Answered(id, Err(error)) => {
                tracing::debug!(%error, "a host took no reservation");
                if let Some(held) = self.take_reservation(id)
                    && matches!(error, CallError::Refused(_))
                {
                    held.mark_gone();
                }

                let is_final = matches!(
                    error,
                    CallError::Refused(Failure {
                        code: FailureCode::Declined,
                        ..
                    })
                );
                self.backlog.on_refused(id, is_final, monotonic());
            }
            Step::Released => {}
        }
    }

    /// Queues a task. If it is cancelled or has timed out, starts its driver instead, which ends
    /// it.
    fn push(&mut self, task: Task, admission: Admission) {
        let stored = &task.0.task;
        let submission = &stored.submission();
        let sequence = submission.sequence;
        let is_cancelling = stored.record().is_cancelling();
        let is_late = stored
            .record()
            .check_timeout(&stored.submission(), now())
            .is_err();
        // A journal that was restored from a backup may repeat a number.
        if is_cancelling || is_late || self.waiting.contains_key(&sequence) {
            return task.start(admission, None);
        }

        let at = monotonic();
        let class = Class::of(submission);
        let deadline = self.deadline(stored, at);
        if deadline.is_some() {
            self.timed.insert(sequence);
            stored.record_freeze(self.freeze_of(class));
        }

        let has_several_parts = stored.record().waiting().len() > 1;
        stored.set_queue_state(QueueState::Waiting(
            self.classes.entry(class).or_default().reason.clone(),
        ));
        self.backlog.push(
            Entry {
                sequence,
                class,
                has_several_parts,
                deadline,
            },
            at,
        );
        self.waiting.insert(
            sequence,
            Waiting {
                task,
                class,
                admission,
            },
        );
    }

    fn resume(&mut self, task: &StoredTask) {
        let class = Class::of(&task.submission());
        self.classes
            .entry(class)
            .or_default()
            .reason
            .set(waiting_behind(task));
        self.backlog
            .resume(task.submission().sequence, class, monotonic());
    }

    /// Ends a waiting task, or queues it again in the same place if a freeze has extended its
    /// timeout.
    fn reconsider(&mut self, sequence: u64) {
        let Some(Waiting {
            task,
            class,
            admission,
        }) = self.take(sequence)
        else {
            return;
        };
        self.backlog.remove(sequence);
        self.push(task, admission);
        self.prune(class);
    }

    /// Starts a task's driver, and returns its class.
    fn start(&mut self, sequence: u64, turn: Turn) -> Option<Class> {
        let grant = if let Turn::Granted { reservation, .. } = turn {
            self.take_reservation(reservation)
        } else {
            None
        };
        let Waiting {
            task,
            class,
            admission,
        } = self.take(sequence)?;
        tracing::debug!(task = %task.0.task.id().short(), ?turn, "a task leaves the backlog");

        let shared = self.classes.entry(class).or_default();
        let survey = shared.survey.as_deref().cloned();
        // Without a target, the survey's obstacle is the better reason.
        if self.backlog.is_held(class)
            && survey
                .as_ref()
                .is_some_and(|survey| !survey.targets.is_empty())
        {
            shared.reason.set(waiting_behind(&task.0.task));
        }

        let backlog = self.context.backlog.clone();
        let probation = self.backlog.probation_of(sequence);
        let held = HeldTurn {
            turn,
            survey,
            grant,
            probation,
            sequence,
            class,
            is_placed: false,
            backlog,
        };
        task.start(admission, Some(held));
        Some(class)
    }

    fn survey(&self, class: Class, sequence: u64, is_quick: bool) {
        let Some(waiting) = self.waiting.get(&sequence) else {
            return;
        };

        let SharedTask { context, task } = waiting.task.0.clone();
        self.steps.push(Box::pin(async move {
            let submission = &task.submission();
            let survey = Surveyor {
                context: &context,
                submission,
            }
            .survey(is_quick, Breadth::Narrow)
            .await;

            let candidates = survey
                .targets
                .iter()
                .map(|target| target.candidate)
                .collect();
            let surveyed = (candidates, &survey.coverage());
            let kind = context.services.kind();
            let hosts = Hosts::rank(
                submission,
                surveyed,
                kind,
                &context.recent_failures(),
                monotonic(),
            );
            Step::Surveyed(Box::new((class, hosts, survey)))
        }));
    }

    fn reserve(&mut self, id: u64, on: CandidateId, sequence: u64) {
        let Some(waiting) = self.waiting.get(&sequence) else {
            return;
        };
        let (answer, stop) = abortable(wait_for_grant(
            waiting.task.0.clone(),
            on,
            ReservationId(id),
        ));
        self.steps.push(
            answer
                .map(move |answer| answer.map_or(Step::Released, |it| Step::Answered(id, it)))
                .boxed(),
        );
        let held = HeldReservation::new(Arc::clone(&self.context), on, ReservationId(id));
        self.reservations.insert(id, (held, Some(stop)));
    }

    fn reserve_ahead(&mut self, id: u64, on: CandidateId, sequence: u64) {
        let Some(waiting) = self.waiting.get(&sequence) else {
            return;
        };
        tracing::debug!(sequence, host = %on.host, "ordering on an idle host before its grant");
        let answer = reserve_once(waiting.task.0.clone(), on, ReservationId(id));
        self.steps
            .push(answer.map(move |answer| Step::Answered(id, answer)).boxed());
        let held = HeldReservation::new(Arc::clone(&self.context), on, ReservationId(id));
        self.reservations.insert(id, (held, None));
    }

    fn take_reservation(&mut self, id: u64) -> Option<HeldReservation> {
        let (held, stop) = self.reservations.remove(&id)?;
        if let Some(stop) = stop {
            stop.abort();
        }
        Some(held)
    }

    fn take(&mut self, sequence: u64) -> Option<Waiting> {
        self.timed.remove(&sequence);
        self.waiting
            .remove(&sequence)
            .inspect(|waiting| waiting.task.0.task.set_queue_state(QueueState::Starting))
    }

    fn prune(&mut self, class: Class) {
        if !self.backlog.contains(class) {
            self.classes.remove(&class);
        }
    }

    /// Returns the earliest time at which a task may have exceeded its timeout.
    fn deadline(&self, task: &StoredTask, at: TimeMs) -> Option<TimeMs> {
        let remaining_ms = task
            .submission()
            .spec
            .options
            .timeout_ms?
            .saturating_sub(task.record().elapsed_ms(now()));
        let margin_ms = if task.record().is_frozen() {
            FREEZE_CHECK_MS
        } else {
            1
        };
        Some(at.plus_ms(remaining_ms).plus_ms(margin_ms))
    }

    fn follow_freeze(&mut self) {
        let was_frozen = self.freeze.is_some();
        self.freeze = self.context.executor.kill_switch.freeze_of(None);
        if self.freeze.is_some() != was_frozen {
            self.record_freezes();
        }
    }

    /// Stops the timeouts of the waiting tasks that a freeze holds up, and continues the others.
    fn record_freezes(&self) {
        let timed = self
            .timed
            .iter()
            .filter_map(|sequence| self.waiting.get(sequence));
        for Waiting { task, class, .. } in timed {
            task.0.task.record_freeze(self.freeze_of(*class));
        }
    }

    /// Returns the freeze that leaves a class no host.
    fn freeze_of(&self, class: Class) -> Option<&Failure> {
        let partial = || {
            self.classes
                .get(&class)?
                .survey
                .as_ref()
                .filter(|it| it.targets.is_empty())?
                .freeze
                .as_ref()
        };
        self.freeze.as_ref().or_else(partial)
    }
}

fn waiting_behind(task: &StoredTask) -> String {
    format!("waiting behind task {}", task.id().short())
}

/// Returns what the tasks of a class wait for.
fn describe(context: &Context, hosts: &Hosts, survey: &Survey) -> String {
    match (hosts, survey.freeze.as_ref().or(survey.obstacle.as_ref())) {
        (Hosts::Free { ranked, .. }, _) => {
            let nodes: BTreeSet<_> = ranked.iter().map(|on| on.host).collect();
            if nodes.len() > HOSTS_NAMED_MAX {
                return format!("waiting for its turn on one of {} hosts", nodes.len());
            }
            let names: Vec<_> = nodes
                .into_iter()
                .map(|node| context.name_of(node))
                .collect();
            format!("waiting for its turn on {}", names.join(" or "))
        }
        (Hosts::Paid, _) => "waiting for earlier paid tasks to end".to_owned(),
        (Hosts::None { .. }, Some(obstacle)) => format!("waiting for a host: {obstacle}"),
        (Hosts::None { .. }, None) => "waiting for a host".to_owned(),
    }
}
