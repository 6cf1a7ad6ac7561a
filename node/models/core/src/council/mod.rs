//! A council: several models that give one answer. It works in one of three [`Mode`]s.
//!
//! ```text
//! Single    the best model answers --------------------------------------------------> Single
//! Cascade   the voters answer in parallel --> a quorum agrees ------------------------> Agreed
//!                                         --> otherwise the strongest answers --------> Escalated
//! Thorough  the best answers --> the others follow, one by one, until two agree ------> Agreed
//!                            --> it has no short answer --> three drafts --> a merge -> Merged
//! ```
//!
//! An agreement counts only on a [sufficient](FinalAnswer::is_sufficient) answer, because the user
//! gets nothing but the compared text.
//!
//! Without an agreement or a stronger model, the most votes win. Equal votes are a
//! [`Outcome::Tied`]. [`choose`] picks the models and the mode from the results of a check.
//!
//! [`Council`] is the state machine. Its driver makes the calls that [`Council::poll`] asks for,
//! and reports each end to [`Council::on_ended`]. No timer ends a vote, because a slow model may be
//! healthy. Instead, a cascade asks the strongest model as well (a hedged request), and whichever
//! decides first wins.
//!
//! Source: Yue et al., "Large Language Model Cascades with Mixture of Thoughts Representations",
//! arXiv:2310.03094.

mod choice;
mod dissent;
mod prompt;
#[cfg(test)]
mod tests;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::choice::{Choice, Results, TrackRecord, choose, track_record};
pub use self::dissent::{Dissent, Outlier};
pub use self::prompt::{Role, merge_instruction, quote};
use crate::answer::{FinalAnswer, Group, tally};

/// Number of samples that a single model gives in place of several voters.
const SAMPLES: usize = 3;
/// Number of replies that a merge reads: the best model's, and one for each role.
pub const DRAFTS: usize = 1 + Role::ALL.len();
/// The hedged request to the strongest model starts after this multiple of the fastest voter's
/// latency.
const HEDGE_FACTOR: u64 = 4;
/// Minimum delay before the hedged request. It gives a voter time to load its model.
const HEDGE_MIN_MS: u64 = 30_000;
/// Delay before the hedged request if no voter has replied.
const HEDGE_SILENT_MS: u64 = 300_000;

/// The models of a council, by their indexes in the caller's list.
#[derive(Clone, Debug)]
pub struct Panel {
    /// The other models, the weakest first.
    pub voters: Vec<usize>,
    /// `None` if it is unavailable, or if nothing shows which model is the strongest.
    pub strongest: Option<usize>,
}

impl Panel {
    fn best_first(&self) -> impl Iterator<Item = usize> {
        let voters = self.voters.iter().rev().copied();
        self.strongest.into_iter().chain(voters)
    }
}

/// How a council uses its models.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One call. The other models are asked only if it fails.
    Single,
    /// The weaker models vote, and the strongest is called only if they disagree or are slow.
    Cascade,
    /// Seeks a second opinion on the strongest model's answer.
    Thorough,
}

/// What one call is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "CouncilDuty")]
pub enum Duty {
    /// Answer the unchanged request, as the only model.
    Single,
    /// Answer the request, and mark the answer.
    Vote,
    /// The same at random, as one of several samples of a model.
    Sample,
    /// Answer the request from one point of view.
    Draft(Role),
    /// Answer the unchanged request, because the voters have not decided it.
    Escalation,
    /// Write one answer from the other replies.
    Merge,
}

/// How a call has ended.
#[derive(Clone, Debug)]
pub enum Ending {
    Answered(FinalAnswer),
    /// There is a text without a final answer, for example because the token limit cut it off.
    Inconclusive,
    /// There is no text.
    Failed,
}

/// How the council came to its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "CouncilOutcome")]
pub enum Outcome {
    /// One model gave this answer, and no other has confirmed or contradicted it.
    Single,
    /// A quorum of the voters gave this answer. It has only the text that was compared.
    Agreed,
    /// The strongest model gave this answer, because the voters had not agreed.
    Escalated,
    /// The strongest model wrote this answer from the drafts.
    Merged,
    /// Too few models agree. This is the reply of the strongest, or the one with the most votes.
    Unconfirmed,
    /// No stronger model has answered, and several answers have equal votes. There is no winner.
    Tied,
    /// No model has replied.
    Failed,
}

/// The end of a council. The driver cancels the calls that are still running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub outcome: Outcome,
    /// The call whose reply is the answer. `None` for a tie or a failure.
    pub winner: Option<usize>,
}

/// What the driver must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start a call, and poll again. Calls are numbered in the order of their start, from 0.
    Call {
        model: usize,
        duty: Duty,
    },
    /// Poll again when a call ends, or at this time.
    Wait {
        until_ms: Option<u64>,
    },
    Finish(Verdict),
}

#[derive(Debug)]
struct Call {
    model: usize,
    duty: Duty,
    /// `None` while it runs.
    ending: Option<Ending>,
}

impl Call {
    const fn is_running(&self) -> bool {
        self.ending.is_none()
    }

    const fn has_text(&self) -> bool {
        matches!(
            self.ending,
            Some(Ending::Answered(_) | Ending::Inconclusive)
        )
    }

    const fn has_short_answer(&self) -> bool {
        matches!(&self.ending, Some(Ending::Answered(answer)) if answer.is_sufficient() && !answer.is_whole_reply())
    }
}

/// The state of one question. Times are milliseconds since its start.
#[derive(Debug)]
pub struct Council {
    panel: Panel,
    mode: Mode,
    calls: Vec<Call>,
    first_reply_ms: Option<u64>,
}

impl Council {
    /// Returns a council that has made no call yet. A cascade with only one model becomes
    /// [`Mode::Single`].
    pub fn new(panel: Panel, mode: Mode) -> Self {
        let mode = match mode {
            Mode::Cascade if panel.best_first().count() < 2 => Mode::Single,
            mode => mode,
        };
        Self {
            panel,
            mode,
            calls: Vec::new(),
            first_reply_ms: None,
        }
    }

    /// Records the end of a call.
    pub fn on_ended(&mut self, call: usize, ending: Ending, now_ms: u64) {
        if !matches!(ending, Ending::Failed) {
            self.first_reply_ms.get_or_insert(now_ms);
        }
        if let Some(call) = self.calls.get_mut(call) {
            call.ending = Some(ending);
        }
    }

    /// Returns the next action. A call counts as started once it has been returned.
    pub fn poll(&mut self, now_ms: u64) -> Action {
        let action = match self.mode {
            Mode::Single => self.next_of_single(),
            Mode::Cascade => self.next_of_cascade(now_ms),
            Mode::Thorough => self.next_of_thorough(),
        };
        if let Action::Call { model, duty } = action {
            self.calls.push(Call {
                model,
                duty,
                ending: None,
            });
        }
        action
    }

    /// Returns whether any text from this call will be the council's answer, so that it can be
    /// passed on while it is written.
    pub fn is_final(&self, call: usize) -> bool {
        match self.calls.get(call).map(|call| call.duty) {
            Some(Duty::Single | Duty::Merge) => true,
            Some(Duty::Escalation) => !self.can_voters_agree(),
            Some(Duty::Vote | Duty::Sample | Duty::Draft(_)) | None => false,
        }
    }

    /// Returns whether another model is asked if this call fails.
    pub fn has_stand_in(&self, call: usize) -> bool {
        match self.calls.get(call).map(|call| call.duty) {
            Some(Duty::Single) => call + 1 < self.panel.best_first().count(),
            Some(Duty::Vote | Duty::Sample | Duty::Draft(_)) => true,
            Some(Duty::Escalation | Duty::Merge) | None => false,
        }
    }

    /// Returns the distinct answers, each with the calls that gave it. Drafts and merges do not
    /// count as votes.
    pub fn votes(&self) -> Vec<Group<usize>> {
        let calls = self.calls.iter().enumerate();
        tally(
            calls.filter_map(|(number, call)| match (&call.ending, call.duty) {
                (_, Duty::Draft(_) | Duty::Merge) => None,
                (Some(Ending::Answered(answer)), _) => Some((number, answer.clone())),
                _ => None,
            }),
        )
    }

    /// Returns the calls that have a text.
    pub fn drafts(&self) -> Vec<usize> {
        (0..self.calls.len())
            .filter(|call| self.calls[*call].has_text())
            .collect()
    }

    fn next_of_single(&self) -> Action {
        match self.calls.iter().position(Call::has_text) {
            Some(0) => return finish(Outcome::Single, 0),
            // A fallback model answered. It may be too weak to be trusted alone.
            Some(stand_in) => return finish(Outcome::Unconfirmed, stand_in),
            None => {}
        }
        if self.calls.iter().any(Call::is_running) {
            return WAIT;
        }
        match self.panel.best_first().nth(self.calls.len()) {
            Some(model) => call(model, Duty::Single),
            None => self.finish_by_most_votes(),
        }
    }

    fn next_of_cascade(&self, now_ms: u64) -> Action {
        let (seats, quorum) = self.seats_and_quorum();
        if self.calls.len() < seats {
            return match self.panel.voters.as_slice() {
                [only] => call(*only, Duty::Sample),
                voters => call(voters[self.calls.len()], Duty::Vote),
            };
        }

        let escalation = self.calls.get(seats);
        if escalation.is_some_and(Call::has_text) {
            return finish(Outcome::Escalated, seats);
        }

        // Until the strongest model has replied, a quorum of voters decides. The strongest agreeing
        // voter's spelling is used.
        if let Some(agreed) = self.agreement(quorum)
            && let Some(winner) = agreed.voters.last()
        {
            return finish(Outcome::Agreed, *winner);
        }

        if let (None, Some(strongest)) = (escalation, self.panel.strongest) {
            let hedge_ms = match self.first_reply_ms {
                Some(first_ms) => first_ms.saturating_mul(HEDGE_FACTOR).max(HEDGE_MIN_MS),
                None => HEDGE_SILENT_MS,
            };
            if self.can_voters_agree() && now_ms < hedge_ms {
                return Action::Wait {
                    until_ms: Some(hedge_ms),
                };
            }
            return call(strongest, Duty::Escalation);
        }

        if self.calls.iter().any(Call::is_running) {
            return WAIT;
        }
        self.finish_by_most_votes()
    }

    /// Returns the number of a cascade's votes, and how many of them must agree.
    const fn seats_and_quorum(&self) -> (usize, usize) {
        match self.panel.voters.len() {
            // Samples of one model share its mistakes, so all must agree.
            1 => (SAMPLES, SAMPLES),
            voters => (voters, voters / 2 + 1),
        }
    }

    fn can_voters_agree(&self) -> bool {
        let (seats, quorum) = self.seats_and_quorum();
        let voters = self.calls.iter().take(seats);
        let running = voters.filter(|call| call.is_running()).count();
        if running == 0 {
            return self.agreement(quorum).is_some();
        }
        let most_votes = self.votes().first().map_or(0, |group| group.voters.len());
        most_votes + running >= quorum
    }

    /// Returns the sufficient answer that has at least `quorum` votes.
    fn agreement(&self, quorum: usize) -> Option<Group<usize>> {
        let mut groups = self.votes().into_iter();
        groups.find(|group| group.voters.len() >= quorum && group.answer.is_sufficient())
    }

    fn next_of_thorough(&self) -> Action {
        let best = self.calls.iter().position(Call::has_text);
        if let Some(best) = best
            && !self.calls[best].has_short_answer()
        {
            return self.next_of_merge(best);
        }
        if self.calls.iter().any(Call::is_running) {
            return WAIT;
        }

        if let Some(agreed) = self.agreement(2)
            && let Some(winner) = agreed.voters.first()
        {
            return finish(Outcome::Agreed, *winner);
        }

        let models: Vec<usize> = self.panel.best_first().collect();
        let asked = self.calls.len();
        match (models.as_slice(), best) {
            ([only], _) if asked < SAMPLES => call(*only, Duty::Sample),
            _ if asked < models.len() => call(models[asked], Duty::Vote),
            ([_, _, ..], Some(0)) if self.panel.strongest.is_some() => {
                finish(Outcome::Unconfirmed, 0)
            }
            _ => self.finish_by_most_votes(),
        }
    }

    /// Returns the next action for a long answer, which cannot be voted on. Three drafts are
    /// requested, and the model of the call `best` merges them with its own reply.
    fn next_of_merge(&self, best: usize) -> Action {
        let merger = self.calls[best].model;
        let drafted = self.calls.len() - best - 1;
        if let Some(role) = Role::ALL.get(drafted) {
            let weaker: Vec<usize> = self.panel.best_first().skip(best + 1).collect();
            let drafter = weaker.iter().cycle().nth(drafted).unwrap_or(&merger);
            return call(*drafter, Duty::Draft(*role));
        }
        if self.calls.iter().any(Call::is_running) {
            return WAIT;
        }

        let has_draft = self.drafts().len() > 1;
        match self.calls.get(best + DRAFTS) {
            None if has_draft => call(merger, Duty::Merge),
            Some(merge) if merge.has_text() => finish(Outcome::Merged, best + DRAFTS),
            // A merge can fail because the drafts do not fit in the context.
            _ => finish(Outcome::Unconfirmed, best),
        }
    }

    fn finish_by_most_votes(&self) -> Action {
        // Different texts need not contradict each other, so only short answers can tie.
        let mut votes = self.votes();
        votes.retain(|group| !group.answer.is_whole_reply());

        let (outcome, winner) = match votes.as_slice() {
            [first, second, ..] if first.voters.len() == second.voters.len() => {
                (Outcome::Tied, None)
            }
            [first, ..] => (Outcome::Unconfirmed, first.voters.last().copied()),
            [] => match self.calls.iter().rposition(Call::has_text) {
                Some(last) => (Outcome::Unconfirmed, Some(last)),
                None => (Outcome::Failed, None),
            },
        };
        Action::Finish(Verdict { outcome, winner })
    }
}

const WAIT: Action = Action::Wait { until_ms: None };

const fn call(model: usize, duty: Duty) -> Action {
    Action::Call { model, duty }
}

const fn finish(outcome: Outcome, winner: usize) -> Action {
    Action::Finish(Verdict {
        outcome,
        winner: Some(winner),
    })
}
