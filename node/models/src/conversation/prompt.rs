//! Fits a member's context into its budget.

use serde_json::value::RawValue;

use super::budget::Budget;
use super::error::ConversationError;
use super::member::Member;
use super::message::{Message, clip, estimate};
use super::other_answers::preface;

const FACTS_HEADING: &str = "Pinned facts:\n";
const SUMMARY_HEADING: &str = "Summary of the conversation so far:\n";
/// Many chat templates require that the user speaks first.
const OPENING: &str = "Continue.";
/// Maximum size of a context in bytes. It keeps a request with inline images below the gateway's
/// limit.
const CONTEXT_BYTES_MAX: u64 = 3 << 19;
/// Minimum size of one message's excerpt in a fallback summary.
const EXCERPT_TOKENS_MIN: u32 = 24;

/// The next prompt of one member. All sizes are calibrated tokens.
#[derive(Clone, Copy)]
pub(super) struct Prompt<'a> {
    pub(super) instructions: &'a str,
    pub(super) facts: &'a [String],
    pub(super) member: &'a Member,
    /// All members, of which `member` is one.
    pub(super) members: &'a [Member],
    /// The messages of the current turn.
    pub(super) asked: &'a [Message],
    /// The estimate for the request's tool definitions.
    pub(super) tools_tokens: u32,
    pub(super) budget: Budget,
}

impl Prompt<'_> {
    /// Returns the messages to send: one system message with the instructions, the facts and the
    /// summary, and then the latest messages. The user's new message starts with the last answers
    /// of the other models.
    pub(super) fn messages(&self) -> Result<Vec<Message>, ConversationError> {
        let mut messages = self.preamble();
        for (message, is_abandoned) in self.latest_with_abandoned() {
            messages.push(if is_abandoned {
                message.without_tool_calls()?
            } else {
                message.clone()
            });
        }

        let other_answers = self.other_answers();
        let first_asked = messages.len() - self.asked.len();
        let mut asked = messages.iter_mut().skip(first_asked);
        if !other_answers.is_empty()
            && let Some(message) = asked.find(|message| message.is_from("user"))
        {
            *message = message.with_preface(&other_answers)?;
        }
        Ok(messages)
    }

    /// Returns the size of [`Self::messages`] and the tools before calibration.
    pub(super) fn estimated_tokens(&self) -> u32 {
        let preamble = self.preamble().into_iter().map(|message| message.tokens);
        let latest = self.latest_with_abandoned().map(|(message, is_abandoned)| {
            if is_abandoned {
                message.tokens_without_calls
            } else {
                message.tokens
            }
        });
        preamble
            .chain(latest)
            .chain([estimate(&self.other_answers())])
            .fold(self.tools_tokens, u32::saturating_add)
    }

    pub(super) fn predicted_tokens(&self) -> u32 {
        self.tokens(self.estimated_tokens())
            .saturating_add(self.member.calibration.template_tokens)
    }

    /// Returns the space for messages: the prompt's budget without the system message, a full
    /// summary, the tools and the room for the other models' answers.
    pub(super) fn room_tokens(&self) -> u32 {
        let system = Message::of(
            "system",
            &join(&[self.instructions, &self.facts_text(), SUMMARY_HEADING]),
        );
        let left_tokens = self.left_after(
            self.budget,
            &[
                system.tokens,
                Message::of("user", OPENING).tokens,
                self.tools_tokens,
            ],
        );
        match self.other_models().next() {
            Some(_) => left_tokens.saturating_sub(self.budget.other_answers_tokens_min()),
            None => left_tokens,
        }
    }

    pub(super) fn used_tokens(&self) -> u32 {
        self.latest()
            .fold(0, |sum, message| sum.saturating_add(self.cost(message)))
    }

    pub(super) fn is_full(&self) -> bool {
        self.used_tokens() > self.room_tokens()
    }

    /// Predicts how many more turns fit.
    pub(super) fn turns_left(&self) -> Option<u32> {
        self.room_tokens()
            .saturating_sub(self.used_tokens())
            .checked_div(self.tokens(self.member.turn_tokens))
    }

    /// Checks that the pinned facts fit into their share of the context.
    pub(super) fn check_facts(&self) -> Result<(), ConversationError> {
        let tokens = self.tokens(estimate(&self.facts_text()));
        let limit = self.budget.facts_tokens();
        if tokens <= limit {
            return Ok(());
        }
        Err(ConversationError::TooLong(format!(
            "the pinned facts would take about {tokens} tokens, but the limit is {limit}, a \
             quarter of the context of {}; unpin a fact, or use a model with a larger context",
            self.member.partner
        )))
    }

    /// Checks that the prompt fits once all older messages are in the summary.
    pub(super) fn check(&self) -> Result<(), ConversationError> {
        let tokens = self.cuts().last().map_or(0, |cut| cut.kept_tokens);
        let limit = self.room_tokens();
        if tokens <= limit {
            return Ok(());
        }
        Err(ConversationError::TooLong(format!(
            "the new messages take about {tokens} tokens, but the limit is {limit}, because the \
             context of {} ({} tokens) must also hold the instructions, tools, pinned facts, \
             summary and answer; shorten the messages, lower max_tokens, or use a model with a \
             larger context",
            self.member.partner, self.budget.context_tokens
        )))
    }

    /// Returns how many of the oldest messages a handover replaces by a summary. It aims to keep as
    /// many whole turns as fit in a quarter of the room. If the last turn alone is larger, that
    /// turn is still kept, provided that it fits in `kept_tokens_max`.
    pub(super) fn cut(&self, kept_tokens_max: u32) -> usize {
        let cuts = self.cuts();
        let target = self.room_tokens() / 4;
        let inner = || {
            cuts.iter()
                .filter(|cut| (1..self.member.messages.len()).contains(&cut.index))
        };
        let turns = || inner().filter(|cut| cut.starts_turn);

        // Prefer a cut between two turns. A cut inside a turn is the last resort.
        let cut = turns().find(|cut| cut.kept_tokens <= target);
        let cut = cut.or_else(|| turns().rfind(|cut| cut.kept_tokens <= kept_tokens_max));
        let cut = cut.or_else(|| inner().find(|cut| cut.kept_tokens <= target));
        cut.or(cuts.last()).map_or(0, |cut| cut.index)
    }

    /// Returns the budget of a request for a summary. Its answer may be longer than a summary, to
    /// allow for reasoning.
    pub(super) const fn summary_budget(&self) -> Budget {
        Budget {
            max_tokens: None,
            ..self.budget
        }
    }

    /// Returns a request for a summary that itself fits into the context, and how many messages it
    /// covers. That is `count` if they fit, and otherwise fewer. Returns `None` if the pinned facts
    /// leave no room.
    pub(super) fn summary_request(
        &self,
        count: usize,
    ) -> Result<Option<(usize, Vec<Message>)>, ConversationError> {
        let words = self.budget.summary_tokens() / 2;
        let order = format!(
            "Summarise the conversation above, including the earlier summary, in at most {words} \
             words. Keep names, numbers, decisions and open questions. Reply with the summary only."
        );
        let request =
            |summary: &str, script: &str| join(&[&self.facts_text(), summary, script, &order]);

        let frame = Message::of("user", &request(SUMMARY_HEADING, "-"));
        let room = self
            .member
            .calibration
            .estimate(self.left_after(self.summary_budget(), &[frame.tokens]));
        if room == 0 {
            return Ok(None);
        }
        let Some(older) = self.member.messages.get(..count) else {
            return Ok(None);
        };

        // A tool's result stays with its call. The first group is always covered, even if it must
        // be clipped, so that each summary makes progress.
        let mut script = String::new();
        let mut tokens = 0_u32;
        let mut covered = 0;
        for group in older.chunk_by(|_, next| next.is_from("tool")) {
            let lines = group
                .iter()
                .map(Message::to_line)
                .collect::<Result<String, _>>()?;
            tokens = tokens.saturating_add(estimate(&lines));
            if tokens > room && covered > 0 {
                break;
            }
            script.push_str(clip(&lines, room));
            covered += group.len();
        }

        Ok(Some((
            covered,
            vec![Message::of("user", &request(&self.summary_text(), &script))],
        )))
    }

    /// Cuts a summary to its share of the context.
    pub(super) fn clip_summary<'t>(&self, summary: &'t str) -> &'t str {
        clip(
            summary.trim(),
            self.member
                .calibration
                .estimate(self.budget.summary_tokens()),
        )
    }

    /// Returns the fallback summary for the oldest `count` messages: the start of the old summary,
    /// and the starts of as many of the newest of these messages as fit.
    pub(super) fn excerpts(&self, count: usize) -> Result<String, ConversationError> {
        let total = self
            .member
            .calibration
            .estimate(self.budget.summary_tokens());
        let old = clip(&self.member.summary, total / 2);
        let room = total.saturating_sub(estimate(old));
        let shown = count.min((room / EXCERPT_TOKENS_MIN).max(1) as usize);
        let each = (room / u32::try_from(shown.max(1)).unwrap_or(1)).saturating_sub(1);

        let mut summary = old.to_owned();
        for message in self.member.messages.iter().take(count).skip(count - shown) {
            summary.push('\n');
            summary.push_str(clip(message.to_line()?.trim_end(), each));
        }
        Ok(self.clip_summary(&summary).to_owned())
    }

    /// Returns the places at which the context can be cut, oldest first. A tool result stays with
    /// its call.
    fn cuts(&self) -> Vec<Cut> {
        let mut kept_tokens = self.used_tokens();
        let all = self
            .latest()
            .take(self.member.messages.len() + 1)
            .enumerate()
            .filter_map(|(index, message)| {
                let cut = Cut {
                    index,
                    kept_tokens,
                    starts_turn: message.is_from("user"),
                };
                kept_tokens = kept_tokens.saturating_sub(self.cost(message));
                (!message.is_from("tool")).then_some(cut)
            });
        all.collect()
    }

    /// Returns the other members that are models. An agent's output is not shown to models.
    fn other_models(&self) -> impl Iterator<Item = &Member> {
        self.members
            .iter()
            .filter(|other| other.is_model() && !std::ptr::eq(*other, self.member))
    }

    /// Returns the quotations of the other models' answers that precede the user's new message. It
    /// is empty if the turn has no user message.
    fn other_answers(&self) -> String {
        if !self.asked.iter().any(|message| message.is_from("user")) {
            return String::new();
        }
        let unused_tokens = self.room_tokens().saturating_sub(self.used_tokens());
        let tokens_max = unused_tokens
            .saturating_add(self.budget.other_answers_tokens_min())
            .min(self.budget.other_answers_tokens_max());
        preface(
            self.other_models(),
            self.member.calibration.estimate(tokens_max),
        )
    }

    fn latest(&self) -> impl Iterator<Item = &Message> {
        self.member.messages.iter().chain(self.asked)
    }

    /// Like [`Self::latest`], with a flag for each message whose tool calls got no result. Servers
    /// reject such calls, which would block the conversation.
    fn latest_with_abandoned(&self) -> impl Iterator<Item = (&Message, bool)> {
        self.latest()
            .zip(self.latest().skip(1).map(Some).chain([None]))
            .map(|(message, next)| {
                (
                    message,
                    message.has_tool_calls() && next.is_some_and(|next| !next.is_from("tool")),
                )
            })
    }

    /// Returns the messages before the latest ones.
    fn preamble(&self) -> Vec<Message> {
        let system = join(&[self.instructions, &self.facts_text(), &self.summary_text()]);
        let system = (!system.is_empty()).then(|| Message::of("system", &system));
        let is_cut = self
            .member
            .messages
            .first()
            .is_some_and(|first| !first.is_from("user"));
        let opening = is_cut.then(|| Message::of("user", OPENING));
        system.into_iter().chain(opening).collect()
    }

    /// Returns what is left of a prompt after the template, a full summary, and texts with these
    /// estimates.
    fn left_after(&self, budget: Budget, estimates: &[u32]) -> u32 {
        let taken = estimates.iter().map(|estimate| self.tokens(*estimate));
        let taken = taken.chain([
            self.member.calibration.template_tokens,
            budget.summary_tokens(),
        ]);
        taken.fold(budget.prompt_tokens(), u32::saturating_sub)
    }

    /// Returns the room that a message takes: its tokens, or its share of
    /// [`CONTEXT_BYTES_MAX`] if that is larger.
    fn cost(&self, message: &Message) -> u32 {
        let by_bytes =
            message.json.len() as u64 * u64::from(self.budget.context_tokens) / CONTEXT_BYTES_MAX;
        self.tokens(message.tokens)
            .max(u32::try_from(by_bytes).unwrap_or(u32::MAX))
    }

    fn tokens(&self, estimate: u32) -> u32 {
        self.member.calibration.tokens(estimate)
    }

    fn facts_text(&self) -> String {
        let facts: Vec<_> = self.facts.iter().map(|fact| format!("- {fact}")).collect();
        if facts.is_empty() {
            String::new()
        } else {
            format!("{FACTS_HEADING}{}", facts.join("\n"))
        }
    }

    /// Returns the summary with its heading. It is clipped again, because the budget may have
    /// shrunk since it was written.
    fn summary_text(&self) -> String {
        let summary = self.clip_summary(&self.member.summary);
        if summary.is_empty() {
            String::new()
        } else {
            format!("{SUMMARY_HEADING}{summary}")
        }
    }
}

/// A position before a message, at which a handover can split the context.
struct Cut {
    index: usize,
    /// The size of the messages from here on.
    kept_tokens: u32,
    starts_turn: bool,
}

/// Returns the `messages` field of a request.
pub(super) fn to_json(messages: &[Message]) -> Result<Vec<&RawValue>, ConversationError> {
    messages
        .iter()
        .map(|message| {
            serde_json::from_str::<&RawValue>(&message.json).map_err(ConversationError::Message)
        })
        .collect()
}

fn join(paragraphs: &[&str]) -> String {
    paragraphs
        .iter()
        .copied()
        .filter(|text| !text.is_empty())
        .collect::<Vec<_>>()
        .join("\n\n")
}
