//! The state machine of one run on its host.

use mesh30k_ledger::types::{AccountId, TimeMs, Uftns};
use mesh30k_payments::Credit;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;

use crate::run::protocol::{Started, Status};

/// Who pays for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Billing {
    /// The host is the requester. No limit of the table applies.
    Own,
    Free,
    Paid {
        /// The account of the requester's node, whose credit the result takes.
        account: AccountId,
        /// The highest price that the requester pays.
        limit: Uftns,
        /// True for a WASI job, and false for a call to an attached agent.
        is_job: bool,
    },
}

/// What the table must know about an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    pub billing: Billing,
    /// The named token that submitted the task on the requester's node.
    pub token: Option<AgentName>,
    /// The memory of the decoded arguments and environment.
    pub argument_bytes: usize,
    /// True if the run prepares everything, and then waits for a start time.
    pub is_held: bool,
}

/// What the execution of a run reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunEvent {
    /// The run has its resources, and can no longer be withdrawn.
    Running,
    /// The job has used about this much fuel.
    Progress {
        fuel: u64,
    },
    /// The job has a new checkpoint, or a warning about one.
    Checkpointed,
    /// The held run needs only its start time.
    Ready,
    /// The held run has started.
    Started(Started),
    /// The job has paused at this price limit, and needs one of at least `least`.
    Unfunded {
        limit: Uftns,
        least: Uftns,
    },
    /// The program has ended, and left an output archive of this size.
    Finished {
        output_bytes: u64,
        price: Uftns,
    },
    Failed(Failure),
    Withdrawn,
}

/// The states of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    Queued,
    Running {
        since: TimeMs,
        fuel: u64,
        step: Step,
    },
    Finished {
        ran_ms: u64,
        output_bytes: u64,
        price: Uftns,
        delivery: Delivery,
    },
    Failed(Failure),
    Withdrawn,
}

/// What a run does while it has its resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Working,
    /// A held run waits for its start.
    Ready,
    /// A paid job has paused, and needs a limit of at least this amount.
    Unfunded(Uftns),
}

/// Whether a result can be handed out. Only a paid one has to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Withheld,
    Open,
}

/// The optional common start of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    None,
    AwaitsTime,
    Scheduled,
    Started(Started),
}

/// One run in the table.
#[derive(Debug)]
pub(super) struct RunEntry {
    pub(super) serial: u64,
    pub(super) terms: Terms,
    pub(super) state: State,
    pub(super) hold: Hold,
    pub(super) checkpoint_version: u32,
    /// When a run that has ended is removed.
    pub(super) expires: Option<TimeMs>,
    pub(super) attention: Attention,
}

/// Whether the requester's current session follows a run, by having sent a command for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attention {
    /// The session follows the run, whose latest change has this version.
    Followed { version: u64 },
    /// Only an earlier session followed the run. That session was last heard at this time.
    Ignored { since: TimeMs },
}

impl Billing {
    /// Returns the price limit of a paid run.
    pub const fn limit(self) -> Option<Uftns> {
        if let Self::Paid { limit, .. } = self {
            Some(limit)
        } else {
            None
        }
    }

    /// Returns the state of a run that has just finished.
    pub(super) const fn finished(self, ran_ms: u64, output_bytes: u64, price: Uftns) -> State {
        let delivery = match self {
            Self::Paid { .. } => Delivery::Withheld,
            Self::Own | Self::Free => Delivery::Open,
        };
        State::Finished {
            ran_ms,
            output_bytes,
            price,
            delivery,
        }
    }
}

impl RunEntry {
    /// Applies an event. Returns `false` if it does not fit the state, and so changes nothing.
    pub(super) fn apply(&mut self, event: RunEvent, now: TimeMs) -> bool {
        let billing = self.terms.billing;
        match (&mut self.state, event) {
            (State::Failed(_) | State::Withdrawn, _) => return false,
            // The event is stale: the price limit was raised after the job had paused.
            (_, RunEvent::Unfunded { limit, .. }) if Some(limit) != billing.limit() => {
                return false;
            }

            (State::Queued, RunEvent::Running) => {
                self.state = State::Running {
                    since: now,
                    fuel: 0,
                    step: Step::Working,
                };
            }
            (State::Queued, RunEvent::Withdrawn) => self.state = State::Withdrawn,

            (State::Running { fuel, .. }, RunEvent::Progress { fuel: used }) => *fuel = used,
            (State::Running { .. }, RunEvent::Checkpointed) => {
                self.checkpoint_version = self.checkpoint_version.wrapping_add(1);
            }
            (State::Running { step, .. }, RunEvent::Ready) => *step = Step::Ready,
            (State::Running { step, .. }, RunEvent::Started(start)) => {
                if *step == Step::Ready {
                    *step = Step::Working;
                }
                self.hold = Hold::Started(start);
            }
            (State::Running { step, .. }, RunEvent::Unfunded { least, .. }) => {
                *step = Step::Unfunded(least)
            }

            (
                State::Queued | State::Running { .. },
                RunEvent::Finished {
                    output_bytes,
                    price,
                },
            ) => {
                self.state = billing.finished(self.running_ms(now), output_bytes, price);
            }

            (_, RunEvent::Failed(failure)) => self.state = State::Failed(failure),
            _ => return false,
        }
        true
    }

    /// Delivers a withheld result if its order and its requester's credit cover the price. Returns
    /// whether it did.
    pub(super) fn deliver_on_credit(&mut self, credit: &mut Credit, now: TimeMs) -> bool {
        let Billing::Paid { account, limit, .. } = self.terms.billing else {
            return false;
        };
        let Some(price) = self.withheld_price() else {
            return false;
        };
        if price > limit.min(credit.available(&account)) {
            return false;
        }
        credit.charge(account, price, now);
        self.deliver();
        true
    }

    /// Returns the price of a result that is not delivered yet.
    pub(super) const fn withheld_price(&self) -> Option<Uftns> {
        match self.state {
            State::Finished {
                price,
                delivery: Delivery::Withheld,
                ..
            } => Some(price),
            _ => None,
        }
    }

    pub(super) const fn deliver(&mut self) {
        if let State::Finished { delivery, .. } = &mut self.state {
            *delivery = Delivery::Open;
        }
    }

    /// Replaces the price limit of a paid run. Returns `false` if it has that already, or no longer
    /// needs one.
    pub(super) fn amend(&mut self, new: Uftns) -> bool {
        let Billing::Paid { limit, .. } = &mut self.terms.billing else {
            return false;
        };
        if std::mem::replace(limit, new) == new {
            return false;
        }
        match &mut self.state {
            State::Running {
                step: step @ Step::Unfunded(_),
                ..
            } => *step = Step::Working,
            State::Queued | State::Running { .. } | State::Finished { .. } => {}
            State::Failed(_) | State::Withdrawn => return false,
        }
        true
    }

    /// Returns what the requester sees. `result` stands for the delivery.
    pub(super) fn status<D>(&self, result: D, now: TimeMs) -> Status<D> {
        let running_ms = self.running_ms(now);
        let limit = self.terms.billing.limit();
        match self.state {
            State::Queued => Status::Queued,
            State::Running {
                step: Step::Working,
                fuel,
                ..
            } => Status::Running { running_ms, fuel },
            State::Running {
                step: Step::Ready, ..
            } => Status::Ready,
            State::Running {
                step: Step::Unfunded(least),
                ..
            } => Status::NeedsFunds(least),
            State::Finished { price, .. } if limit.is_some_and(|limit| price > limit) => {
                Status::NeedsFunds(price)
            }
            State::Finished {
                delivery: Delivery::Withheld,
                ..
            } => Status::Withheld(result),
            State::Finished {
                delivery: Delivery::Open,
                ..
            } => Status::Finished(result),
            State::Failed(ref failure) => Status::Failed(failure.clone()),
            State::Withdrawn => Status::Withdrawn,
        }
    }

    pub(super) const fn running_ms(&self, now: TimeMs) -> u64 {
        match self.state {
            State::Running { since, .. } => now.since_ms(since),
            State::Finished { ran_ms, .. } => ran_ms,
            State::Queued | State::Failed(_) | State::Withdrawn => 0,
        }
    }

    pub(super) const fn is_in_progress(&self) -> bool {
        matches!(self.state, State::Queued | State::Running { .. })
    }

    /// Returns whether the run only waits or works, so that its requester has nothing to do.
    pub(super) const fn is_under_way(&self) -> bool {
        matches!(
            self.state,
            State::Queued
                | State::Running {
                    step: Step::Working,
                    ..
                }
        )
    }

    pub(super) const fn is_paid(&self) -> bool {
        matches!(self.terms.billing, Billing::Paid { .. })
    }

    pub(super) const fn output_bytes(&self) -> u64 {
        if let State::Finished { output_bytes, .. } = self.state {
            output_bytes
        } else {
            0
        }
    }
}
