//! Mixture of agents: several models write drafts, and the strongest merges them into one answer.
//!
//! See Wang et al., "Mixture-of-Agents Enhances Large Language Model Capabilities" (2024).

use futures::future::join_all;
use mesh30k_api::models::ModelBill;
use mesh30k_tasks_core::models::Endpoint;

use super::difficulty::has_tools;
use super::{Attempts, with_model};
use crate::{Gateway, OpenAiError, Reply, Request, RequestBody};

/// Only the start of a longer draft is merged.
const DRAFT_CHARS_MAX: usize = 16_000;
const INSTRUCTION: &str = "Other assistants wrote these drafts of an answer. They may contain mistakes.";
const CONCLUSION: &str =
    "Write the best answer to the request above, in the form that it asks for. Do not mention the drafts.";

/// Returns whether a request asks for one answer in free text, to a question in plain text.
pub(super) fn is_mergeable(request: &Request) -> bool {
    let has = |name| request.body.raw(name).is_some();
    request.endpoint == Endpoint::Chat
        && !has_tools(&request.body)
        && !["response_format", "json_schema", "grammar"].into_iter().any(has)
        && request.body.value("n").as_u64().is_none_or(|choices| choices == 1)
        && with_drafts(&request.body, &[]).is_some()
}

/// Appends drafts to the last message. Some chat templates refuse two consecutive messages from the user.
fn with_drafts(body: &RequestBody, drafts: &[&str]) -> Option<RequestBody> {
    let mut messages: Vec<RequestBody> = body.get("messages").ok()??;
    let last = messages.last_mut().filter(|last| last.value("role") == "user")?;
    let question: String = last.get("content").ok()??;
    let drafts: String = drafts.iter().map(|draft| format!("<draft>\n{draft:.DRAFT_CHARS_MAX$}\n</draft>\n")).collect();
    last.set("content", &format!("{question}\n\n{INSTRUCTION}\n{drafts}{CONCLUSION}"));
    Some(body.clone().with("messages", &messages))
}

impl Gateway {
    /// Asks `members` at the same time, and merges their answers. Returns `None` if all failed before their first token.
    ///
    /// The drafts are already paid for. If they cannot be merged, the draft of the strongest member is the reply.
    pub(super) async fn ask_council(
        &self,
        request: &Request,
        members: &[String],
        attempts: &mut Attempts,
    ) -> Result<Option<Reply>, OpenAiError> {
        let draft = async |model: &String| {
            let mut reply = self.call(&with_model(request, model)).await?;
            reply.finish().await?;
            Ok(reply)
        };
        let mut drafts = Vec::new();
        let mut fatal = None;
        for (model, outcome) in members.iter().zip(join_all(members.iter().map(draft)).await) {
            match outcome {
                Ok(reply) => drafts.push((model, reply)),
                Err(error) => fatal = fatal.or(attempts.failed(model, error).err()),
            }
        }
        let texts: Vec<_> = drafts.iter().map(|(_, reply): &(_, Reply)| reply.summary.completion.text()).collect();
        let body = with_drafts(&request.body, &texts).filter(|_| drafts.len() > 1);
        let mut bills: Vec<_> = drafts.iter().map(|(_, reply)| reply.summary.bill).collect();
        attempts.models = drafts.iter().map(|(model, _)| (*model).clone()).collect();
        let Some((strongest, mut reply)) = drafts.into_iter().next() else { return fatal.map_or(Ok(None), Err) };
        let merged = match body {
            Some(body) => Some(self.call(&with_model(&Request { body, ..request.clone() }, strongest)).await),
            None => None,
        };
        if let Some(Ok(merged)) = merged {
            reply = merged;
        } else {
            merged.and_then(Result::err).map(|error| attempts.failed(strongest, error));
            attempts.models.truncate(1);
            bills.remove(0);
        }
        reply.on_end(async move |mut summary| {
            summary.bill = summary.bill.map(|bill| bills.iter().flatten().fold(bill, with_cost_of));
            summary.note("drafts", bills);
            Ok(summary)
        });
        Ok(Some(reply))
    }
}

/// Adds the price and the emissions of a draft to a bill.
fn with_cost_of(bill: ModelBill, draft: &ModelBill) -> ModelBill {
    let cost_uftns = bill.cost_uftns.saturating_add(draft.cost_uftns);
    ModelBill { cost_uftns, carbon_ug: bill.carbon_ug.saturating_add(draft.carbon_ug), ..bill }
}
