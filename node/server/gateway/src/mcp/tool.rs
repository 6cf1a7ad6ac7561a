//! The `Tool` trait. Each tool is implemented on the struct that holds its arguments. The struct's doc comments become
//! the tool description for the model.

use std::sync::Arc;

use mesh30k_client::ApiClient;
use rmcp::handler::server::common::schema_for_type;
use rmcp::model::{self, JsonObject, ToolAnnotations};
use rmcp::schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::refusal::GatewayError;

pub(super) trait Tool: DeserializeOwned + JsonSchema + 'static {
    /// Whether the tool is read-only. A read-only tool spends nothing and starts no work, so a client may call it
    /// without asking the user.
    const IS_READ_ONLY: bool;

    /// Runs the tool and returns a JSON object.
    fn call(self, node: &ApiClient) -> Result<Value, GatewayError>;
}

/// A type-erased entry in the tool table.
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) call: fn(JsonObject, &ApiClient) -> Result<Value, GatewayError>,
    schema: fn() -> Arc<JsonObject>,
    is_read_only: bool,
}

impl Entry {
    pub(super) const fn of<T: Tool>(name: &'static str) -> Self {
        Self {
            name,
            call: |arguments, node| T::deserialize(Value::Object(arguments)).map_err(GatewayError::invalid)?.call(node),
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
