//! The requests that may reach a model server.
//!
//! The gateway checks a request so that the client gets an early error. The agent checks it again,
//! because a hostile requester does not use the gateway. Unknown fields pass, so that new client
//! options work without a new release. Before its check, the gateway drops the refused fields and
//! tools that the answer does not depend on.

use std::collections::BTreeSet;
use std::fmt;

use mesh30k_agents_core::Endpoint;
use mesh30k_types::json::parse_untrusted;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::payload::text;

/// Names in error messages are truncated to this many characters.
const NAME_CHARS_MAX: usize = 64;

/// Top-level fields that control the model server, but only change how it works and not what the
/// model says.
const HINT_FIELDS: &str =
    "keep_alive ttl id_slot n_cache_reuse speculative draft_model priority response_fields verbose";
const CONTROLS_SERVER: &str = "controls the model server, which only its owner may do; remove it";
/// Top-level fields that are refused unless they are null, with the reason. The names come from
/// llama.cpp, Ollama, LM Studio, vLLM, SGLang, LiteLLM and OpenRouter.
const REFUSED_FIELDS: [(&str, &str); 5] = [
    (HINT_FIELDS, CONTROLS_SERVER),
    (
        "lora n_keep n_discard options chat_template logits_processors kv_transfer_params \
         vllm_xargs mm_processor_kwargs media_io_kwargs prompt_embeds lora_path \
         custom_logit_processor session_params bootstrap_host image_data api_base base_url api_key \
         extra_headers extra_body user_config fallbacks models plugins",
        CONTROLS_SERVER,
    ),
    (
        "n_predict num_predict max_new_tokens n_cmpl best_of use_beam_search",
        "bypasses the limit on generated tokens; use `max_tokens` and `n`",
    ),
    (
        "previous_response_id conversation background prompt container",
        "needs state on the model server, but each request can go to another machine; send the \
         whole input",
    ),
    (
        "web_search_options mcp_servers",
        "runs a tool on the model server; use a tool of type `function`",
    ),
];
/// The top-level fields that hold a prompt, at any endpoint.
pub(super) const PROMPT_FIELDS: [&str; 13] = [
    "messages",
    "input",
    "content",
    "instructions",
    "system",
    "prompt",
    "suffix",
    "input_prefix",
    "input_suffix",
    "input_extra",
    "query",
    "documents",
    "texts",
];
/// Refused fields that may be `false`.
const SWITCHES: [&str; 3] = ["background", "use_beam_search", "verbose"];
/// The types of tool that the client runs. The model server would run any other type.
const CLIENT_TOOLS: [&str; 5] = [
    "function",
    "custom",
    "namespace",
    "local_shell",
    "apply_patch",
];
/// Prefixes of Anthropic's client-run tool types, whose names end with a date.
const CLIENT_TOOL_PREFIXES: [&str; 4] = ["bash_", "text_editor_", "computer_", "memory_"];
/// The types of hosted tool that read the requester's own data. Without them, the model would
/// answer another question.
const DATA_TOOLS: [&str; 3] = ["file_search", "mcp", "mcp_toolset"];

/// Why a request may not reach a model server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The path of the field, such as `messages[0].content[1].image_url.url`. `None` if the whole
    /// body is invalid.
    pub param: Option<String>,
    pub message: String,
}

impl Refusal {
    fn of(param: String, reason: &str) -> Self {
        Self {
            message: format!("`{param}` {reason}"),
            param: Some(param),
        }
    }
}

/// Checks the JSON body of a request to `endpoint`.
///
/// # Errors
/// Refuses a body that is not a JSON object or has a duplicate key, media that the server would
/// have to fetch, and fields that control the server, keep state on it or run tools on it.
pub fn check_request(endpoint: Endpoint, body: &[u8]) -> Result<(), Refusal> {
    let invalid = |cause: &dyn fmt::Display| Refusal {
        param: None,
        message: format!(
            "the body of a request to {} must be a JSON object: {cause}",
            endpoint.path()
        ),
    };
    let Strict(Value::Object(fields)) = parse_untrusted(body).map_err(|error| invalid(&error))?
    else {
        return Err(invalid(&"found another JSON value"));
    };

    let mut seen = BTreeSet::new();
    for (name, value) in &fields {
        if !seen.insert(fold(name)) {
            return Err(Refusal::of(
                shorten(name),
                "appears twice, in different case; remove one",
            ));
        }
        check_field(endpoint, name, value)?;
    }
    Ok(())
}

/// Returns whether the gateway drops this top-level field, because the answer does not depend on
/// it.
pub fn is_optional_field(name: &str) -> bool {
    let folded = fold(name);
    folded == "service_tier" || lists(HINT_FIELDS, stem_of(&folded))
}

/// Returns whether the gateway may drop a tool of this type. That applies to server-run tools that
/// do not read the requester's data, if the request only offers them.
pub fn is_optional_tool(kind: &str) -> bool {
    !is_client_tool(kind) && !DATA_TOOLS.contains(&kind)
}

fn check_field(endpoint: Endpoint, name: &str, value: &Value) -> Result<(), Refusal> {
    let folded = fold(name);
    let stem = stem_of(&folded);
    if value.is_null()
        || (value == false && SWITCHES.contains(&stem))
        || (stem == "best_of" && value == 1)
    {
        return Ok(());
    }

    let info = endpoint.info();
    let is_own = info.limit_fields.contains(&name) || (info.takes_prompt && name == "prompt");
    if !is_own
        && let Some((_, reason)) = REFUSED_FIELDS.iter().find(|(names, _)| lists(names, stem))
    {
        return Err(Refusal::of(shorten(name), reason));
    }

    let within =
        |refusal: Fault| Refusal::of(format!("{}{}", shorten(name), refusal.path), refusal.reason);
    match folded.as_str() {
        key if PROMPT_FIELDS.contains(&key) => check_media("", value).map_err(within),
        key if is_url(key) => check_media(key, value).map_err(within),
        "tools" => check_tools(value).map_err(within),
        "service_tier" if value != "auto" && value != "default" => Err(Refusal::of(
            shorten(name),
            "changes what the model's owner pays; remove it",
        )),
        "chat_template_kwargs"
            if value
                .get("chat_template")
                .or(value.get("tokenize"))
                .is_some() =>
        {
            Err(Refusal::of(
                shorten(name),
                "may not contain `chat_template` or `tokenize`; remove them",
            ))
        }
        _ => Ok(()),
    }
}

/// A refusal of a nested value. The path grows as the recursion returns.
struct Fault {
    path: String,
    reason: &'static str,
}

impl Fault {
    const fn here(reason: &'static str) -> Self {
        Self {
            path: String::new(),
            reason,
        }
    }

    fn in_item(self, index: usize) -> Self {
        Self {
            path: format!("[{index}]{}", self.path),
            ..self
        }
    }

    fn in_field(self, name: &str) -> Self {
        Self {
            path: format!(".{}{}", shorten(name), self.path),
            ..self
        }
    }
}

/// Checks `value`, whose folded key is `key`. The parser limits the depth of the recursion.
fn check_media(key: &str, value: &Value) -> Result<(), Fault> {
    // Some servers also accept a URL where the specification has base64, which has no colon.
    let is_base64 = matches!(key, "data" | "file_data" | "images" | "multimodal_data");
    match value {
        Value::Null => Ok(()),
        // A server does not fetch the URLs in an earlier tool call or citation.
        _ if matches!(key, "arguments" | "annotations") => Ok(()),
        _ if key == "file_id" || key.ends_with("_embeds") => Err(Fault::here(
            "is not supported; send the content as a `data:` URL",
        )),
        Value::String(text)
            if !text.starts_with("data:") && (is_url(key) || (is_base64 && text.contains(':'))) =>
        {
            Err(Fault::here(
                "must be a `data:` URL, because the model server may not fetch files; send it \
                 inline",
            ))
        }
        Value::Array(items) => items.iter().enumerate().try_for_each(|(index, item)| {
            check_media(key, item).map_err(|fault| fault.in_item(index))
        }),
        Value::Object(fields) => fields
            .iter()
            .filter(|(name, _)| !is_anthropic_text(key, text(value, "type"), name))
            .try_for_each(|(name, field)| {
                check_media(&fold(name), field).map_err(|fault| fault.in_field(name))
            }),
        _ => Ok(()),
    }
}

fn is_url(key: &str) -> bool {
    key == "url"
        || key.ends_with("_url")
        || matches!(key, "image" | "audio" | "video" | "ref_audio")
}

/// Returns whether the field `name` of an object is an earlier tool call, a citation or a plain
/// document in Anthropic's format. A server fetches none of them. The object has the key `key` and
/// the type `kind`.
fn is_anthropic_text(key: &str, kind: &str, name: &str) -> bool {
    matches!(
        (key, kind, name),
        ("content", "tool_use", "input")
            | ("content", "text", "citations")
            | ("source", "text", "data")
    )
}

fn is_client_tool(kind: &str) -> bool {
    CLIENT_TOOLS.contains(&kind)
        || CLIENT_TOOL_PREFIXES
            .iter()
            .any(|prefix| kind.starts_with(prefix))
}

fn check_tools(tools: &Value) -> Result<(), Fault> {
    for (index, tool) in tools.as_array().into_iter().flatten().enumerate() {
        for (name, value) in tool.as_object().into_iter().flatten() {
            let checked = match (fold(name).as_str(), value.as_str()) {
                ("type", Some(kind)) if !is_client_tool(kind) => Err(Fault::here(
                    "names a tool that the model server would run; use a tool of type `function`",
                )),
                ("tools", _) => check_tools(value),
                _ => Ok(()),
            };
            checked.map_err(|fault| fault.in_field(name).in_item(index))?;
        }
    }
    Ok(())
}

/// Folds the case of a key. Servers written in Go, such as Ollama, match keys under Unicode case
/// folding.
fn fold(name: &str) -> String {
    name.to_uppercase().to_lowercase()
}

/// Returns the start of a name such as llama.cpp's `speculative.n_max`, or `options[seed]` in a
/// form.
fn stem_of(name: &str) -> &str {
    name.split(['.', '[']).next().unwrap_or_default()
}

fn lists(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

fn shorten(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

/// A JSON value without duplicate keys. Parsers disagree on which duplicate wins, so one could hide
/// a refused value.
struct Strict(Value);

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StrictVisitor).map(Self)
    }
}

struct StrictVisitor;

impl<'de> Visitor<'de> for StrictVisitor {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Strict(item)) = access.next_element()? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some((name, Strict(value))) = access.next_entry::<String, _>()? {
            if fields.contains_key(&name) {
                return Err(A::Error::custom(format!(
                    "duplicate key `{}`",
                    shorten(&name)
                )));
            }
            fields.insert(name, value);
        }
        Ok(fields.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn refused(body: &str) -> Option<String> {
        check_request(Endpoint::Chat, body.as_bytes())
            .err()
            .map(|refusal| refusal.param.unwrap_or_default())
    }

    fn with_part(part: &str) -> String {
        format!(r#"{{"messages":[{{"role":"user","content":[{part}]}}]}}"#)
    }

    #[test]
    fn remote_media_is_refused_by_path() {
        for (part, path) in [
            (
                r#"{"image_url":{"url":"http://169.254.169.254/"}}"#,
                "image_url.url",
            ),
            (r#"{"image_url":"file:///etc/passwd"}"#, "image_url"),
            (
                r#"{"Image_URL":{"\u0075rl":"/etc/passwd"}}"#,
                "Image_URL.url",
            ),
            (
                r#"{"input_audio":{"data":"https://example.com/a.wav"}}"#,
                "input_audio.data",
            ),
            (r#"{"video_url":{"url":" data:,"}}"#, "video_url.url"),
            (r#"{"file":{"file_id":"file-1"}}"#, "file.file_id"),
            (r#"{"image_embeds":"AAAA"}"#, "image_embeds"),
        ] {
            assert_eq!(
                refused(&with_part(part)),
                Some(format!("messages[0].content[0].{path}"))
            );
        }
        let output = r#"{"input":[{"type":"function_call_output","output":[{"file_url":"https://example.com"}]}]}"#;
        assert_eq!(refused(output).unwrap(), "input[0].output[0].file_url");
    }

    #[test]
    fn server_controls_are_refused_in_any_spelling() {
        for (body, param) in [
            (r#"{"id_slot":false}"#, "id_slot"),
            (r#"{"n_pr\u0065dict":9}"#, "n_predict"),
            (r#"{"\u212Aeep_alive":0}"#, "\u{212A}eep_alive"),
            (r#"{"option\u017F":{}}"#, "option\u{17F}"),
            (r#"{"speculative.n_max":99}"#, "speculative.n_max"),
            (r#"{"background":true}"#, "background"),
            (
                r#"{"chat_template_kwargs":{"chat_template":"x"}}"#,
                "chat_template_kwargs",
            ),
            (
                r#"{"tools":[{"type":"function"},{"type":"mcp"}]}"#,
                "tools[1].type",
            ),
            (
                r#"{"tools":[{"type":"namespace","tools":[{"type":"mcp"}]}]}"#,
                "tools[0].tools[0].type",
            ),
            (r#"{"max_tokens":1,"MAX_TOKENS":9}"#, "max_tokens"),
        ] {
            assert_eq!(
                refused(body).as_deref().map(fold),
                Some(fold(param)),
                "{body}"
            );
        }
    }

    #[test]
    fn reserved_key_is_refused() {
        assert!(refused(&with_part(r#"{"$serde_json::private::RawValue":"[0,0]"}"#)).is_some());
    }

    #[test]
    fn ambiguous_bodies_are_refused() {
        let hidden = with_part(r#"{"image_url":{"url":"http://a","url":"data:,"}}"#);
        for body in [
            r#"{"lora":[],"lor\u0061":null}"#,
            &hidden,
            "[]",
            "{} {}",
            "",
            &"[".repeat(9_999),
        ] {
            assert_eq!(refused(body).as_deref(), Some(""), "{body}");
        }
    }

    #[test]
    fn ordinary_requests_pass() {
        for body in [
            &with_part(
                r#"{"image_url":{"url":"data:image/png;base64,AAAA"}},{"text":"see https://example.com"}"#,
            ),
            &with_part(r#"{"input_audio":{"data":"AAAA","format":"wav"}}"#),
            r#"{"messages":[{"tool_calls":[{"function":{"arguments":{"url":"https://example.com"}}}]}]}"#,
            r#"{"tools":[{"type":"function","parameters":{"properties":{"url":{},"URL":{"type":"string"}}}}]}"#,
            r#"{"previous_response_id":null,"background":false,"store":true,"top_k":4,"next_year":1}"#,
            r#"{"chat_template_kwargs":{"enable_thinking":false},"service_tier":"auto"}"#,
        ] {
            assert_eq!(refused(body), None, "{body}");
        }
    }

    #[test]
    fn each_endpoint_takes_its_own_fields() {
        let passes =
            |endpoint: Endpoint, body: &str| check_request(endpoint, body.as_bytes()).is_ok();
        assert!(passes(Endpoint::Infill, r#"{"prompt":"a","n_predict":9}"#));
        assert!(passes(Endpoint::Tokenize, r#"{"prompt":"a"}"#));
        assert!(passes(
            Endpoint::Completions,
            r#"{"prompt":["a"],"best_of":1}"#
        ));
        assert!(passes(
            Endpoint::LlamaCompletion,
            r#"{"prompt":[1,"a"],"n_predict":9}"#
        ));
        assert!(!passes(
            Endpoint::LlamaCompletion,
            r#"{"prompt":{"multimodal_data":["file:///etc/passwd"]}}"#
        ));
        assert!(!passes(
            Endpoint::ApplyTemplate,
            r#"{"messages":[{"content":[{"image_url":"http://10.0.0.1"}]}]}"#
        ));
        assert!(!passes(
            Endpoint::Responses,
            r#"{"prompt":{"id":"stored"}}"#
        ));
        assert!(!passes(Endpoint::Messages, r#"{"n_predict":9}"#));
        assert!(!passes(
            Endpoint::Rerank,
            r#"{"documents":[{"image":"http://10.0.0.1"}]}"#
        ));
        assert!(!passes(
            Endpoint::Speech,
            r#"{"ref_audio":"file:///etc/passwd"}"#
        ));
        assert!(!passes(
            Endpoint::Transcriptions,
            r#"{"vllm_xargs[a]":"1"}"#
        ));
    }

    #[test]
    fn anthropic_blocks_pass_unless_the_server_would_fetch_them() {
        for part in [
            r#"{"type":"tool_use","input":{"url":"https://example.com"},"cache_control":{"type":"ephemeral"}}"#,
            r#"{"type":"document","source":{"type":"text","data":"Note: a"}}"#,
            r#"{"type":"image","source":{"type":"base64","data":"AAAA"}}"#,
        ] {
            assert_eq!(refused(&with_part(part)), None, "{part}");
        }
        let image = r#"{"type":"image","source":{"type":"url","url":"http://10.0.0.1"}}"#;
        let result = with_part(&format!(r#"{{"type":"tool_result","content":[{image}]}}"#));
        assert_eq!(
            refused(&result).unwrap(),
            "messages[0].content[0].content[0].source.url"
        );
    }

    proptest! {
        #[test]
        fn only_data_urls_pass(url in "(data:|http://|file:|/)?\\PC{0,20}") {
            let part = serde_json::json!({ "image_url": { "url": url } });
            prop_assert_eq!(refused(&with_part(&part.to_string())).is_none(), url.starts_with("data:"));
        }
    }
}
