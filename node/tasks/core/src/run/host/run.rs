//! The state machine of one run on its host.

use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;

use crate::run::protocol::{Funds, Started, Status};

/// Who pays for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Billing {
    /// The host is the requester. No limit of the table applies.
    Own,
    Free,
    /// `is_job` is true for a WASI job, and false for a call to an attached agent.
    Paid {
        funds: Funds,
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
    /// The limit of these funds does not cover the job so far, or the result. It must be at least
    /// `least`.
    Unfunded {
        funds: Funds,
        least: Uftns,
    },
    /// The program has ended, and left an output archive of this size.
    Finished {
        output_bytes: u64,
    },
    /// The result is encrypted and signed for these funds.
    Sealed(Funds),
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
    Sealing,
    Unfunded(Uftns),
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
pub(super) struct Run {
    pub(super) serial: u64,
    pub(super) terms: Terms,
    pub(super) state: State,
    pub(super) hold: Hold,
    pub(super) checkpoint_version: u32,
    /// When a run that has ended is removed.
    pub(super) expires: Option<TimeMs>,
    pub(super) attention: Attention,
}

/// Whether the requester's current session has named a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attention {
    /// It has. The run's latest change has this version.
    Followed { version: u64 },
    /// Only an earlier session has, which was last heard at this time.
    Ignored { since: TimeMs },
}

impl Billing {
    /// Returns the funds of a paid run.
    pub const fn funds(self) -> Option<Funds> {
        if let Self::Paid { funds, .. } = self {
            Some(funds)
        } else {
            None
        }
    }
}

impl Run {
    /// Applies an event. Returns `false` if it does not fit the state, and so changes nothing.
    pub(super) fn apply(&mut self, event: RunEvent, now: TimeMs) -> bool {
        let funds = self.terms.billing.funds();
        match (&mut self.state, event) {
            (State::Failed(_) | State::Withdrawn, _) => return false,
            // An event about earlier funds was overtaken by an amendment.
            (_, RunEvent::Unfunded { funds: of, .. } | RunEvent::Sealed(of))
                if Some(of) != funds =>
            {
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

            (State::Queued | State::Running { .. }, RunEvent::Finished { output_bytes }) => {
                let delivery = if funds.is_some() {
                    Delivery::Sealing
                } else {
                    Delivery::Open
                };
                self.state = State::Finished {
                    ran_ms: self.running_ms(now),
                    output_bytes,
                    delivery,
                };
            }
            (State::Finished { delivery, .. }, RunEvent::Unfunded { least, .. }) => {
                *delivery = Delivery::Unfunded(least);
            }
            (State::Finished { delivery, .. }, RunEvent::Sealed(_)) => *delivery = Delivery::Open,

            (_, RunEvent::Failed(failure)) => self.state = State::Failed(failure),
            _ => return false,
        }
        true
    }

    /// Replaces the funds of a paid run. Returns `false` if it has them already, or no longer needs
    /// any.
    pub(super) fn amend(&mut self, new: Funds) -> bool {
        let Billing::Paid { funds, .. } = &mut self.terms.billing else {
            return false;
        };
        if std::mem::replace(funds, new) == new {
            return false;
        }
        match &mut self.state {
            State::Running {
                step: step @ Step::Unfunded(_),
                ..
            } => *step = Step::Working,
            State::Finished { delivery, .. } => *delivery = Delivery::Sealing,
            State::Queued | State::Running { .. } => {}
            State::Failed(_) | State::Withdrawn => return false,
        }
        true
    }

    /// Returns what the requester sees. `result` stands for the delivery.
    pub(super) fn status<D>(&self, result: D, now: TimeMs) -> Status<D> {
        let running_ms = self.running_ms(now);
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
            }
            | State::Finished {
                delivery: Delivery::Unfunded(least),
                ..
            } => Status::NeedsFunds(least),
            State::Finished {
                delivery: Delivery::Sealing,
                ..
            } => Status::Running {
                running_ms,
                fuel: u64::MAX,
            },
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
