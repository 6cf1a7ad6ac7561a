//! The JSON body of a request.

use std::fmt;

use axum::http::StatusCode;
use mesh30k_models_core::calls::read_form;
use mesh30k_types::json::{error_text, parse_untrusted};
use serde::de::{DeserializeOwned, Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::error::OpenAiError;
use super::request::MESH_FIELD;

/// A JSON object whose values keep their bytes and their order.
///
/// [`Value`] sorts keys, which changes the answer: a model generates the properties of a JSON
/// schema in their order.
#[derive(Clone, Debug, Default)]
pub struct RequestBody(Vec<(String, Box<RawValue>)>);

impl RequestBody {
    /// Parses a body.
    ///
    /// # Errors
    /// Fails with status 400 unless `bytes` is a JSON object.
    pub fn parse(bytes: &[u8]) -> Result<Self, OpenAiError> {
        parse_untrusted(bytes).map_err(|error| {
            let message = format!(
                "the request body must be a JSON object: {}",
                error_text(&error)
            );
            OpenAiError::new(StatusCode::BAD_REQUEST, "invalid_json", message)
        })
    }

    /// Parses a multipart form, whose `content_type` names the boundary. Its part `mesh30k` is
    /// JSON.
    ///
    /// # Errors
    /// Fails with status 400 unless `bytes` is such a form.
    pub fn parse_form(content_type: &str, bytes: &[u8]) -> Result<Self, OpenAiError> {
        let invalid =
            |message: String| OpenAiError::new(StatusCode::BAD_REQUEST, "invalid_form", message);
        let mut body = Self::parse(
            &read_form(content_type, bytes).map_err(|refusal| invalid(refusal.message))?,
        )?;

        // An SDK spreads an object over parts such as `mesh30k[checks][][block]`. Ignoring them
        // would skip the checks.
        if body
            .names()
            .any(|name| name.starts_with(MESH_FIELD) && name != MESH_FIELD)
        {
            return Err(invalid(format!(
                "send `{MESH_FIELD}` as one part of the form, with JSON as its text"
            )));
        }

        if let Some(options) = body.get::<String>(MESH_FIELD)? {
            body.set(MESH_FIELD, &Self::parse(options.as_bytes())?);
        }
        if body.value("stream") == "true" {
            body.set("stream", &true);
        }
        Ok(body)
    }

    /// Returns the bytes of a field, or `None` if it is missing or null.
    pub fn raw(&self, name: &str) -> Option<&RawValue> {
        self.0
            .iter()
            .find(|(key, value)| key == name && value.get() != "null")
            .map(|(_, value)| &**value)
    }

    /// Returns a field, or `None` if it is missing or null.
    ///
    /// # Errors
    /// Fails with status 400 if the field is not a `T`.
    pub fn get<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, OpenAiError> {
        let parsed = self
            .raw(name)
            .map(|raw| serde_json::from_str(raw.get()))
            .transpose();
        parsed.map_err(|error| {
            OpenAiError::invalid(name, format!("`{name}` is invalid: {}", error_text(&error)))
        })
    }

    /// Returns a field, or null if it is missing.
    pub fn value(&self, name: &str) -> Value {
        self.get(name).ok().flatten().unwrap_or_default()
    }

    /// Replaces or appends a field.
    pub fn set(&mut self, name: &str, value: &(impl Serialize + ?Sized)) {
        let value = to_raw_value(value).unwrap_or_default();
        match self.0.iter_mut().find(|(key, _)| key == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name.to_owned(), value)),
        }
    }

    /// Returns the body with a field replaced or appended.
    #[must_use]
    pub fn with(mut self, name: &str, value: &(impl Serialize + ?Sized)) -> Self {
        self.set(name, value);
        self
    }

    /// Removes a top-level field, if it is present.
    pub fn remove(&mut self, name: &str) {
        self.0.retain(|(key, _)| key != name);
    }

    /// Removes the top-level fields whose names match, and returns those names.
    pub(super) fn remove_matching(&mut self, matches: impl Fn(&str) -> bool) -> Vec<String> {
        self.0
            .extract_if(.., |(name, _)| matches(name))
            .map(|(name, _)| name)
            .collect()
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode(|_| true)
    }

    /// Encodes the body without one top-level field.
    pub(super) fn to_bytes_without(&self, name: &str) -> Vec<u8> {
        self.encode(|key| key != name)
    }

    /// Returns the size of the encoded body, without any escapes in the names of its fields.
    pub fn size_bytes(&self) -> usize {
        // A field also has two quotes, a colon, and a comma or the closing brace.
        1 + self
            .0
            .iter()
            .map(|(name, value)| name.len() + value.get().len() + 4)
            .sum::<usize>()
    }

    fn encode(&self, is_kept: impl Fn(&str) -> bool) -> Vec<u8> {
        // Allocate once, because a growing buffer could end up twice as large as needed.
        let mut bytes = Vec::with_capacity(self.size_bytes());
        let fields = self
            .0
            .iter()
            .filter(|field| is_kept(&field.0))
            .map(|field| (&field.0, &field.1));
        let written = serde_json::Serializer::new(&mut bytes).collect_map(fields);
        written.map(|()| bytes).unwrap_or_default()
    }
}

impl Serialize for RequestBody {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for RequestBody {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for RequestBody {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut access: A) -> Result<Self, A::Error> {
        while let Some(field) = access.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_spelling_of_values_are_kept() {
        let kept =
            r#""z":{"b": 1.10, "a":"\u00e9"},"seed":123456789012345678901234567890,"a":null"#;
        let mut body =
            RequestBody::parse(format!(r#"{{"model":"auto","mesh30k":{{}},{kept}}}"#).as_bytes())
                .unwrap();
        body.remove("mesh30k");
        body.set("model", "small");
        assert_eq!(
            String::from_utf8(body.to_bytes()).unwrap(),
            format!(r#"{{"model":"small",{kept}}}"#)
        );
    }

    #[test]
    fn encoded_body_has_no_spare_capacity() {
        let bytes = RequestBody::default()
            .with("model", "m")
            .with("prompt", &"a".repeat(1_000))
            .to_bytes();
        assert_eq!(bytes.capacity(), bytes.len());
    }

    #[test]
    fn checks_in_a_form_are_read_or_refused() {
        let parse = |name: &str| {
            let form = format!(
                "--b\r\nContent-Disposition: form-data; name={name}\r\n\r\n{{\"checks\":[]}}\r\n--b--"
            );
            RequestBody::parse_form("multipart/form-data; boundary=b", form.as_bytes())
        };
        assert!(parse("mesh30k").unwrap().value("mesh30k")["checks"].is_array());
        assert_eq!(parse("mesh30k[checks]").unwrap_err().code, "invalid_form");
    }
}
