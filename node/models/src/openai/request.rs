//! A request to a model.

use mesh30k_agents_core::Endpoint;
use mesh30k_api::models::ModelBill;
use mesh30k_api::tokens::CallSettings;
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_models_core::calls::check_request;
use mesh30k_tasks_core::spec::MAX_COST_DEFAULT;
use mesh30k_types::caller::Caller;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;

use super::body::RequestBody;
use super::error::OpenAiError;
use crate::calls::{CallGroup, Fallback, ModelCall};

/// The field of a request that holds the options for the mesh, and the field of a reply that holds
/// the bill.
pub(super) const MESH_FIELD: &str = "mesh30k";
/// The options in [`MESH_FIELD`].
const OPTIONS: [&str; 8] = [
    "checks",
    "conversation",
    "host",
    "max_cost_uftns",
    "prefer",
    "progress",
    "purpose",
    "thorough",
];

/// A request to an endpoint, and who makes it.
#[derive(Clone, Debug)]
pub struct Request {
    pub endpoint: Endpoint,
    pub body: RequestBody,
    pub caller: Caller,
    /// The highest price per 1,000 tokens that the caller accepts. `None` accepts any.
    pub rate_max: Option<Uftns>,
    /// Requests with the same value stay on one server while they can. `None` derives the value
    /// from the body.
    pub conversation: Option<Hash>,
    /// The other calls that share this one's budget. With `None`, it has a budget of its own.
    pub group: Option<CallGroup>,
    /// See [`ModelCall::bill`].
    pub bill: Option<watch::Sender<Option<ModelBill>>>,
}

impl Request {
    /// Creates a request with the rights and the budget of `caller`.
    pub const fn new(endpoint: Endpoint, body: RequestBody, caller: Caller) -> Self {
        Self {
            endpoint,
            body,
            caller,
            rate_max: None,
            conversation: None,
            group: None,
            bill: None,
        }
    }

    /// Returns the `model` field.
    ///
    /// # Errors
    /// Fails with status 400 if it is missing or not a string.
    pub fn model(&self) -> Result<String, OpenAiError> {
        let missing = || {
            OpenAiError::invalid(
                "model",
                "`model` is required; GET /openai/v1/models lists the models",
            )
        };
        self.body.get("model")?.ok_or_else(missing)
    }

    pub fn is_stream(&self) -> bool {
        self.endpoint.info().product.has_tokens() && self.body.value("stream") == true
    }

    /// Returns the option `mesh30k.{name}`, or `None` if it is missing or null.
    ///
    /// # Errors
    /// Fails with status 400 if the option is not a `T`.
    pub fn option<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, OpenAiError> {
        let option = self.options()?.get(name);
        option.map_err(|error| OpenAiError::invalid(&format!("{MESH_FIELD}.{name}"), error.message))
    }

    fn options(&self) -> Result<RequestBody, OpenAiError> {
        Ok(self.body.get(MESH_FIELD)?.unwrap_or_default())
    }

    /// Returns the request's limit on the generated tokens of one choice. Servers disagree on which
    /// field takes precedence, so this is the largest of them. Invalid values are left for the
    /// server to reject.
    pub fn max_tokens(&self) -> Option<u32> {
        let info = self.endpoint.info();
        if !info.product.has_tokens() {
            return Some(0);
        }
        info.limit_fields
            .iter()
            .filter_map(|name| self.count(name))
            .max()
    }

    /// Returns the number of choices in the answer. A text completion has `n` for each of its
    /// prompts.
    fn choices(&self) -> u32 {
        let prompt = self.body.value("prompt");
        // A list of numbers is a single prompt, given as token ids.
        let prompts = prompt
            .as_array()
            .filter(|items| !items.iter().any(Value::is_number))
            .map_or(1, Vec::len);
        self.count("n")
            .unwrap_or(1)
            .saturating_mul(u32::try_from(prompts).unwrap_or(u32::MAX))
    }

    fn count(&self, name: &str) -> Option<u32> {
        self.body
            .value(name)
            .as_u64()
            .filter(|count| *count > 0)
            .map(|count| count.try_into().unwrap_or(u32::MAX))
    }

    /// Validates the request, and returns the call that forwards it without the options for the
    /// mesh.
    pub(crate) fn to_call(&self) -> Result<ModelCall, OpenAiError> {
        if let Some(name) = self.options()?.names().find(|name| !OPTIONS.contains(name)) {
            let message = format!(
                "unknown option `{name:.64}` in `{MESH_FIELD}`; expected one of {}",
                OPTIONS.join(", ")
            );
            return Err(OpenAiError::invalid(MESH_FIELD, message));
        }
        let body = self.body.to_bytes_without(MESH_FIELD);
        check_request(self.endpoint, &body)?;

        Ok(ModelCall {
            model: self.model()?,
            host: self.option("host")?,
            endpoint: self.endpoint,
            body: body.into(),
            caller: self.caller,
            rate_max: self.rate_max,
            max_tokens: self
                .max_tokens()
                .map(|most| most.saturating_mul(self.choices())),
            conversation: self.conversation.or_else(|| self.affinity()),
            settings: CallSettings {
                purpose: self.option("purpose")?,
                prefer: self.option("prefer")?,
            },
            fallback: Fallback::Off,
            group: self.group()?,
            bill: self.bill.clone(),
        })
    }

    fn group(&self) -> Result<CallGroup, OpenAiError> {
        let limit = self.option("max_cost_uftns")?.unwrap_or(MAX_COST_DEFAULT);
        if limit > MAX_COST_DEFAULT {
            let message = format!(
                "the spending limit is {limit}, but one request may cost at most {MAX_COST_DEFAULT}"
            );
            return Err(OpenAiError::invalid(
                &format!("{MESH_FIELD}.max_cost_uftns"),
                message,
            ));
        }
        Ok(self.group.clone().unwrap_or_else(|| CallGroup::new(limit)))
    }

    /// Returns the key for session affinity. It is the hash of `prompt_cache_key`, or else of the
    /// messages up to the first user message, which every later turn repeats.
    pub(crate) fn affinity(&self) -> Option<Hash> {
        let hash = |parts: &[&[u8]]| Hash::derive("mesh30k conversation affinity", parts);
        if let Some(key) = self.body.raw("prompt_cache_key") {
            return Some(hash(&[key.get().as_bytes()]));
        }

        let mut messages = self.body.value(self.endpoint.info().history_field?);
        let messages = messages.as_array_mut()?;
        let first = messages
            .iter()
            .position(|message| message.get("role").is_some_and(|role| role == "user"))?;
        messages.truncate(first.saturating_add(1));

        // Ignore `cache_control`, which Anthropic's clients move to the latest message in each
        // turn.
        let blocks = messages
            .iter_mut()
            .filter_map(|message| message.get_mut("content")?.as_array_mut())
            .flatten();
        for block in blocks.filter_map(Value::as_object_mut) {
            block.remove("cache_control");
        }

        messages.push(self.body.value("instructions"));
        Some(hash(&[Value::from(std::mem::take(messages))
            .to_string()
            .as_bytes()]))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn call(mut body: Value) -> Result<ModelCall, OpenAiError> {
        body["model"] = json!("m");
        Request::new(
            Endpoint::Chat,
            RequestBody::parse(body.to_string().as_bytes())?,
            Caller::Owner,
        )
        .to_call()
    }

    #[test]
    fn later_turns_keep_their_affinity() {
        let affinity = |turns: &[(&str, &str)], key: Option<&str>| {
            let messages: Value = turns
                .iter()
                .map(|(role, text)| json!({ "role": role, "content": text }))
                .collect();
            call(json!({ "messages": messages, "prompt_cache_key": key }))
                .unwrap()
                .conversation
                .unwrap()
        };
        let turns = [
            ("system", "s"),
            ("user", "a"),
            ("assistant", "b"),
            ("user", "c"),
        ];
        let other = [("system", "s"), ("user", "z")];
        assert_eq!(affinity(&turns[..2], None), affinity(&turns, None));
        assert_ne!(affinity(&other, None), affinity(&turns, None));
        assert_eq!(affinity(&other, Some("key")), affinity(&turns, Some("key")));
    }

    #[test]
    fn reservation_covers_every_choice() {
        let reserved = |body| call(body).unwrap().max_tokens;
        assert_eq!(
            reserved(json!({ "max_tokens": 5, "max_completion_tokens": 7, "n": 3 })),
            Some(21)
        );
        assert_eq!(
            reserved(json!({ "max_tokens": u64::MAX, "n": 2 })),
            Some(u32::MAX)
        );
        assert_eq!(reserved(json!({ "max_tokens": -1 })), None);
    }

    #[test]
    fn reservation_covers_every_prompt_of_a_text_completion() {
        for (prompt, reserved) in [(json!(["a", "b"]), 14), (json!([1, 2]), 7), (json!("a"), 7)] {
            let body = RequestBody::default()
                .with("model", "m")
                .with("n_predict", &7)
                .with("prompt", &prompt);
            assert_eq!(
                Request::new(Endpoint::Completions, body, Caller::Owner)
                    .to_call()
                    .unwrap()
                    .max_tokens,
                Some(reserved)
            );
        }
    }

    #[test]
    fn cache_mark_does_not_change_the_affinity() {
        let affinity = |block: Value| {
            call(json!({ "messages": [{ "role": "user", "content": [block] }] }))
                .unwrap()
                .conversation
                .unwrap()
        };
        assert_eq!(
            affinity(json!({ "text": "a", "cache_control": {} })),
            affinity(json!({ "text": "a" }))
        );
    }

    #[test]
    fn mesh_options_are_validated_and_not_forwarded() {
        assert_eq!(
            call(json!({ "mesh30k": { "checks": null } })).unwrap().body,
            r#"{"model":"m"}"#
        );
        assert_eq!(
            call(json!({ "mesh30k": { "chekcs": {} } }))
                .err()
                .unwrap()
                .param
                .unwrap(),
            "mesh30k"
        );
        assert_eq!(
            call(json!({ "mesh30k": { "prefer": "blue" } }))
                .err()
                .unwrap()
                .param
                .unwrap(),
            "mesh30k.prefer"
        );
    }
}
