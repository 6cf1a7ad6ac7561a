//! What a subscriber does at T, and how the outcome is reported.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::Arc;

use mesh30k_agents::one_line;
use mesh30k_api::subscribers::ReportState;
use mesh30k_api::work::FailRequest;
use mesh30k_runtime::clock::wall_us;
use mesh30k_types::output::Exit;

use super::attempt::Attempt;
use super::gate::{Gate, NoStart};
use super::person::Person;
use super::program::{EventTarget, Program, last_line};

/// The exit code with which a program states a conflict: `EX_TEMPFAIL` of sysexits.h.
const CONFLICT_EXIT_CODE: i32 = 75;

/// What acts on an agent's events.
pub enum Actor {
    Program(Program),
    Person(Arc<Person>),
}

/// One progress report about an event, without the event's and the agent's ids.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) state: ReportState,
    pub(super) started_us: Option<i64>,
    pub(super) text: Option<String>,
}

impl Step {
    pub(super) const fn new(state: ReportState) -> Self {
        Self {
            state,
            started_us: None,
            text: None,
        }
    }

    pub(super) fn with_reason(state: ReportState, reason: &str) -> Self {
        Self {
            text: Some(one_line(reason)),
            ..Self::new(state)
        }
    }

    pub(super) fn failed(reason: &str) -> Self {
        Self::with_reason(ReportState::Failed, reason)
    }

    fn of_exit(status: ExitStatus, stderr: &[u8]) -> Self {
        let line = last_line(stderr);
        let end = match (status.code(), status.signal().map(u8::try_from)) {
            (Some(0), _) => return Self::new(ReportState::Done),
            (Some(CONFLICT_EXIT_CODE), _) => {
                return Self {
                    text: line,
                    ..Self::new(ReportState::Conflict)
                };
            }
            (Some(code), _) => format!("exited with code {code}"),
            (None, Some(Ok(signal))) => Exit::Signal(signal).to_string(),
            (None, _) => format!("ended with {status}"),
        };

        match line {
            Some(line) => Self::failed(&format!("the program {end}: {line}")),
            None => Self::failed(&format!("the program {end}")),
        }
    }

    /// Combines an actor's result with the reason why its gate did not open. That reason wins,
    /// unless the actor itself failed first.
    pub(super) fn without_start(self, why: &NoStart) -> Self {
        match why {
            NoStart::Cancelled => Self::new(ReportState::Cancelled),
            NoStart::Late { .. } => Self::with_reason(ReportState::WokeLate, &why.to_string()),
            NoStart::Ended if self.state != ReportState::Done => self,
            NoStart::Ended | NoStart::Failed(_) => Self::failed(&why.to_string()),
        }
    }
}

impl Actor {
    /// Returns whether the action starts when the gate opens. A person acts only by responding.
    pub(super) const fn starts_at_gate(&self) -> bool {
        matches!(self, Self::Program(_))
    }

    /// Prepares, waits at the gate, and acts. Returns the last step.
    pub(super) fn act(
        &self,
        event: EventTarget,
        payload: &[u8],
        attempt: &Attempt,
        gate: Gate,
    ) -> Step {
        let failed = |failure: FailRequest| Step::failed(&failure.reason);
        match self {
            Self::Program(program) => match program.act(event, payload, attempt, gate) {
                Ok((status, stderr)) => Step::of_exit(status, &stderr),
                Err(failure) => failed(failure),
            },
            Self::Person(person) => match person.confirm(payload, attempt, gate) {
                Ok(None) => Step {
                    started_us: Some(wall_us()),
                    ..Step::new(ReportState::Done)
                },
                Ok(Some(objection)) => Step::with_reason(ReportState::Conflict, &objection),
                Err(failure) => failed(failure),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_decides_the_outcome() {
        let step =
            |code: i32| Step::of_exit(ExitStatus::from_raw(code << 8), b"first\nlens in use\n");
        assert_eq!(step(0), Step::new(ReportState::Done));
        assert_eq!(
            step(75),
            Step::with_reason(ReportState::Conflict, "lens in use")
        );
        assert_eq!(
            step(3),
            Step::failed("the program exited with code 3: lens in use")
        );
        assert_eq!(
            Step::of_exit(ExitStatus::from_raw(9), b""),
            Step::failed("the program was killed by SIGKILL")
        );
    }

    #[test]
    fn success_needs_an_observed_start() {
        assert_eq!(
            Step::new(ReportState::Done)
                .without_start(&NoStart::Ended)
                .state,
            ReportState::Failed
        );
    }
}
