//! A tool is the type of its arguments; its doc comments are what a model reads.

use std::sync::Arc;

use mesh30k_api::client::ApiClient;
use rmcp::handler::server::common::schema_for_type;
use rmcp::model::{self, JsonObject, ToolAnnotations};
use rmcp::schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::refusal::Refusal;

pub(super) trait Tool: DeserializeOwned + JsonSchema + 'static {
    /// Whether it spends nothing and has nobody work, so that a client may call it without asking its user.
    const IS_READ_ONLY: bool;

    /// Answers with an object.
    fn call(self, node: &ApiClient) -> Result<Value, Refusal>;
}

/// A tool in the table of all.
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) call: fn(JsonObject, &ApiClient) -> Result<Value, Refusal>,
    schema: fn() -> Arc<JsonObject>,
    is_read_only: bool,
}

impl Entry {
    pub(super) const fn of<T: Tool>(name: &'static str) -> Self {
        Self {
            name,
            call: |arguments, node| T::deserialize(Value::Object(arguments)).map_err(Refusal::invalid)?.call(node),
            schema: schema_for_type::<T>,
            is_read_only: T::IS_READ_ONLY,
        }
    }

    pub(super) fn describe(&self) -> model::Tool {
        let mut schema = Arc::unwrap_or_clone((self.schema)());
        schema.remove("title");
        let description = schema.remove("description").unwrap_or_default();
        model::Tool::new(self.name, description.as_str().unwrap_or_default().replace('\n', " "), schema)
            .with_annotations(ToolAnnotations::new().read_only(self.is_read_only))
    }
}
