//! Drops the optional parts of a request that must not reach another owner's server.
//!
//! Many clients add them to every request, such as Codex its tool `web_search`. Refusing them would
//! lock those clients out. The agent still refuses all of them, because a hostile requester does
//! not use the gateway.

use std::collections::BTreeSet;
use std::convert::Infallible;

use axum::http::HeaderValue;
use axum::response::{IntoResponseParts, ResponseParts};
use mesh30k_models_core::calls::{is_optional_field, is_optional_tool};

use super::body::RequestBody;

/// The response header that names what was dropped.
const DROPPED_HEADER: &str = "mesh30k-dropped";
/// Maximum number of names in that header, and of characters in each.
const NAMES_MAX: usize = 16;
const NAME_CHARS_MAX: usize = 64;

/// The names of what was dropped from a request, such as `keep_alive` and `tools.web_search`. As a
/// part of a response, they become the header `mesh30k-dropped`.
#[derive(Debug, Default)]
pub struct Dropped(BTreeSet<String>);

impl Dropped {
    /// Removes the optional fields and hosted tools from `body`.
    pub fn take_from(body: &mut RequestBody) -> Self {
        let mut dropped = Self::default();
        body.remove_matching(is_optional_field)
            .iter()
            .for_each(|name| dropped.add(name));
        dropped.take_tools(body);
        dropped
    }

    /// Removes the optional hosted tools. A hosted tool stays if `tool_choice` selects it, or if no
    /// other tool would remain. The request then fails its check.
    fn take_tools(&mut self, body: &mut RequestBody) {
        let Ok(Some(tools)) = body.get::<Vec<RequestBody>>("tools") else {
            return;
        };

        let choice = body.value("tool_choice");
        let is_optional = |tool: &RequestBody| {
            let is_chosen = |key: &str| {
                choice
                    .get(key)
                    .is_some_and(|chosen| *chosen == tool.value(key))
            };
            tool.value("type").as_str().is_some_and(is_optional_tool)
                && !is_chosen("type")
                && !is_chosen("name")
        };
        let (optional, kept): (Vec<_>, Vec<_>) = tools.into_iter().partition(is_optional);
        if optional.is_empty() || kept.is_empty() {
            return;
        }

        body.set("tools", &kept);
        for tool in optional {
            self.add(&format!(
                "tools.{}",
                tool.value("type").as_str().unwrap_or_default()
            ));
        }
    }

    fn add(&mut self, name: &str) {
        if self.0.len() < NAMES_MAX {
            let printable = |letter: char| {
                if letter.is_ascii_graphic() {
                    letter
                } else {
                    '?'
                }
            };
            self.0
                .insert(name.chars().take(NAME_CHARS_MAX).map(printable).collect());
        }
    }
}

impl IntoResponseParts for Dropped {
    type Error = Infallible;

    fn into_response_parts(self, mut parts: ResponseParts) -> Result<ResponseParts, Infallible> {
        let names = Vec::from_iter(self.0).join(", ");
        if !names.is_empty()
            && let Ok(value) = HeaderValue::from_str(&names)
        {
            parts.headers_mut().insert(DROPPED_HEADER, value);
        }
        Ok(parts)
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;
    use mesh30k_agents_core::Endpoint;
    use mesh30k_models_core::calls::check_request;

    use super::*;

    #[test]
    fn hints_and_offered_hosted_tools_are_dropped_and_named() {
        let kept = r#"{"type":"function","parameters":{"z": 1.0,"a":2}},{"name":"untyped"}"#;
        let sent = format!(
            r#"{{"Keep_Alive":"5m","tools":[{{"type":"web_search"}},{kept}],"tool_choice":"auto"}}"#
        );
        check_request(Endpoint::Responses, sent.as_bytes()).unwrap_err();
        let mut body = RequestBody::parse(sent.as_bytes()).unwrap();
        let response = (Dropped::take_from(&mut body), "").into_response();
        assert_eq!(
            response.headers()[DROPPED_HEADER],
            "Keep_Alive, tools.web_search"
        );
        assert_eq!(
            body.to_bytes(),
            format!(r#"{{"tools":[{kept}],"tool_choice":"auto"}}"#).into_bytes()
        );
        check_request(Endpoint::Responses, &body.to_bytes()).unwrap();
    }

    #[test]
    fn what_the_answer_depends_on_is_still_refused() {
        for sent in [
            r#"{"previous_response_id":"r"}"#,
            r#"{"lora":[]}"#,
            r#"{"tools":[{"type":"web_search"}]}"#,
            r#"{"tools":[{"type":"function"},{"type":"file_search"}]}"#,
            r#"{"tools":[{"type":"function"},{"type":"web_search"}],"tool_choice":{"type":"web_search"}}"#,
            r#"{"tools":[{"name":"f"},{"type":"web_search_1","name":"w"}],"tool_choice":{"type":"tool","name":"w"}}"#,
        ] {
            let mut body = RequestBody::parse(sent.as_bytes()).unwrap();
            assert!(Dropped::take_from(&mut body).0.is_empty(), "{sent}");
            check_request(Endpoint::Responses, &body.to_bytes()).unwrap_err();
        }
    }
}
