//! A council: a cascade of models that escalates on disagreement.
//!
//! ```text
//! the voters answer in parallel --> a quorum agrees ------------------------------> Agreed
//!                               --> short answers differ --> the strongest answers --> Escalated
//!                               --> the replies are texts --> the strongest merges --> Merged
//! ```
//!
//! If the strongest model fails, or there is no stronger one, the most votes win. Equal votes are a
//! [`Outcome::Tied`].
//!
//! [`Council`] is the state machine. Its driver makes the calls that [`Council::poll`] asks for,
//! and reports each end to [`Council::on_ended`]. No timer ends a vote, because a slow model may be
//! healthy. Instead, the strongest model is asked as well (a hedged request), and whichever decides
//! first wins.
//!
//! Source: Yue et al., "Large Language Model Cascades with Mixture of Thoughts Representations",
//! arXiv:2310.03094.

mod prompt;
#[cfg(test)]
mod tests;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::prompt::{Role, merge_instruction};
use crate::answer::{FinalAnswer, Group, tally};

/// Number of samples that a single model gives in place of several voters.
pub const SAMPLES: usize = 3;
/// The strongest model is asked once the voters have taken this many times as long as the first
/// that answered.
const HEDGE_FACTOR: u64 = 4;
/// The earliest time for that, which allows a voter to load its model.
const HEDGE_MIN_MS: u64 = 30_000;
/// The time for that if no voter has answered, and the earliest time for a merge without the late
/// drafts.
const HEDGE_SILENT_MS: u64 = 300_000;

/// The models of a council, by their indexes in the caller's list.
#[derive(Clone, Debug)]
pub struct Panel {
    /// The cheaper models, the weakest first.
    pub voters: Vec<usize>,
    /// `None` if it is unavailable.
    pub strongest: Option<usize>,
}

/// How much a question is worth, and what it asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The replies decide whether there is a vote or a merge.
    Question,
    /// The question asks for a text, so even replies that were cut off are merged.
    OpenQuestion,
    /// The drafts have roles, and are always merged.
    Thorough,
    /// The model continues after a tool call. There is no message to which drafts could be added.
    Continuation,
}

/// What one call is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "CouncilDuty")]
pub enum Duty {
    /// Answer the unchanged request.
    Vote,
    /// Answer the request at random, as one of several samples of a model.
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
    /// A quorum of the voters gave this answer.
    Agreed,
    /// The strongest model gave this answer, because the voters had not agreed.
    Escalated,
    /// The strongest model wrote this answer from the drafts.
    Merged,
    /// No stronger model has answered, and this reply has the most votes, but no quorum.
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
    duty: Duty,
    /// `None` while it runs.
    ending: Option<Ending>,
}

impl Call {
    const fn has_text(&self) -> bool {
        matches!(
            self.ending,
            Some(Ending::Answered(_) | Ending::Inconclusive)
        )
    }
}

/// The state of one question. Times are milliseconds since its start.
#[derive(Debug)]
pub struct Council {
    mode: Mode,
    strongest: Option<usize>,
    /// The calls of the first round.
    seats: Vec<(usize, Duty)>,
    quorum: usize,
    calls: Vec<Call>,
    first_reply_ms: Option<u64>,
}

impl Council {
    /// Returns a council that has made no call yet.
    pub fn new(Panel { voters, strongest }: Panel, mode: Mode) -> Self {
        let voters = if voters.is_empty() {
            Vec::from_iter(strongest)
        } else {
            voters
        };
        let seats: Vec<_> = match voters.as_slice() {
            _ if mode == Mode::Thorough => voters
                .iter()
                .rev()
                .copied()
                .cycle()
                .zip(Role::ALL.map(Duty::Draft))
                .collect(),
            [only] => vec![(*only, Duty::Sample); SAMPLES],
            _ => voters.iter().map(|model| (*model, Duty::Vote)).collect(),
        };
        // Samples of one model share its mistakes, so they overrule a stronger model only if all
        // agree.
        let needs_all =
            voters.len() == 1 && strongest.is_some_and(|strongest| !voters.contains(&strongest));
        let quorum = if needs_all {
            seats.len()
        } else {
            seats.len() / 2 + 1
        };
        Self {
            mode,
            strongest,
            seats,
            quorum,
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
        let action = self.next_action(now_ms);
        if let Action::Call { duty, .. } = action {
            self.calls.push(Call { duty, ending: None });
        }
        action
    }

    /// Returns the answers of all calls, each with the calls that gave it. A merged text is no
    /// vote.
    pub fn votes(&self) -> Vec<Group<usize>> {
        tally(
            self.calls
                .iter()
                .enumerate()
                .filter_map(|(number, call)| match &call.ending {
                    Some(Ending::Answered(answer)) if call.duty != Duty::Merge => {
                        Some((number, answer.clone()))
                    }
                    _ => None,
                }),
        )
    }

    /// Returns the calls of the first round that have a text.
    pub fn drafts(&self) -> Vec<usize> {
        self.first_round()
            .enumerate()
            .filter(|(_, call)| call.has_text())
            .map(|(number, _)| number)
            .collect()
    }

    fn first_round(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().take(self.seats.len())
    }

    fn next_action(&self, now_ms: u64) -> Action {
        if let Some(&(model, duty)) = self.seats.get(self.calls.len()) {
            return Action::Call { model, duty };
        }
        let finish = |outcome, winner| {
            Action::Finish(Verdict {
                outcome,
                winner: Some(winner),
            })
        };
        let review = self
            .calls
            .iter()
            .enumerate()
            .skip(self.seats.len())
            .next_back();
        match review {
            Some((
                number,
                Call {
                    duty: Duty::Merge,
                    ending: Some(Ending::Answered(_) | Ending::Inconclusive),
                },
            )) => {
                return finish(Outcome::Merged, number);
            }
            Some((
                number,
                Call {
                    ending: Some(Ending::Answered(_)),
                    ..
                },
            )) => {
                return finish(Outcome::Escalated, number);
            }
            _ => {}
        }

        // The voters can decide until the strongest model has replied. The strongest of those who
        // agree speaks.
        let votes = self.votes();
        let leaders = votes.first().map_or(&[][..], |group| &group.voters);
        if let Some(winner) = leaders
            .last()
            .filter(|_| leaders.len() >= self.quorum && self.mode != Mode::Thorough)
        {
            return finish(Outcome::Agreed, *winner);
        }

        // Wait for the voters while they can still agree, or while their drafts are needed, unless
        // they are late.
        let running = self
            .first_round()
            .filter(|call| call.ending.is_none())
            .count();
        let is_merge = self.is_merge();
        let are_voters_needed = running > 0 && (is_merge || leaders.len() + running >= self.quorum);
        let hedge_ms = match self.first_reply_ms {
            Some(first_ms) => first_ms.saturating_mul(HEDGE_FACTOR).max(if is_merge {
                HEDGE_SILENT_MS
            } else {
                HEDGE_MIN_MS
            }),
            None => HEDGE_SILENT_MS,
        };
        // A model can merge its own samples, but one more sample does not outweigh them.
        let is_stronger = |model: usize| self.seats.iter().all(|(voter, _)| *voter != model);
        match (review, self.strongest) {
            (None, Some(_)) if are_voters_needed && now_ms < hedge_ms => Action::Wait {
                until_ms: Some(hedge_ms),
            },
            (None, Some(model)) if is_merge && !self.drafts().is_empty() => Action::Call {
                model,
                duty: Duty::Merge,
            },
            // A merge can fail because the drafts do not fit in the context, although the question
            // does.
            (
                None
                | Some((
                    _,
                    Call {
                        duty: Duty::Merge,
                        ending: Some(_),
                    },
                )),
                Some(model),
            ) if is_stronger(model) => Action::Call {
                model,
                duty: Duty::Escalation,
            },
            _ if self.calls.iter().any(|call| call.ending.is_none()) => {
                Action::Wait { until_ms: None }
            }
            _ => Action::Finish(self.verdict_without_quorum(&votes)),
        }
    }

    /// Returns whether the replies are drafts to merge, and not votes.
    fn is_merge(&self) -> bool {
        let mut answers = self.first_round().filter_map(|call| match &call.ending {
            Some(Ending::Answered(answer)) => Some(answer),
            _ => None,
        });
        match self.mode {
            Mode::Thorough => true,
            Mode::Continuation => false,
            Mode::OpenQuestion => answers.all(FinalAnswer::is_whole_text),
            Mode::Question => {
                answers.next().is_some_and(FinalAnswer::is_whole_text)
                    && answers.all(FinalAnswer::is_whole_text)
            }
        }
    }

    fn verdict_without_quorum(&self, votes: &[Group<usize>]) -> Verdict {
        // Different texts need not contradict each other, so only short answers can tie.
        let mut short = votes.iter().filter(|group| !group.answer.is_whole_text());
        let leaders = short.next();
        // The strongest model may have answered in words that the rules cannot read, so only
        // several votes overrule it.
        let escalation = self
            .calls
            .iter()
            .position(|call| call.duty == Duty::Escalation && call.has_text());
        if escalation.is_some() && leaders.is_none_or(|group| group.voters.len() < 2) {
            return Verdict {
                outcome: Outcome::Escalated,
                winner: escalation,
            };
        }
        let winner = match (leaders, short.next()) {
            (Some(first), Some(second)) if first.voters.len() == second.voters.len() => {
                return Verdict {
                    outcome: Outcome::Tied,
                    winner: None,
                };
            }
            (Some(first), _) => first.voters.last().copied(),
            (None, _) => self.calls.iter().rposition(Call::has_text),
        };
        Verdict {
            outcome: if winner.is_some() {
                Outcome::Unconfirmed
            } else {
                Outcome::Failed
            },
            winner,
        }
    }
}
