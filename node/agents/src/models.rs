//! What attached agents report about their models.

use mesh30k_api::work::ModelReport;
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_models_core::calls::{ModelInfo, is_candidate};
use mesh30k_types::failure::Failure;

use super::attachment::one_line;
use super::handle::Attached;

impl Attached {
    /// Returns an agent's model as last reported. Without a declared model, it has the agent's
    /// name.
    pub fn model(&self, agent: AgentId) -> Option<ModelInfo> {
        self.with(agent, |it| {
            let declared = &it.registration.declared;
            let named = || ModelInfo {
                id: declared.name.to_string(),
                ..ModelInfo::default()
            };
            let model = declared.model.clone().unwrap_or_else(named);
            match it.model_report {
                Some(ModelReport {
                    state,
                    kind,
                    file,
                    context_tokens,
                    parameters,
                    abilities,
                    ..
                }) => ModelInfo {
                    id: model.id,
                    kind,
                    file,
                    context_tokens,
                    parameters,
                    state,
                    abilities,
                },
                None => model,
            }
        })
    }

    /// Returns the number of parameters of an agent's model, if it is known.
    pub fn parameters(&self, agent: AgentId) -> Option<u64> {
        self.model(agent)?.parameters
    }

    /// Records that the file of `listing` now answers an agent's calls.
    pub fn set_model_listing(&self, agent: AgentId, listing: Hash) {
        self.with(agent, |it| it.model_listing = Some(listing));
    }

    /// Returns the listing whose royalty is due for an agent's answers. A server that its owner runs
    /// has none.
    pub fn model_listing(&self, agent: AgentId) -> Option<Hash> {
        self.with(agent, |it| it.model_listing).flatten()
    }

    /// Fails for an embedding model or a reranker, which cannot answer a task, and for a candidate,
    /// which must not. The registry has no kinds, so a requester that asked for any model then
    /// tries another.
    pub fn check_answers_text(&self, agent: AgentId) -> Result<(), Failure> {
        match self.model(agent) {
            Some(model) if !model.may_chat() => Err(Failure::declined(format!(
                "{} is not a chat model, so it takes no tasks; call it through the \
                 OpenAI-compatible API",
                model.id
            ))),
            Some(model) if is_candidate(&model.id) => Err(Failure::declined(format!(
                "{} has not passed its check yet, so it takes no tasks",
                model.id
            ))),
            _ => Ok(()),
        }
    }

    /// Replaces what is known about an agent's model, and logs a new failure.
    pub fn report_model(&self, agent: AgentId, mut report: ModelReport) {
        report.failure = report.failure.as_deref().map(one_line);
        self.with(agent, |it| {
            let previous = it.model_report.take().and_then(|previous| previous.failure);
            match &report.failure {
                Some(reason) if report.failure != previous => {
                    it.note(&format!("the model is failing: {reason}"))
                }
                _ => {}
            }
            it.model_report = Some(report);
        });
    }
}
