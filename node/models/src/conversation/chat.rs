//! The operations that change a conversation.

use std::sync::Arc;

use futures::future::BoxFuture;
use mesh30k_api::calls::AgentAddress;
use mesh30k_api::conversations::{Change, ConversationRow, Partner};
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use mesh30k_models_core::calls::{ModelAddress, is_virtual};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::{Failure, FailureCode};

use super::budget::Budget;
use super::error::ConversationError;
use super::member::Member;
use super::state::Conversation;
use super::store::{ConversationStore, Locked};
use crate::{Gateway, OpenAiError};

const MEMBERS_MAX: usize = 8;
const FACTS_MAX: usize = 256;
/// Words that usually appear in the names of models that cannot chat. They are used only if a
/// server reports no kind.
const NOT_CHAT_WORDS: [&str; 5] = ["embed", "rerank", "bge-", "minilm", "whisper"];

/// Sends one text to an attached agent, and waits for its answer.
pub type AgentCaller =
    Arc<dyn Fn(AgentCall) -> BoxFuture<'static, Result<AgentReply, OpenAiError>> + Send + Sync>;

/// One turn for an agent that keeps its own state.
pub struct AgentCall {
    /// The task's id. If that task exists, its result must be returned, so that the agent gets the
    /// input only once.
    pub id: Hash,
    pub name: AgentAddress,
    /// The only node that may answer. `None` in the first turn.
    pub host: Option<NodeId>,
    pub input: String,
    pub caller: Caller,
}

/// The answer to an [`AgentCall`].
pub struct AgentReply {
    pub output: String,
    pub host: NodeId,
    pub cost_uftns: Uftns,
}

/// One caller's access to the node's conversations.
#[derive(Clone)]
pub struct Chat {
    pub store: ConversationStore,
    pub gateway: Gateway,
    pub agents: AgentCaller,
    pub caller: Caller,
}

impl Chat {
    /// Creates a conversation, or hands it over to other partners.
    ///
    /// # Errors
    /// Fails if no agent serves a model for chat, a limit is reached, or the pinned facts do not
    /// fit into a new model's context.
    pub async fn set_partners(
        &self,
        name: AgentName,
        mut partners: Vec<Partner>,
    ) -> Result<ConversationRow, ConversationError> {
        check_partners(&partners)?;
        for partner in &mut partners {
            if let Partner::Model { name } = partner {
                *name = self.lasting_name(name);
            }
        }
        for partner in &partners {
            if let Partner::Model { name } = partner
                && !is_virtual(name)
            {
                self.check_chat_model(name).await?;
            }
        }
        let locked = self
            .store
            .lock(self.caller, name, Some(partners.clone()))
            .await?;
        let changes = Vec::from_iter(locked.state().move_change(partners));
        self.change(&locked, changes).await
    }

    /// Pins a fact, so that it is in every later prompt.
    ///
    /// # Errors
    /// Fails if the facts would take more than a quarter of a member's context.
    pub async fn pin(
        &self,
        name: AgentName,
        fact: &str,
    ) -> Result<ConversationRow, ConversationError> {
        let locked = self.store.lock(self.caller, name, None).await?;
        let fact = fact.trim().to_owned();
        let state = locked.state();

        let problem = if state.facts.contains(&fact) {
            return Ok(state.row());
        } else if fact.is_empty() {
            "the fact is empty".to_owned()
        } else if !state.members.iter().any(Member::is_model) {
            format!(
                "conversation {name} has no model; an agent receives only the new message and \
                 keeps its own state"
            )
        } else if state.facts.len() >= FACTS_MAX {
            format!(
                "conversation {name} already has the limit of {FACTS_MAX} pinned facts; unpin one"
            )
        } else {
            return self.change(&locked, vec![Change::Pinned { fact }]).await;
        };
        Err(ConversationError::Invalid(problem))
    }

    /// Unpins a fact.
    ///
    /// # Errors
    /// Fails if no fact has exactly this text.
    pub async fn unpin(
        &self,
        name: AgentName,
        fact: &str,
    ) -> Result<ConversationRow, ConversationError> {
        let locked = self.store.lock(self.caller, name, None).await?;
        let fact = fact.trim().to_owned();
        if !locked.state().facts.contains(&fact) {
            let advice = format!("list the facts with `mesh30k chat show {name}`");
            return Err(ConversationError::NotFound(format!(
                "the fact `{fact:.80}` is not pinned; {advice}"
            )));
        }
        locked.accept(vec![Change::Unpinned { fact }]).await?;
        Ok(locked.state().row())
    }

    /// Returns the token budget of each member. An agent's budget is unused.
    pub(super) async fn budgets(
        &self,
        state: &Conversation,
        max_tokens: Option<u32>,
    ) -> Result<Vec<Budget>, ConversationError> {
        let mut budgets = Vec::new();
        for member in &state.members {
            budgets.push(Budget {
                context_tokens: member.window(self.advertised(&member.partner).await?),
                max_tokens,
            });
        }
        Ok(budgets)
    }

    /// Returns a model's name with accounts in place of members, because a later member can take a
    /// name.
    pub(super) fn lasting_name(&self, model: &str) -> String {
        self.gateway.models().with_accounts(model)
    }

    async fn check_chat_model(&self, name: &str) -> Result<(), ConversationError> {
        let rows = self.gateway.servers_of(name).await.map_err(lookup_error)?;
        let advice = "see `mesh30k model list`";
        if rows.is_empty() {
            return Err(ConversationError::NotFound(format!(
                "no agent serves `{name:.80}`; {advice}"
            )));
        }
        if !rows.iter().any(|row| row.model.may_chat()) {
            return Err(ConversationError::Invalid(format!(
                "`{name:.80}` is not a chat model; {advice}"
            )));
        }
        Ok(())
    }

    /// Returns the smallest context size among the servers that a call to `partner` can reach.
    async fn advertised(&self, partner: &Partner) -> Result<Option<u32>, ConversationError> {
        let Partner::Model { name } = partner else {
            return Ok(None);
        };
        let mut rows = self.gateway.servers_of(name).await.map_err(lookup_error)?;

        if is_virtual(name) {
            // Such a model never answers, so its small context must not limit the conversation.
            let is_not_for_chat = |id: &str| {
                NOT_CHAT_WORDS
                    .iter()
                    .any(|word| id.to_lowercase().contains(word))
            };
            rows.retain(|row| row.model.kind.is_some() || !is_not_for_chat(&row.model.id));
        }
        Ok(rows.iter().filter_map(|row| row.model.context_tokens).min())
    }

    /// Writes `changes` if the pinned facts still fit afterwards.
    async fn change(
        &self,
        locked: &Locked,
        changes: Vec<Change>,
    ) -> Result<ConversationRow, ConversationError> {
        let next = locked.state().after(&changes);
        if !changes.is_empty() {
            let members = next.members.iter().zip(self.budgets(&next, None).await?);
            let mut models = members.filter(|(member, _)| member.is_model());
            models.try_for_each(|(member, budget)| next.prompt(member, budget, 0).check_facts())?;
            locked.accept(changes).await?;
        }
        Ok(locked.state().row())
    }
}

fn lookup_error(failure: Failure) -> ConversationError {
    match failure.code {
        FailureCode::Invalid => ConversationError::Invalid(failure.to_string()),
        _ => ConversationError::Lookup(failure),
    }
}

pub(super) fn check_partners(partners: &[Partner]) -> Result<(), ConversationError> {
    if !(1..=MEMBERS_MAX).contains(&partners.len()) {
        let count = partners.len();
        return Err(ConversationError::Invalid(format!(
            "a conversation has 1 to {MEMBERS_MAX} partners, not {count}"
        )));
    }

    for partner in partners {
        if let Partner::Model { name } = partner
            && name.parse::<ModelAddress>().is_err()
        {
            return Err(ConversationError::Invalid(format!(
                "`{:.80}` is not a valid model name",
                partner.to_string()
            )));
        }
    }
    Ok(())
}
