//! The state machine of one conversation. Replaying a transcript restores it.

use mesh30k_api::conversations::{
    Change, ConversationMember, ConversationRow, INTERRUPTED, MemberAnswer, Partner,
    TranscriptEntry,
};
use mesh30k_ledger::types::{Hash, TimeMs, Uftns};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;
use serde_json::Value;

use super::budget::Budget;
use super::error::ConversationError;
use super::member::Member;
use super::message::{Message, text_of};
use super::prompt::Prompt;

/// The current state of a conversation. It omits old messages that every member has already
/// summarised.
#[derive(Clone, Debug)]
pub(super) struct Conversation {
    pub(super) name: AgentName,
    pub(super) creator: Caller,
    pub(super) created: TimeMs,
    pub(super) members: Vec<Member>,
    pub(super) facts: Vec<String>,
    pub(super) turns: u32,
    instructions: String,
    /// The messages of the open turn. They enter a member's context when the turn closes, if that
    /// member has answered. A message that every server refuses therefore does not block later
    /// turns.
    pub(super) asked: Vec<Message>,
    /// What each member has done in the open turn.
    attempts: Vec<Attempts>,
    cost: Uftns,
    updated: TimeMs,
}

#[derive(Clone, Debug, Default)]
struct Attempts {
    answer: Option<MemberAnswer>,
    failures: u32,
}

impl Conversation {
    /// Starts from the first entry of a transcript. Returns `None` if that is not
    /// [`Change::Created`].
    pub(super) fn new(TranscriptEntry { at, change }: &TranscriptEntry) -> Option<Self> {
        let Change::Created {
            name,
            creator,
            partners,
        } = change
        else {
            return None;
        };
        let name = *name;
        let creator = *creator;
        let members = partners.iter().cloned().map(Member::new).collect();
        let (facts, turns, instructions, asked, attempts, cost) = Default::default();
        Some(Self {
            name,
            creator,
            created: *at,
            members,
            facts,
            turns,
            instructions,
            asked,
            attempts,
            cost,
            updated: *at,
        })
    }

    pub(super) fn apply(&mut self, TranscriptEntry { at, change }: &TranscriptEntry) {
        self.updated = *at;
        match change {
            Change::Created { .. } => {}
            Change::Moved { partners } => self.move_to(partners),
            Change::Instructed { text } => self.instructions.clone_from(text),
            Change::Pinned { fact } => self.facts.push(fact.clone()),
            Change::Unpinned { fact } => self.facts.retain(|other| other != fact),
            Change::Asked { messages } => {
                self.close_turn();
                self.turns = self.turns.saturating_add(1);
                self.asked = messages.iter().map(Message::new).collect();
                self.attempts = vec![Attempts::default(); self.members.len()];
            }
            Change::Handover(handover) => {
                self.cost = self.cost.saturating_add(handover.cost_uftns);
                if let Some(member) = self.members.get_mut(handover.member) {
                    member.hand_over(handover);
                }
            }
            Change::Answered(answer) => {
                self.cost = self.cost.saturating_add(answer.cost_uftns);
                if let Some((member, attempts)) = self
                    .members
                    .iter_mut()
                    .zip(&mut self.attempts)
                    .nth(answer.member)
                {
                    member.observe(answer);
                    attempts.answer = Some(answer.clone());
                }
            }
            Change::Failed(failure) => {
                if let Some(attempts) = self.attempts.get_mut(failure.member) {
                    attempts.failures = attempts.failures.saturating_add(1);
                }
            }
            Change::Delivered => self.close_turn(),
        }
    }

    /// Returns the state after `changes`, to check them before they are written.
    pub(super) fn after(&self, changes: &[Change]) -> Self {
        let mut next = self.clone();
        for change in changes.iter() {
            next.apply(&TranscriptEntry {
                at: self.updated,
                change: change.clone(),
            });
        }
        next
    }

    /// Returns the changes that begin a turn. If the client repeats the messages of a turn whose
    /// end it has not seen, that turn is resumed instead, so that its answers are not paid twice.
    pub(super) fn begin_turn(
        &self,
        messages: Vec<Value>,
    ) -> Result<Vec<Change>, ConversationError> {
        let (system, messages): (Vec<_>, Vec<_>) = messages.into_iter().partition(is_instruction);
        if messages.is_empty() || !messages.iter().all(has_turn_role) {
            return Err(ConversationError::Invalid(
                "`messages` must contain the new messages, each with the role `user`, `assistant` \
                 or `tool`"
                    .into(),
            ));
        }

        let mut changes = Vec::new();
        let text = system.iter().map(text_of).collect::<Vec<_>>().join("\n\n");
        if !system.is_empty() && text != self.instructions {
            changes.push(Change::Instructed { text });
        }

        let is_resumed = self
            .asked
            .iter()
            .map(|message| &*message.json)
            .eq(messages.iter().map(Value::to_string));
        if !is_resumed {
            changes.push(Change::Asked { messages });
        }

        self.after(&changes).check_tool_results()?;
        Ok(changes)
    }

    /// Returns the change that hands the conversation over to `partners`, or `None` if they are
    /// already its partners. An agent that is named again without a node stays on its node.
    pub(super) fn move_change(&self, mut partners: Vec<Partner>) -> Option<Change> {
        let mut current = self.partners();
        for partner in &mut partners {
            let Partner::Agent {
                name: wanted,
                host: None,
            } = &*partner
            else {
                continue;
            };
            let is_same =
                |other: &Partner| matches!(other, Partner::Agent { name, .. } if name == wanted);
            if let Some(index) = current.iter().position(is_same) {
                *partner = current.remove(index);
            }
        }
        (partners != self.partners()).then_some(Change::Moved { partners })
    }

    /// Returns a member's complete answer in the open turn.
    pub(super) fn answer(&self, member: usize) -> Option<&MemberAnswer> {
        self.attempts
            .get(member)?
            .answer
            .as_ref()
            .filter(|answer| answer.finish_reason != INTERRUPTED)
    }

    /// Returns how often a member has failed in the open turn.
    pub(super) fn failures(&self, member: usize) -> u32 {
        self.attempts
            .get(member)
            .map_or(0, |attempts| attempts.failures)
    }

    pub(super) fn partners(&self) -> Vec<Partner> {
        self.members
            .iter()
            .map(|member| member.partner.clone())
            .collect()
    }

    /// Returns the next prompt of `member`. `tools_tokens` is the estimate for the request's tool
    /// definitions.
    pub(super) fn prompt<'a>(
        &'a self,
        member: &'a Member,
        budget: Budget,
        tools_tokens: u32,
    ) -> Prompt<'a> {
        let Self {
            instructions,
            facts,
            asked,
            ..
        } = self;
        Prompt {
            instructions,
            facts,
            member,
            members: &self.members,
            asked,
            tools_tokens,
            budget,
        }
    }

    pub(super) fn row(&self) -> ConversationRow {
        let closed = self.after(&[Change::Delivered]);
        let member_row = |member: &Member| {
            let budget = member.context_tokens.map(|context_tokens| Budget {
                context_tokens,
                max_tokens: None,
            });
            let prompt = budget.map(|budget| closed.prompt(member, budget, 0));
            ConversationMember {
                partner: member.partner.clone(),
                context_tokens: member.context_tokens,
                used_tokens: prompt.map(|prompt| prompt.predicted_tokens()),
                turns_left: prompt.and_then(|prompt| prompt.turns_left()),
                handovers: member.handovers,
            }
        };

        ConversationRow {
            name: self.name,
            id: id_of(self.creator, self.name),
            is_of_token: self.creator.payer().is_token(),
            members: closed.members.iter().map(member_row).collect(),
            facts: self.facts.clone(),
            turns: self.turns,
            cost_uftns: self.cost,
            updated: self.updated,
            damage: None,
        }
    }

    fn check_tool_results(&self) -> Result<(), ConversationError> {
        for member in &self.members {
            let all: Vec<_> = member.messages.iter().chain(&self.asked).collect();
            for group in all.chunk_by(|_, next| next.is_from("tool")) {
                if group.iter().any(|one| one.is_from("tool"))
                    && !group.iter().any(|one| one.has_tool_calls())
                {
                    return Err(ConversationError::Invalid(
                        "a `tool` message must follow an answer with tool calls".into(),
                    ));
                }
            }
        }
        Ok(())
    }

    fn close_turn(&mut self) {
        let asked = std::mem::take(&mut self.asked);
        let attempts = std::mem::take(&mut self.attempts);
        // A turn without an answer leaves no trace in any prompt.
        if attempts.iter().all(|attempts| attempts.answer.is_none()) {
            return;
        }

        for (member, attempts) in self.members.iter_mut().zip(attempts) {
            member.set_last_answer(attempts.answer.as_ref());
            if let Some(answer) = attempts.answer {
                member.add_turn(&asked, Message::of_answer(&answer.message));
            }
        }
    }

    /// Replaces the partners. A partner that stays keeps its context. A new one inherits the
    /// context of a partner that leaves, or else copies the first member's.
    fn move_to(&mut self, partners: &[Partner]) {
        self.close_turn();

        let mut leaving = self.members.clone();
        let mut staying = Vec::new();
        for partner in partners {
            let index = leaving.iter().position(|member| member.partner == *partner);
            staying.push(index.map(|index| leaving.remove(index)));
        }

        let mut leaving = leaving.iter();
        let members = partners.iter().zip(staying).map(|(partner, staying)| {
            staying.unwrap_or_else(|| match leaving.next().or(self.members.first()) {
                Some(source) => source.moved(partner.clone()),
                None => Member::new(partner.clone()),
            })
        });
        self.members = members.collect();
    }
}

fn is_instruction(message: &Value) -> bool {
    matches!(message["role"].as_str(), Some("system" | "developer"))
}

fn has_turn_role(message: &Value) -> bool {
    matches!(
        message["role"].as_str(),
        Some("user" | "assistant" | "tool")
    )
}

/// Returns a conversation's id, which is also the name of its file.
pub(super) fn id_of(creator: Caller, name: AgentName) -> AgentName {
    let hash = Hash::derive(
        "mesh30k conversation v1",
        &[
            creator.payer().namespace().as_bytes(),
            name.as_str().as_bytes(),
        ],
    );
    format!("{:.32}", hash.to_string()).parse().unwrap_or(name)
}
