//! The phases of one attached agent in one action.

use mesh30k_ledger::types::AgentId;
use mesh30k_types::time::MeshTimeUs;
use tracing::debug;

use super::super::report::{Report, ReportState};
use super::sessions::{Instruction, SessionId};
use super::{Handler, HostTime, Progress};
use crate::event::{Miss, MissReason};

/// A reported start may be this far ahead of the host's clock, to allow for rounding and for
/// corrections of mesh time.
const AHEAD_MAX_US: i64 = 50_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// It is too early to prepare, or the context has not arrived.
    #[default]
    Scheduled,
    /// The agent has no handler, and waits for its context switch.
    AwaitingSwitch,
    /// The next session that polls with the agent's token is told to prepare.
    Offered,
    Preparing {
        since: MeshTimeUs,
    },
    Ready,
    /// The program was told to go at time `go_sent_at`. `at_us` was T on the wall clock then.
    Going {
        go_sent_at: MeshTimeUs,
        at_us: i64,
    },
    Running,
    Over,
}

/// A consequence of a change of phase.
pub(super) enum Effect {
    Observed(Progress),
    Tell(SessionId, Instruction),
}

#[derive(Debug, Default)]
pub(super) struct Participant {
    phase: Phase,
    /// The only process that may act for the agent. It is set once.
    session: Option<SessionId>,
    /// Whether the host has reported that the program is silent in this phase. A later report still
    /// counts.
    is_silent: bool,
    /// Why the host withdrew its go. It becomes the miss only if the program confirms that it did
    /// not act.
    withdrawn: Option<Miss>,
    /// Why the context was not switched. The action then fails even if the program succeeds.
    switch_failure: Option<Miss>,
}

impl Participant {
    pub(super) fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    pub(super) fn admit(
        &mut self,
        admission: impl FnOnce() -> Result<Handler, Miss>,
    ) -> Vec<Effect> {
        if self.phase != Phase::Scheduled {
            return Vec::new();
        }
        match admission() {
            Ok(Handler::Program { .. }) => {
                self.phase = Phase::Offered;
                Vec::new()
            }
            Ok(Handler::SwitchOnly) => {
                self.enter(Phase::AwaitingSwitch, Progress::Ready { took_us: None })
            }
            Err(miss) => self.miss(miss),
        }
    }

    /// Handles an open poll before T, by a session that has the agent's token. A go is for
    /// `guard_us` after T.
    pub(super) fn on_poll(
        &mut self,
        now: HostTime,
        target: MeshTimeUs,
        session: SessionId,
        is_go_due: bool,
        guard_us: u32,
    ) -> Vec<Effect> {
        let at_us = now.wall_at(target);
        match self.phase {
            Phase::Offered => {
                self.phase = Phase::Preparing { since: now.mesh };
                self.session = Some(session);
                vec![
                    Effect::Tell(session, Instruction::Prepare { at_us }),
                    Effect::Observed(Progress::Received),
                ]
            }
            Phase::Ready if self.session == Some(session) && is_go_due => {
                self.phase = Phase::Going {
                    go_sent_at: now.mesh,
                    at_us,
                };
                let at_us = at_us.saturating_add(guard_us.into());
                vec![Effect::Tell(session, Instruction::Go { at_us })]
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn on_report(
        &mut self,
        now: MeshTimeUs,
        target: MeshTimeUs,
        session: SessionId,
        report: &Report,
    ) -> Vec<Effect> {
        if self.session == Some(session) && report.state == ReportState::Ready && now >= target {
            let _span = report.event.span().entered();
            debug!(agent = %report.agent, late_us = now.since_us(target), "program reported ready after T");
        }

        if self.session != Some(session) || self.is_over() {
            return Vec::new();
        }

        let mut effects = self.on_start(now, target, report);
        let miss = |reason| Miss::new(reason, report.text.as_deref().unwrap_or(""));
        effects.extend(match (self.phase, report.state) {
            (Phase::Preparing { since }, ReportState::Ready) if now < target => {
                let took_us = u64::try_from(now.since_us(since)).ok();
                self.enter(Phase::Ready, Progress::Ready { took_us })
            }
            (Phase::Running, ReportState::Done) => {
                let end = match self.switch_failure.take() {
                    Some(miss) => Progress::Missed(miss),
                    None => Progress::Finished,
                };
                self.enter(Phase::Over, end)
            }
            (Phase::Over, _)
            | (_, ReportState::Ready | ReportState::Started | ReportState::Done) => Vec::new(),
            (Phase::Running, ReportState::WokeLate | ReportState::Cancelled) => Vec::new(),
            // A plain program states a conflict with its exit code, so only after its start.
            (_, ReportState::Conflict) => self.miss(miss(MissReason::Conflict)),
            (Phase::Running, _) | (_, ReportState::Failed) => self.miss(miss(MissReason::Failed)),
            (_, ReportState::Refused) => self.miss(miss(MissReason::Refused)),
            (_, ReportState::WokeLate) => self.miss(miss(MissReason::WokeLate)),
            (_, ReportState::Cancelled) => {
                let why = self
                    .withdrawn
                    .take()
                    .unwrap_or_else(|| miss(MissReason::Cancelled));
                self.miss(why)
            }
        });
        effects
    }

    /// Handles a report's claim that the action started. The start must lie between the go notice
    /// and the report.
    fn on_start(&mut self, now: MeshTimeUs, target: MeshTimeUs, report: &Report) -> Vec<Effect> {
        let claims_start = report.state.requires_start() || report.started_us.is_some();
        if !claims_start || self.phase == Phase::Running {
            return Vec::new();
        }
        let Phase::Going { go_sent_at, at_us } = self.phase else {
            return self.stop(Miss::new(
                MissReason::NoAnswer,
                "its program reported a start before it was told to go",
            ));
        };

        let started = report
            .started_us
            .map(|started_us| target.plus_us(started_us.saturating_sub(at_us)));
        match started.filter(|started| (go_sent_at..=now.plus_us(AHEAD_MAX_US)).contains(started)) {
            Some(started) => self.enter(Phase::Running, Progress::Started(started)),
            None => self.miss(Miss::new(
                MissReason::NoAnswer,
                "its program reported an impossible start time",
            )),
        }
    }

    /// Prevents the action if that is still possible.
    pub(super) fn stop(&mut self, why: Miss) -> Vec<Effect> {
        let mut effects = match self.phase {
            Phase::Going { .. } if self.withdrawn.is_none() => {
                self.withdrawn = Some(why);
                Vec::new()
            }
            Phase::Going { .. } | Phase::Running | Phase::Over => return Vec::new(),
            // Report the missing program instead of the cancellation, because it may have caused
            // the cancellation.
            Phase::Offered if why.reason == MissReason::Cancelled => self.miss(no_program()),
            _ => self.miss(why),
        };
        effects.extend(
            self.session
                .map(|session| Effect::Tell(session, Instruction::Cancel)),
        );
        effects
    }

    /// Switches the agent's context at T, unless the agent has dropped out.
    pub(super) fn switch(
        &mut self,
        switch: impl FnOnce() -> Result<MeshTimeUs, Miss>,
    ) -> Vec<Effect> {
        match self.phase {
            Phase::AwaitingSwitch => match switch() {
                Ok(at) => {
                    self.phase = Phase::Over;
                    vec![
                        Effect::Observed(Progress::Started(at)),
                        Effect::Observed(Progress::Finished),
                    ]
                }
                Err(miss) => self.miss(miss),
            },
            Phase::Going { .. } | Phase::Running => {
                let failure = self.withdrawn.clone().or_else(|| switch().err());
                self.switch_failure = failure.map(|why| {
                    Miss::new(MissReason::Failed, format!("context not switched: {why}"))
                });
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// Ends the participation at T, unless the program was told to go.
    pub(super) fn on_target(&mut self, agent: AgentId, target: MeshTimeUs) -> Vec<Effect> {
        match self.phase {
            Phase::Offered => self.stop(no_program()),
            // The program may be slow, or it may have died between two polls, which breaks no
            // connection.
            Phase::Preparing { since } => {
                debug!(%agent, had_us = target.since_us(since), "program is still preparing at T");
                self.stop(Miss::new(
                    MissReason::NotReady,
                    "its program did not report that it was ready",
                ))
            }
            Phase::Ready => self.stop(Miss::new(
                MissReason::NoProgram,
                "its program could not be told to go in time",
            )),
            _ => Vec::new(),
        }
    }

    pub(super) fn on_session_end(&mut self, session: SessionId) -> Vec<Effect> {
        if self.session != Some(session) || self.is_over() {
            return Vec::new();
        }
        match self.phase {
            Phase::Going { .. } => {
                self.on_silence("its program disconnected after it was told to go")
            }
            Phase::Running => self.on_silence("its program disconnected during the action"),
            _ => self.miss(Miss::new(
                MissReason::NoProgram,
                "its program disconnected before it was told to go",
            )),
        }
    }

    /// Stops waiting for a start. An action that is still running has neither failed nor finished.
    pub(super) fn on_expiry(&mut self) -> Vec<Effect> {
        match self.phase {
            Phase::Going { .. } => self.on_silence("its program did not report"),
            _ => Vec::new(),
        }
    }

    fn on_silence(&mut self, text: &str) -> Vec<Effect> {
        if std::mem::replace(&mut self.is_silent, true) {
            return Vec::new();
        }
        vec![Effect::Observed(Progress::Missed(Miss::new(
            MissReason::NoAnswer,
            text,
        )))]
    }

    fn miss(&mut self, miss: Miss) -> Vec<Effect> {
        self.enter(Phase::Over, Progress::Missed(miss))
    }

    fn enter(&mut self, phase: Phase, progress: Progress) -> Vec<Effect> {
        self.phase = phase;
        self.is_silent = false;
        vec![Effect::Observed(progress)]
    }
}

fn no_program() -> Miss {
    Miss::new(MissReason::NoProgram, "no program polled for its events")
}
