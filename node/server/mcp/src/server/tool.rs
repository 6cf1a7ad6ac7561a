//! The `Tool` trait. Each tool is implemented on the struct that holds its arguments. The struct's
//! doc comments become the tool description for the model.

use std::pin::Pin;

use mesh30k_api::permissions::Permission;
use rmcp::model::{self, JsonObject, ToolAnnotations};
use rmcp::schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::context::Context;
use super::{arguments, schema};
use crate::error::ToolError;

type ToolFuture = Pin<Box<dyn Future<Output = Result<Value, ToolError>> + Send>>;

pub(super) trait Tool: DeserializeOwned + JsonSchema + Send + 'static {
    /// Whether the tool is read-only. A read-only tool spends nothing and starts no work, so a
    /// client may call it without asking the user.
    const IS_READ_ONLY: bool;

    /// Runs the tool and returns a JSON object.
    fn call(self, context: Context) -> impl Future<Output = Result<Value, ToolError>> + Send;
}

/// A type-erased entry in the tool table.
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) permissions: &'static [Permission],
    pub(super) call: fn(JsonObject, Context) -> ToolFuture,
    schema: fn() -> JsonObject,
    is_read_only: bool,
}

impl Entry {
    pub(super) const fn of<T: Tool>(
        name: &'static str,
        permissions: &'static [Permission],
    ) -> Self {
        Self {
            name,
            permissions,
            call: start::<T>,
            schema: schema::of::<T>,
            is_read_only: T::IS_READ_ONLY,
        }
    }

    pub(super) fn describe(&self) -> model::Tool {
        let mut schema = (self.schema)();
        let description = schema.remove("description").unwrap_or_default();
        model::Tool::new(
            self.name,
            description.as_str().unwrap_or_default().to_owned(),
            schema,
        )
        .with_annotations(ToolAnnotations::new().read_only(self.is_read_only))
    }
}

fn start<T: Tool>(arguments: JsonObject, context: Context) -> ToolFuture {
    Box::pin(async move {
        let arguments = arguments::coerce(arguments, &schema::of::<T>().into())?;
        T::deserialize(arguments)
            .map_err(ToolError::new)?
            .call(context)
            .await
    })
}
