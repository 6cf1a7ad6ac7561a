//! Runs a [`Link`] for each host that has runs of this node: sends its requests, and tells each
//! task which of its runs have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::driver::AttemptId;
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::run::{
    Applied, CallError, Changes, Commands, Link, Plan, Request, RunCommand, Session, StartTimes,
    Superseded, Surroundings, View, Watch,
};
use mesh30k_tasks_wire::{Delivery, RunOrder, variables};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::executor::Origin;
use crate::requester::context::Context;
use crate::services::now;

/// Interval at which a link applies its timeouts.
const TICK_MS: u64 = 250;
/// Two ticks that are this far apart on the system clock mean that the machine was suspended.
const SUSPENSION_MS_MIN: u64 = 5_000;

/// The links of this node, by host.
#[derive(Default)]
pub(crate) struct Links(Mutex<State>);

#[derive(Default)]
struct State {
    links: BTreeMap<NodeId, Entry>,
    last_session: u64,
}

struct Entry {
    link: Link<Arc<Delivery>>,
    followers: BTreeMap<RunId, Follower>,
    /// Tells the link's loop that there may be a request to send.
    wake: Arc<Notify>,
}

/// The attempt that follows a run, with the run's order.
pub(crate) struct Follower {
    pub(crate) order: RunOrder,
    /// Whom the run is for, if its host is this node.
    pub(super) origin: Origin,
    pub(crate) attempt: AttemptId,
    pub(crate) changed: Arc<ChangedAttempts>,
}

/// The attempts of one task whose runs have changed since its driver last looked.
#[derive(Default)]
pub(crate) struct ChangedAttempts {
    attempts: Mutex<BTreeSet<AttemptId>>,
    added: Notify,
}

/// The outcome of a [`Request`].
enum Answer {
    Applied(Result<Result<Applied, Superseded>, CallError>),
    Changes(Result<Result<Changes<Delivery>, Superseded>, CallError>),
    StartTimes { is_answered: bool },
}

impl ChangedAttempts {
    /// Waits until an attempt may have been added.
    pub(crate) async fn added(&self) {
        self.added.notified().await;
    }

    pub(crate) fn take(&self) -> BTreeSet<AttemptId> {
        std::mem::take(&mut self.attempts.lock())
    }

    fn add(&self, attempt: AttemptId) {
        self.attempts.lock().insert(attempt);
        self.added.notify_one();
    }
}

impl Context {
    /// Orders a run. If it was ordered `age_ms` ago, before a restart, only follows it.
    pub(crate) fn order(
        self: &Arc<Self>,
        id: RunId,
        follower: Follower,
        mut plan: Plan,
        age_ms: Option<u64>,
    ) {
        let (_, on) = follower.attempt;
        plan.order_bytes += follower.order.inline_bytes();
        self.with_link(on.host, |entry| {
            entry.followers.insert(id, follower);
            match age_ms {
                Some(age_ms) => entry.link.resume(id, plan, age_ms, monotonic()),
                None => entry.link.order(id, plan, monotonic()),
            }
        });
    }

    /// Returns what is known about a run.
    pub(crate) fn view(&self, host: NodeId, id: RunId) -> Option<View<Arc<Delivery>>> {
        self.links.0.lock().links.get(&host)?.link.view(id)
    }

    /// Passes a command to the link to a host, which sends it in the background.
    pub(super) fn command(self: &Arc<Self>, host: NodeId, id: RunId, command: RunCommand) {
        self.with_link(host, |entry| {
            match command {
                RunCommand::Renew(plan) => entry.set_limit(id, plan),
                RunCommand::Release | RunCommand::Detach | RunCommand::Forget => {
                    entry.followers.remove(&id);
                }
                RunCommand::Withdraw | RunCommand::Stop | RunCommand::StartAt(_) => {}
            }
            entry.link.command(id, command, monotonic());
        });
    }

    /// Removes a run from its host, with its result.
    pub(crate) fn release(self: &Arc<Self>, host: NodeId, id: RunId) {
        self.command(host, id, RunCommand::Release);
    }

    /// Changes the link to a host. Starts one if there is none.
    fn with_link(self: &Arc<Self>, host: NodeId, change: impl FnOnce(&mut Entry)) {
        let State {
            links,
            last_session,
        } = &mut *self.links.0.lock();
        let entry = links.entry(host).or_insert_with(|| {
            // Starting from the time makes the sessions increase across restarts.
            *last_session = last_session
                .saturating_add(1)
                .max(now().0.saturating_mul(1_000));
            let wake = Arc::new(Notify::new());
            let serve = Box::pin(serve(Arc::clone(self), host, Arc::clone(&wake)));
            spawn(
                "task-link",
                self.services
                    .shutdown
                    .clone()
                    .run_until_cancelled_owned(serve),
            );
            Entry {
                link: Link::new(Session(*last_session), monotonic()),
                followers: BTreeMap::new(),
                wake,
            }
        });

        change(entry);
        entry.publish();
        entry.wake.notify_one();
    }

    /// Applies a link's timeouts.
    fn tick(&self, host: NodeId, link: &mut Link<Arc<Delivery>>) {
        let services = &self.services;
        let roster = services.ledger.reader().roster();
        if link.is_unanswered() && roster.peer_of(host).is_none() {
            return link.on_host_removed(&CallError::Unreachable(format!(
                "node {host} was removed from the mesh"
            )));
        }

        // Without a connection to any other node, the fault may be this machine's, and not the
        // host's.
        let is_isolated = link.is_unanswered()
            && !services
                .control
                .peers()
                .iter()
                .any(|it| roster.node_of(&it.peer).is_some_and(|node| node != host));

        let is_frozen = |agent| self.executor.kill_switch.is_frozen(agent);
        link.on_tick(
            Surroundings {
                is_isolated,
                is_frozen: &is_frozen,
            },
            monotonic(),
        );
    }

    /// Sends a request. One to this node goes straight to its host.
    fn send(
        self: &Arc<Self>,
        host: NodeId,
        entry: &mut Entry,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Answer> {
        let context = Arc::clone(self);
        match request {
            Request::Commands(batch) => context
                .send_commands(host, entry.with_orders(batch), timeout)
                .boxed(),
            Request::Watch(watch) => context.send_watch(host, watch, timeout).boxed(),
            Request::StartTimes(times) => context.send_start_times(host, times, timeout).boxed(),
        }
    }

    async fn send_commands(
        self: Arc<Self>,
        host: NodeId,
        batch: Commands<(RunOrder, Origin)>,
        timeout: Duration,
    ) -> Answer {
        if host == self.services.me() {
            return Answer::Applied(Ok(self.host.apply_own(batch)));
        }
        let mut batch = batch.map(|_, (order, _)| order);
        variables::share(&mut batch);
        Answer::Applied(self.call_within(host, batch, timeout).await)
    }

    async fn send_watch(self: Arc<Self>, host: NodeId, watch: Watch, timeout: Duration) -> Answer {
        if host == self.services.me() {
            return Answer::Changes(Ok(self.host.watch(host, watch).await));
        }
        Answer::Changes(self.call_within(host, watch, timeout).await)
    }

    async fn send_start_times(
        self: Arc<Self>,
        host: NodeId,
        times: StartTimes,
        timeout: Duration,
    ) -> Answer {
        if host == self.services.me() {
            self.host.set_start_times(host, times);
            return Answer::StartTimes { is_answered: true };
        }
        let answer = self.call_within(host, times, timeout).await;
        if let Err(error) = &answer {
            tracing::debug!(%host, %error, "cannot send start times");
        }
        Answer::StartTimes {
            is_answered: answer.is_ok(),
        }
    }
}

impl Entry {
    fn on_answer(&mut self, answer: Answer) {
        let at = monotonic();
        match answer {
            Answer::Applied(applied) => self.link.on_applied(applied, at),
            Answer::Changes(changes) => {
                let share = |Changes { cursor, reports }: Changes<Delivery>| {
                    let reports = reports
                        .into_iter()
                        .map(|report| report.deliver(|delivery| Ok(Arc::new(delivery))));
                    Changes {
                        cursor,
                        reports: reports.collect(),
                    }
                };
                self.link
                    .on_changes(changes.map(|changes| changes.map(share)), at);
            }
            Answer::StartTimes { is_answered } => self.link.on_start_times_sent(is_answered, at),
        }
    }

    fn publish(&mut self) {
        for id in self.link.take_changed() {
            if let Some(follower) = self.followers.get(&id) {
                follower.changed.add(follower.attempt);
            }
        }
    }

    fn set_limit(&mut self, id: RunId, plan: Plan) {
        let payment = self
            .followers
            .get_mut(&id)
            .and_then(|it| it.order.payment.as_mut());
        if let Some((payment, limit)) = payment.zip(plan.limit) {
            payment.limit = limit;
        }
    }

    /// Fills in the orders of a batch. Only the first order of a run carries inputs. If that times
    /// out on a slow connection, the host fetches them instead.
    fn with_orders(&mut self, batch: Commands<()>) -> Commands<(RunOrder, Origin)> {
        let mut commands = Vec::new();
        for (id, command) in batch.commands {
            let order = command
                .order()
                .and_then(|()| self.followers.get_mut(&id))
                .map(|follower| {
                    let inputs = std::mem::take(&mut follower.order.inputs);
                    let edits = std::mem::take(&mut follower.order.edits);
                    (
                        RunOrder {
                            inputs,
                            edits,
                            ..follower.order.clone()
                        },
                        follower.origin,
                    )
                });
            commands.extend(
                command
                    .map(|()| order)
                    .transpose()
                    .map(|command| (id, command)),
            );
        }
        Commands {
            session: batch.session,
            sequence: batch.sequence,
            commands,
        }
    }
}

/// The loop of one link. It ends, and removes the link, when that is idle.
async fn serve(context: Arc<Context>, host: NodeId, wake: Arc<Notify>) {
    let mut in_flight = FuturesUnordered::new();
    let mut answer = None;
    let mut next_tick = TimeMs(0);
    let mut ticked_on_system_clock = now();
    loop {
        let wake_at = {
            let State {
                links,
                last_session,
            } = &mut *context.links.0.lock();
            let Some(entry) = links.get_mut(&host) else {
                return;
            };

            if let Some(answer) = answer.take() {
                entry.on_answer(answer);
            }

            let at = monotonic();
            if next_tick <= at {
                // A jump of the system clock means that this machine was suspended.
                if now().0.abs_diff(ticked_on_system_clock.0) > SUSPENSION_MS_MIN {
                    entry.link.on_wake(at);
                }
                context.tick(host, &mut entry.link);
                next_tick = at.plus_ms(TICK_MS);
                ticked_on_system_clock = now();
            }

            entry.publish();
            while let Some((request, timeout_ms)) = entry.link.next_request(at) {
                in_flight.push(context.send(
                    host,
                    entry,
                    request,
                    Duration::from_millis(timeout_ms),
                ));
            }

            if entry.link.is_idle() {
                *last_session = entry.link.session().0.max(*last_session);
                links.remove(&host);
                return;
            }
            entry
                .link
                .next_retry(at)
                .map_or(next_tick, |retry| retry.min(next_tick))
        };

        tokio::select! {
            Some(arrived) = in_flight.next() => answer = Some(arrived),
            () = wake.notified() => {}
            () = sleep(Duration::from_millis(wake_at.since_ms(monotonic()))) => {}
        }
    }
}
