//! The API as OpenAPI 3.1, from the types that the handlers take and answer with.

use aide::generate::{self, GenContext};
use aide::openapi::{MediaType, Operation, Parameter, ParameterSchemaOrContent, ReferenceOr, Response, StatusCode};
use aide::{OperationOutput, UseApi};
use axum::Json;
use axum::http::header;
use axum::response::IntoResponse as _;
use mesh30k_api::live::LiveMessage;
use mesh30k_api::problem::Problem;
use schemars::Schema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use tokio::sync::OnceCell;

use super::bearer::SCHEMES;
use super::ledger::blocking;
use super::problem::{self, ApiError, PROBLEM_JSON};
use super::routes::{Answers, Route, Routes};
use super::server::routes;

const ABOUT: &str = "What a node answers on its own machine. Amounts are whole uFTNS, millionths of an FTNS; a name ends with its \
    unit. Integers have up to 64 bits. `/mcp` and `/openai/v1` follow the specifications of their makers and are not described here.";

/// The description, as `GET /v1/openapi.json` answers it.
#[must_use]
pub fn description() -> Value {
    let Routes { list, .. } = routes();
    let description = generate::in_context(|context| describe(&list, context));
    generate::reset_context();
    description
}

/// Made when it is first asked for, and kept as text: the tree takes many times the room.
pub(super) async fn serve() -> Result<UseApi<axum::response::Response, Json<Value>>, ApiError> {
    static TEXT: OnceCell<String> = OnceCell::const_new();
    let text = TEXT.get_or_try_init(|| blocking(|| description().to_string())).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], text.as_str()).into_response().into())
}

fn describe(routes: &[Route], context: &mut GenContext) -> Value {
    // A field that a request may leave out is always in an answer, so one type has two schemas. Those of answers get the names.
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = "/components/schemas".into());
    context.schema = settings.clone().with(|settings| settings.inline_subschemas = true).into_generator();
    let operations: Vec<Operation> = routes.iter().map(|route| request(route, context)).collect();

    context.schema = settings.for_serialize().into_generator();
    let mut paths = json!({});
    for (route, mut operation) in routes.iter().zip(operations) {
        let answers = (route.answers)(context, &mut operation).into_iter();
        let responses = operation.responses.get_or_insert_default();
        responses.responses.extend(answers.filter_map(|(status, answer)| Some((status?, ReferenceOr::Item(answer)))));
        for class in [4, 5] {
            responses.responses.insert(StatusCode::Range(class), ReferenceOr::ref_("#/components/responses/Problem"));
        }
        paths[route.path][route.method] = json!(operation);
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "mesh30k", "version": "1", "description": ABOUT },
        "paths": paths,
        "components": components(context),
    })
}

fn request(route: &Route, context: &mut GenContext) -> Operation {
    let words = route.path.split(|letter: char| !letter.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !["", "v1"].contains(word)).collect();
    let mut operation = Operation {
        operation_id: Some(format!("{}_{}", route.method, words.join("_"))),
        tags: words.iter().take(1).map(ToString::to_string).collect(),
        summary: Some(route.summary.to_owned()),
        ..Operation::default()
    };
    (route.takes)(context, &mut operation);
    for parameter in operation.parameters.iter_mut().filter_map(ReferenceOr::as_item_mut) {
        match parameter {
            Parameter::Path { parameter_data, .. } => {
                parameter_data.name = route.path.split(['{', '}']).nth(1).unwrap_or_default().to_owned();
            }
            Parameter::Query { parameter_data, .. } => {
                if let ParameterSchemaOrContent::Schema(object) = &mut parameter_data.format {
                    forbid_null(&mut object.json_schema);
                }
            }
            Parameter::Header { .. } | Parameter::Cookie { .. } => {}
        }
    }
    operation
}

/// A query has no way to say `null`; it leaves the parameter out.
fn forbid_null(schema: &mut Schema) {
    for (keyword, null) in [("type", json!("null")), ("enum", Value::Null), ("anyOf", json!({ "type": "null" }))] {
        if let Some(Value::Array(choices)) = schema.get_mut(keyword) {
            choices.retain(|choice| *choice != null);
        }
    }
    if let Some(only) = schema.pointer("/type/0").cloned() {
        schema.insert("type".to_owned(), only);
    }
    schema.ensure_object().retain(|_, value| !value.is_null());
}

fn components(context: &mut GenContext) -> Value {
    let problem = context.schema.subschema_for::<Problem>();
    let mut schemas = Value::Object(context.schema.take_definitions(true));
    schemas["Problem"]["properties"]["type"]["enum"] = problem::types().into();
    let tokens = SCHEMES.map(|scheme| {
        (scheme.name.to_owned(), json!({ "type": "http", "scheme": "bearer", "description": scheme.token }))
    });
    json!({
        "schemas": schemas,
        "securitySchemes": Map::from_iter(tokens),
        "responses": {
            "Problem": { "description": "What is wrong, and what to do.", "content": { PROBLEM_JSON: { "schema": problem } } },
        },
    })
}

/// Describes the live stream. OpenAPI 3.1 has no word for the items of a stream, hence the extension.
pub(super) struct EventStream;

impl OperationOutput for EventStream {
    type Inner = LiveMessage;

    fn inferred_responses(context: &mut GenContext, _: &mut Operation) -> Answers {
        let message = context.schema.subschema_for::<LiveMessage>().to_value();
        let stream = MediaType { extensions: [("x-message".to_owned(), message)].into(), ..MediaType::default() };
        let response = Response {
            description: "Server-sent events without end, each a whole state: see `LiveMessage`.".to_owned(),
            content: [("text/event-stream".to_owned(), stream)].into(),
            ..Response::default()
        };
        vec![(Some(StatusCode::Code(200)), response)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_says_what_it_answers() {
        let description = description();
        for Route { method, path, .. } in routes().list {
            let answers = description["paths"][path][method]["responses"].as_object().unwrap();
            assert!(answers.keys().any(|status| status.starts_with('2')), "{method} {path} hides its answer's type");
        }
    }

    /// The second would get a number, and which is the second changes with the order of the routes.
    #[test]
    fn no_two_types_have_one_name() {
        let description = description();
        let names = description["components"]["schemas"].as_object().unwrap().keys();
        let numbered: Vec<_> = names.filter(|name| name.ends_with('2')).collect();
        assert!(numbered.is_empty(), "give one of each another name by `#[schemars(rename)]`: {numbered:?}");
    }
}
