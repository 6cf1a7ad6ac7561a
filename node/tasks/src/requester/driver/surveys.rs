//! How a driver learns about hosts: first from the backlog, and then from its own surveys while a
//! part needs one.

use mesh30k_ledger::types::TimeMs;
use mesh30k_membership_core::registry::Breadth;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::backlog::Turn;

use super::DriverLoop;
use super::effects::Step;
use crate::requester::shared_task::SharedTask;
use crate::requester::survey::{Survey, Surveyor};

/// The state of a task's own surveys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Surveys {
    /// No survey has answered yet.
    First,
    Due(TimeMs, Breadth),
    InProgress,
}

impl DriverLoop<'_> {
    /// Places the first parts with the survey of the task's class, or else starts the first survey.
    pub(super) fn begin(&mut self) {
        if let Some(probation) = self.turn.as_mut().and_then(|held| held.probation.take()) {
            self.driver.dispatcher.share_probation(probation);
        }

        let inherited = self
            .turn
            .as_mut()
            .and_then(|held| Some((held.turn, held.survey.take()?)));
        let Some((turn, survey)) = inherited else {
            self.start_survey(Breadth::Narrow);
            return;
        };

        match turn {
            Turn::Granted { on, .. } => self.driver.dispatcher.on_granted(on),
            Turn::Probe { since } => self.driver.dispatcher.on_hostless(since),
            Turn::Paid | Turn::Resumed => {}
        }
        self.on_survey(survey);
    }

    pub(super) fn on_survey(&mut self, survey: Survey) {
        let at = monotonic();
        let coverage = survey.coverage();
        self.driver.on_survey(survey.targets, coverage);
        let breadth = match survey.breadth {
            None => Breadth::Narrow,
            Some(searched) if self.surveys == Surveys::First => searched,
            Some(searched) => {
                self.driver
                    .dispatcher
                    .next_breadth(searched, &self.task.record(), at)
            }
        };
        self.surveys = Surveys::Due(
            at.plus_ms(self.driver.dispatcher.survey_delay_ms(at)),
            breadth,
        );
    }

    pub(super) fn survey_if_due(&mut self) {
        let at = monotonic();
        let Surveys::Due(due, breadth) = self.surveys else {
            return;
        };
        if due <= at && !self.driver.dispatcher.skip_survey(&self.task.record(), at) {
            self.surveys = Surveys::InProgress;
            self.start_survey(breadth);
        }
    }

    /// Reports the task's start to clients and to the backlog. Once the task's parts are placed,
    /// also lets the next task of its class start.
    pub(super) fn report_start(&mut self, has_result: bool) {
        let has_started = has_result || self.driver.has_started();
        let is_gathering = self.task.record().is_gathering();
        let has_just_started = has_started && !is_gathering && self.task.mark_started();
        let Some(turn) = &mut self.turn else { return };
        if has_just_started {
            turn.on_running();
        }

        let record = self.task.record();
        let is_last_result = has_result && record.waiting().len() <= 1;
        let dispatcher = &self.driver.dispatcher;
        turn.pass_on_if(|| {
            is_last_result
                || dispatcher.is_placed(&record)
                || dispatcher.has_no_usable_host(&record)
        });
    }

    /// Starts a survey in the background. The first survey does not wait for slow hosts.
    fn start_survey(&self, breadth: Breadth) {
        let SharedTask { context, task } = self.shared.clone();
        let is_quick = self.surveys == Surveys::First;
        self.driver.effects.steps.push(Box::pin(async move {
            let surveyor = Surveyor {
                context: &context,
                submission: &task.submission(),
            };
            Step::Surveyed(surveyor.survey(is_quick, breadth).await)
        }));
    }
}
