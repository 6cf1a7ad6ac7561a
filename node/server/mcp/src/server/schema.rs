//! JSON Schemas in the subset that strict clients accept.
//!
//! Gemini refuses a list as `type`, and Ajv in strict mode refuses formats such as `uint32` and a
//! `$schema` that it has not loaded. Many clients do not resolve `$ref`.

use rmcp::model::JsonObject;
use rmcp::schemars::generate::SchemaSettings;
use rmcp::schemars::transform::RecursiveTransform;
use rmcp::schemars::{JsonSchema, Schema};
use serde_json::Value;

/// Returns the schema of `T`. An `Option` becomes a property that is not required.
pub(super) fn of<T: JsonSchema>() -> JsonObject {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    let schema = settings
        .with_transform(RecursiveTransform(simplify))
        .into_generator()
        .into_root_schema_for::<T>();
    schema.as_object().cloned().unwrap_or_default()
}

fn simplify(schema: &mut Schema) {
    for keyword in ["title", "format", "default"] {
        schema.remove(keyword);
    }
    let types = schema.get("type").and_then(Value::as_array);
    if let Some(only) = types
        .and_then(|types| types.iter().find(|name| *name != "null"))
        .cloned()
    {
        schema.insert("type".to_owned(), only);
    }
    if let Some(text) = schema
        .get("description")
        .and_then(Value::as_str)
        .map(|text| text.replace('\n', " "))
    {
        schema.insert("description".to_owned(), text.into());
    }
}
