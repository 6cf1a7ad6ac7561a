//! One member of a conversation: its partner and its context.

use std::sync::Arc;

use mesh30k_api::conversations::{Handover, INTERRUPTED, MemberAnswer, Partner};

use super::budget::Calibration;
use super::message::Message;

/// Assumed context size if no server advertises one.
const CONTEXT_TOKENS_DEFAULT: u32 = 4_096;
/// Number of messages that are kept for an agent, in case a model replaces it.
const AGENT_MESSAGES_MAX: usize = 32;

/// A member's context is a summary of the older messages, and the latest messages.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) partner: Partner,
    pub(super) summary: String,
    pub(super) messages: Vec<Message>,
    /// The text of this member's complete answer in the last turn. The other models see it.
    pub(super) last_answer: Option<Arc<str>>,
    pub(super) calibration: Calibration,
    /// The context size of the last answer.
    pub(super) context_tokens: Option<u32>,
    /// The context size that was learned from a context error.
    pub(super) learned_tokens: Option<u32>,
    /// Moving average of the estimated size of a turn.
    pub(super) turn_tokens: u32,
    pub(super) handovers: u32,
}

impl Member {
    pub(super) fn new(partner: Partner) -> Self {
        let (
            summary,
            messages,
            calibration,
            context_tokens,
            learned_tokens,
            turn_tokens,
            handovers,
        ) = Default::default();
        Self {
            partner,
            summary,
            messages,
            last_answer: None,
            calibration,
            context_tokens,
            learned_tokens,
            turn_tokens,
            handovers,
        }
    }

    /// Returns a member with the same context and a different partner. The measurements of the old
    /// partner are dropped.
    pub(super) fn moved(&self, partner: Partner) -> Self {
        let Self {
            summary,
            messages,
            turn_tokens,
            handovers,
            ..
        } = self.clone();
        Self {
            summary,
            messages,
            turn_tokens,
            handovers,
            ..Self::new(partner)
        }
    }

    pub(super) const fn is_model(&self) -> bool {
        matches!(self.partner, Partner::Model { .. })
    }

    /// Returns the context size to plan with, given the smallest one that the model's servers
    /// advertise now.
    pub(super) fn window(&self, advertised_tokens: Option<u32>) -> u32 {
        let assumed_tokens = advertised_tokens
            .or(self.context_tokens)
            .unwrap_or(CONTEXT_TOKENS_DEFAULT);
        assumed_tokens.min(self.learned_tokens.unwrap_or(u32::MAX))
    }

    /// Updates the token calibration from a model's answer, or pins an agent to the node that
    /// answered.
    pub(super) fn observe(&mut self, answer: &MemberAnswer) {
        if let Partner::Agent { host, .. } = &mut self.partner {
            *host = host.or(answer.host);
        }
        let Some(prompt) = answer.prompt else { return };
        self.context_tokens = Some(prompt.context_tokens);
        self.learned_tokens = prompt
            .is_learned
            .then_some(prompt.context_tokens)
            .or(self.learned_tokens);
        if let Some(usage) = answer.usage.filter(|usage| usage.prompt_tokens > 0) {
            self.calibration = self
                .calibration
                .after(prompt.estimated_tokens, usage.prompt_tokens);
        }
    }

    /// Adds a finished turn to the context.
    pub(super) fn add_turn(&mut self, asked: &[Message], answer: Message) {
        let tokens = asked.iter().fold(answer.tokens, |sum, message| {
            sum.saturating_add(message.tokens)
        });
        self.turn_tokens = if self.turn_tokens == 0 {
            tokens
        } else {
            self.turn_tokens.midpoint(tokens)
        };
        self.messages.extend(asked.iter().cloned().chain([answer]));
        if !self.is_model() {
            self.drop_oldest(self.messages.len().saturating_sub(AGENT_MESSAGES_MAX));
        }
    }

    /// Keeps the answer of a finished turn for the other models.
    pub(super) fn set_last_answer(&mut self, answer: Option<&MemberAnswer>) {
        self.last_answer = answer
            .filter(|answer| answer.finish_reason != INTERRUPTED)
            .and_then(|answer| answer.message["content"].as_str())
            .filter(|text| !text.trim().is_empty())
            .map(Arc::from);
    }

    pub(super) fn hand_over(&mut self, handover: &Handover) {
        self.summary.clone_from(&handover.summary);
        self.drop_oldest(handover.messages);
        self.handovers = self.handovers.saturating_add(1);
    }

    /// Drops `count` messages, and any tool results whose call is among them.
    fn drop_oldest(&mut self, count: usize) {
        let results = self
            .messages
            .iter()
            .skip(count)
            .take_while(|message| message.is_from("tool"))
            .count();
        self.messages
            .drain(..count.saturating_add(results).min(self.messages.len()));
    }
}
