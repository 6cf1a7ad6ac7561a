//! `model.ask` and `council.ask`: one request to a language model or a council, through the node's
//! gateway.

use std::sync::Arc;

use mesh30k_agents_core::{Endpoint, token_price};
use mesh30k_api::sources::{Outcome, SourceState, Sources};
use mesh30k_ledger::query::needed_reserve;
use mesh30k_ledger::types::{Purpose, Uftns};
use mesh30k_models::calls::CallGroup;
use mesh30k_models::{OpenAiError, Request, RequestBody, Summary};
use mesh30k_models_core::calls::{AUTO, COUNCIL};
use mesh30k_models_core::checks::{self, Check, Checks, Rule};
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::api::ModelSource;
use mesh30k_plans_core::image;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::value::{Fields, Value};
use mesh30k_tasks_core::spec::MAX_COST_DEFAULT;
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::Failure;
use serde_json::{Value as Json, json};

use super::{Arguments as _, Output};
use crate::services::{Services, blocking};

const COUNCIL_ACTION: &str = "council.ask";
const MAX_TOKENS_DEFAULT: u64 = 1_024;
/// The tokens that a chat template and the rest of the request may add to the prompt.
const TEMPLATE_TOKENS: u64 = 512;
/// Maximum number of images in one prompt.
const IMAGES_MAX: usize = 32;

/// The bounds on what one call costs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Quote {
    /// The price of 1,000 tokens on the most expensive server. The call refuses a higher one.
    rate: Uftns,
    pub(crate) price_max: Uftns,
}

/// Returns the model of a step that names none.
pub(crate) fn default_model(action: &Action) -> &'static str {
    if action.name == COUNCIL_ACTION {
        COUNCIL
    } else {
        AUTO
    }
}

/// Returns the `model` of a call's request.
pub(crate) fn name(call: &Call) -> &str {
    call.arguments
        .word("model")
        .unwrap_or(default_model(&call.action))
}

/// Returns the most that a call can cost at the current prices.
pub(crate) async fn quote(services: &Services, call: &Call) -> Result<Quote, Failure> {
    let arguments = &call.arguments;
    let servers = services.gateway.servers_of(name(call)).await?;
    let paid = servers
        .iter()
        .filter(|server| server.host != services.mesh.me());
    let Some(rate) = paid
        .map(|server| server.price_uftns)
        .max()
        .filter(|rate| !rate.is_zero())
    else {
        return Ok(Quote::default());
    };

    // A token has at least one byte, so the size in bytes bounds the number of tokens.
    let texts = ["prompt", "question", "system"]
        .into_iter()
        .filter_map(|name| arguments.get(name)?.content());
    let prompt_tokens = texts.map(|text| text.size).sum::<u64>() + TEMPLATE_TOKENS;
    let tokens = services
        .gateway
        .load_of(name(call))
        .tokens_max(prompt_tokens, max_tokens(arguments));

    let price = token_price(tokens, rate);
    let charges = services
        .ledger
        .reader()
        .read(|state| needed_reserve(state, &services.tasks.account(), price, None))?;
    Ok(Quote {
        rate,
        price_max: price.saturating_add(charges.total()),
    })
}

/// Asks the model. The [`Output`] has the bill, also if the answer is unusable. Dropping the future
/// stops the model.
pub(crate) async fn ask(
    services: &Arc<Services>,
    call: &Call,
    quote: Quote,
    purpose: Option<Purpose>,
) -> (Result<Value, Failure>, Output) {
    let mut output = Output::default();
    let (text, sources) = match answer(services, call, quote, purpose, &mut output).await {
        Ok(answer) => answer,
        Err(failure) => return (Err(failure), output),
    };

    let services = Arc::clone(services);
    let schema = call.arguments.get("schema").cloned();
    let sources = sources.filter(|_| call.action.name == COUNCIL_ACTION);
    blocking(move || {
        let value = match (schema, sources) {
            (Some(schema), _) => parse(&services, &text, &schema),
            (None, Some(sources)) => Ok(council_result(&text, &sources)),
            (None, None) => output.text_or_file(&services, text.as_bytes(), text.len() as u64),
        };
        output.value = value.clone().unwrap_or(Value::Null);
        (value, output)
    })
    .await
}

/// Returns the text of the answer, and its sources if a council has given it.
async fn answer(
    services: &Arc<Services>,
    call: &Call,
    quote: Quote,
    purpose: Option<Purpose>,
    output: &mut Output,
) -> Result<(String, Option<Sources>), Failure> {
    let contents = Arc::clone(services);
    let arguments = call.arguments.clone();
    let body = blocking(move || body(&contents, &arguments, purpose))
        .await?
        .with("model", name(call));

    let group = CallGroup::new(MAX_COST_DEFAULT);
    let request = Request {
        rate_max: Some(quote.rate),
        group: Some(group.clone()),
        ..Request::new(Endpoint::Chat, body, Caller::Owner)
    };

    let summary = async {
        Ok(services
            .gateway
            .send(request)
            .await?
            .finish()
            .await?
            .clone())
    };
    let summary: Summary = summary.await.inspect_err(|_: &OpenAiError| {
        // An answer that broke off has no bill, but its first tokens were paid.
        output.cost = group.used().min(quote.price_max);
    })?;
    (output.cost, output.carbon_ug) = summary
        .bill
        .map_or((Uftns::ZERO, 0), |it| (it.cost_uftns, it.carbon_ug));

    let choice = summary.completion.choices.first();
    let is_cut_off = choice.is_some_and(|it| it.finish_reason.as_deref() == Some("length"));
    if is_cut_off && !call.arguments.contains_key("max_tokens") {
        return Err(Failure::failed(format!(
            "the answer was cut off by the default limit of {MAX_TOKENS_DEFAULT} tokens, or by the \
             model's context size; set `max_tokens`"
        )));
    }

    let text = summary.completion.text().to_owned();
    let Some(sources) = summary.sources() else {
        let chosen = summary
            .notes
            .get(AUTO)
            .and_then(|note| note["model"].as_str());
        let model = chosen.unwrap_or(name(call)).to_owned();
        output.sources = Vec::from_iter(summary.bill.map(|bill| ModelSource {
            model,
            host: bill.host,
        }));
        return Ok((text, None));
    };

    let answered = sources
        .calls
        .iter()
        .filter(|call| matches!(call.state, SourceState::Answered { .. }));
    output.sources = answered
        .filter_map(|it| {
            Some(ModelSource {
                model: it.model.clone(),
                host: it.bill?.host,
            })
        })
        .collect();

    if sources.outcome == Outcome::Tied {
        return Err(Failure::failed(text.replace('\n', " ")));
    }
    if is_cut_off && call.action.name == COUNCIL_ACTION {
        return Err(Failure::failed(
            "the council's answer was cut off; raise `max_tokens`",
        ));
    }
    Ok((text, Some(sources)))
}

/// Returns the result of `council.ask`. Without a short answer, `final_answer` is the whole text.
fn council_result(text: &str, sources: &Sources) -> Value {
    let vote = sources.votes.iter().find(|vote| {
        sources
            .winner
            .is_some_and(|winner| vote.calls.contains(&winner))
    });
    let final_answer = match sources
        .winner
        .and_then(|winner| sources.calls.get(winner))
        .map(|call| &call.state)
    {
        Some(SourceState::Answered {
            final_answer: Some(answer),
            ..
        }) => answer,
        _ => text,
    };
    Value::record([
        ("answer", Value::text(text)),
        ("final_answer", Value::text(final_answer)),
        (
            "outcome",
            Value::text(json!(sources.outcome).as_str().unwrap_or_default()),
        ),
        (
            "votes",
            Value::Number(vote.map_or(0, |vote| vote.calls.len()) as f64),
        ),
        ("calls", Value::Number(sources.calls.len() as f64)),
    ])
}

fn body(
    services: &Services,
    arguments: &Fields,
    purpose: Option<Purpose>,
) -> Result<RequestBody, Failure> {
    let mut messages = Vec::new();
    if let Some(system) = arguments.get("system") {
        messages.push(json!({ "role": "system", "content": &*system.to_text(services)? }));
    }
    if let Some(prompt) = arguments.get("prompt").or(arguments.get("question")) {
        let content = content_of(&prompt.to_text(services)?)?;
        messages.push(json!({ "role": "user", "content": content }));
    }

    let mut body = RequestBody::default()
        .with("messages", &messages)
        .with("max_tokens", &max_tokens(arguments));
    let mut options = json!({ "purpose": purpose });
    if arguments.get("thorough") == Some(&Value::Bool(true)) {
        options["thorough"] = true.into();
    }
    body.set("mesh30k", &options);

    if let Some(temperature) = arguments.number("temperature") {
        body.set("temperature", &temperature);
    }
    if let Some(schema) = arguments.get("schema") {
        let schema = json!({ "name": "answer", "schema": schema.to_json(services)? });
        body.set(
            "response_format",
            &json!({ "type": "json_schema", "json_schema": schema }),
        );
    }
    Ok(body)
}

/// Returns the content of a user message: the text, or a list of text parts and image parts if it
/// has images.
fn content_of(prompt: &str) -> Result<Json, Failure> {
    let text_part =
        |text: &str| (!text.trim().is_empty()).then(|| json!({ "type": "text", "text": text }));
    let mut parts = Vec::new();
    let mut images = 0;
    let mut rest = prompt;
    while let Some(found) = image::find(rest) {
        if images == IMAGES_MAX {
            return Err(Failure::invalid(format!(
                "`prompt` has more than {IMAGES_MAX} images; send fewer in each call"
            )));
        }
        images += 1;
        parts.extend(text_part(found.before));
        parts.push(json!({ "type": "image_url", "image_url": { "url": found.url } }));
        rest = found.after;
    }

    if parts.is_empty() {
        return Ok(prompt.into());
    }
    parts.extend(text_part(rest));
    Ok(parts.into())
}

/// Checks an answer against its schema, because a server may ignore `response_format`.
fn parse(services: &Services, text: &str, schema: &Value) -> Result<Value, Failure> {
    let advice = "the answer may have been cut off by `max_tokens`";
    let value =
        Value::parse_json(text).map_err(|reason| Failure::failed(format!("{reason}; {advice}")))?;

    let checks = Checks::try_from(vec![Check::Block(Rule::Schema(schema.to_json(services)?))]);
    let checks = checks.map_err(|error| Failure::invalid(error.to_string()))?;
    let (verdict, _) = checks.evaluate(checks::Output::of_text(text.into()));
    match verdict.blocked {
        Some(reason) => Err(Failure::blocked(format!(
            "the answer does not match `schema`: {reason}"
        ))),
        None => Ok(value),
    }
}

fn max_tokens(arguments: &Fields) -> u64 {
    arguments
        .number("max_tokens")
        .map_or(MAX_TOKENS_DEFAULT, |tokens| tokens as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prompt_has_parts_only_if_it_has_images() {
        let picture = image::to_text("image/png", "AAAA").unwrap();
        let part =
            json!({ "type": "image_url", "image_url": { "url": "data:image/png;base64,AAAA" } });
        assert_eq!(
            content_of("a ![image](b.png)").unwrap(),
            json!("a ![image](b.png)")
        );
        let expected = json!([part, part, { "type": "text", "text": "?" }]);
        assert_eq!(
            content_of(&format!("{picture}\n{picture}?")).unwrap(),
            expected
        );
        assert!(content_of(&picture.repeat(IMAGES_MAX)).is_ok());
        assert!(content_of(&picture.repeat(IMAGES_MAX + 1)).is_err());
    }
}
