//! Coerces a tool's arguments to the types in its schema.
//!
//! Models and clients often send a value in the wrong JSON type. Where only one reading is
//! possible, accepting it saves the model a failed call. A value that already has the right type is
//! never changed.

use mesh30k_api::json::count_values;
use rmcp::model::JsonObject;
use serde_json::Value;

use super::transport::{check_values, parse_bounded};
use crate::error::ToolError;

/// Returns `arguments` in the types of the object schema `schema`. The error names the argument
/// that does not fit.
pub(super) fn coerce(arguments: JsonObject, schema: &Value) -> Result<Value, ToolError> {
    object(arguments, schema, "")
}

/// Coerces the fields of one object. `prefix` is its path in the arguments, such as `files[0].`.
fn object(fields: JsonObject, schema: &Value, prefix: &str) -> Result<Value, ToolError> {
    let mut coerced = JsonObject::new();
    for (name, value) in fields {
        let property = &schema["properties"][&name];
        let is_required = schema["required"]
            .as_array()
            .is_some_and(|names| names.iter().any(|each| *each == *name));
        let is_omitted = value.is_null()
            || (!is_required && value == "")
            || (property["type"] != "string" && value == "null");
        if is_omitted {
            continue;
        }

        // Deserialisation refuses an unknown name, and lists the known ones.
        let value = if property.is_null() {
            value
        } else {
            convert(value, property, &format!("{prefix}{name}"))?
        };
        coerced.insert(name, value);
    }
    Ok(coerced.into())
}

fn convert(value: Value, schema: &Value, name: &str) -> Result<Value, ToolError> {
    let wanted = schema["type"].as_str().unwrap_or_default();
    let mismatch = |rule: &str, value: &Value| {
        ToolError::new(format!(
            "`{name}` must be {rule}, but it is {:.80}",
            value.to_string()
        ))
    };

    match (wanted, decoded(value, wanted)) {
        ("string", value @ Value::String(_)) | ("boolean", value @ Value::Bool(_)) => Ok(value),
        ("number", value @ Value::Number(_)) => Ok(value),
        // Format a float without an exponent. JSON would write a small amount as 1e-6.
        ("string", Value::Number(number)) if number.is_f64() => {
            Ok(number.as_f64().map(|float| float.to_string()).into())
        }
        // Some clients parse every argument that looks like JSON.
        ("string", value) if !value.is_null() => Ok(value.to_string().into()),
        ("integer", value) => {
            let min = integer(&schema["minimum"]);
            let max = integer(&schema["maximum"]);
            let min = min.unwrap_or(i64::MIN.into());
            let max = max.unwrap_or(u64::MAX.into());

            let number = integer(&value).filter(|number| (min..=max).contains(number));
            let number = number.and_then(serde_json::Number::from_i128);
            number
                .map(Value::from)
                .ok_or_else(|| mismatch(&format!("an integer from {min} to {max}"), &value))
        }
        ("object", Value::Object(fields)) => object(fields, schema, &format!("{name}.")),
        ("array", Value::Array(items)) => {
            if schema["items"]["type"] != "string" {
                let encoded = items.iter().filter_map(Value::as_str);
                let values: serde_json::Result<usize> =
                    encoded.map(|text| count_values(text.as_bytes())).sum();
                values.and_then(check_values).map_err(ToolError::new)?;
            }

            let item = |(index, item)| convert(item, &schema["items"], &format!("{name}[{index}]"));
            items.into_iter().enumerate().map(item).collect()
        }
        ("array", item) => convert(vec![item].into(), schema, name),
        (_, value) => Err(mismatch(&format!("of type {wanted}"), &value)),
    }
}

/// Parses a string that holds the JSON of a `wanted` value. Returns any other value unchanged.
fn decoded(value: Value, wanted: &str) -> Value {
    let parsed = match (wanted, value.as_str()) {
        ("string", _) | (_, None) => None,
        ("boolean", Some(text)) => parse_bounded(text.to_lowercase().as_bytes()).ok(),
        ("array", Some(text)) => parse_bounded(text.as_bytes()).ok().filter(Value::is_array),
        (_, Some(text)) => parse_bounded(text.as_bytes()).ok(),
    };
    parsed.unwrap_or(value)
}

/// Returns the value of a number without a fraction, such as `3` or `3.0`.
fn integer(value: &Value) -> Option<i128> {
    let whole = || {
        value
            .as_f64()
            .filter(|float| float.fract() == 0.0)
            .map(|float| float as i128)
    };
    value.as_number()?.as_i128().or_else(whole)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn coerced(arguments: &Value) -> Result<Value, String> {
        let text = json!({ "type": "string" });
        let count = json!({ "type": "integer", "minimum": 1, "maximum": 64 });
        let file = json!({ "type": "object", "required": ["text"], "properties": { "text": text, "count": count } });
        let properties = json!({
            "text": text, "count": count, "flag": { "type": "boolean" }, "ratio": { "type": "number" },
            "words": { "type": "array", "items": text }, "files": { "type": "array", "items": file },
        });
        coerce(
            arguments.as_object().unwrap().clone(),
            &json!({ "properties": properties }),
        )
        .map_err(|error| error.to_string())
    }

    #[test]
    fn sloppy_arguments_become_exact_and_exact_ones_do_not_change() {
        for (sloppy, exact) in [
            (
                json!({ "count": " 3", "flag": "True", "ratio": "0.5" }),
                json!({ "count": 3, "flag": true, "ratio": 0.5 }),
            ),
            (
                json!({ "count": 3.0, "text": 0.000_001 }),
                json!({ "count": 3, "text": "0.000001" }),
            ),
            (
                json!({ "text": "", "count": "null", "flag": null, "words": "", "unknown": null }),
                json!({}),
            ),
            (
                json!({ "text": { "a": [1] }, "words": "7" }),
                json!({ "text": r#"{"a":[1]}"#, "words": ["7"] }),
            ),
            (
                json!({ "text": "null", "words": r#"["", 7, "[]"]"# }),
                json!({ "text": "null", "words": ["", "7", "[]"] }),
            ),
            (
                json!({ "words": "[a-z] b" }),
                json!({ "words": ["[a-z] b"] }),
            ),
            (
                json!({ "files": r#"{"text": "", "count": "2"}"# }),
                json!({ "files": [{ "text": "", "count": 2 }] }),
            ),
        ] {
            assert_eq!(coerced(&sloppy).as_ref(), Ok(&exact));
            assert_eq!(coerced(&exact), Ok(exact));
        }
    }

    #[test]
    fn errors_name_the_argument_and_its_value() {
        for (arguments, error) in [
            (
                json!({ "count": 2.5 }),
                "`count` must be an integer from 1 to 64, but it is 2.5",
            ),
            (
                json!({ "count": "1e30" }),
                "`count` must be an integer from 1 to 64",
            ),
            (
                json!({ "flag": "maybe" }),
                "`flag` must be of type boolean, but it is \"maybe\"",
            ),
            (
                json!({ "words": [null] }),
                "`words[0]` must be of type string",
            ),
            (
                json!({ "files": [{ "count": 0 }] }),
                "`files[0].count` must be an integer",
            ),
        ] {
            assert!(
                coerced(&arguments).unwrap_err().starts_with(error),
                "{arguments}"
            );
        }
    }

    #[test]
    fn json_in_strings_cannot_exceed_the_limit_on_values() {
        let file = json!({ "text": "", "unknown": vec![0; 20_000] });
        let text = file.to_string();
        coerced(&json!({ "files": [text], "words": [text, text] })).unwrap();
        coerced(&json!({ "files": [text, text] })).unwrap_err();
        let both = json!([file, file]).to_string();
        coerced(&json!({ "files": both })).unwrap_err();
        assert!(parse_bounded(both.as_bytes()).unwrap_err().is_data());
    }
}
