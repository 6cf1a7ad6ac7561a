//! OpenAPI 3.1 description, generated from the handlers' request and response types.

use aide::generate::{self, GenContext};
use aide::openapi::{
    Operation, Parameter, ParameterSchemaOrContent, ReferenceOr, SecurityRequirement, StatusCode,
};
use aide::{OperationOutput, UseApi};
use axum::http::header;
use axum::response::IntoResponse as _;
use axum::{Extension, Json};
use mesh30k_api::live::LiveMessage;
use mesh30k_api::permissions::Permission;
use mesh30k_api::problem::Problem;
use schemars::Schema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use tokio::sync::OnceCell;

use super::auth;
use super::ledger::blocking;
use super::routes::{Answers, Described, event_stream};
use super::server::routes;
use crate::gateway::{self, ViaGateway};
use crate::http::bearer::SCHEMES;
use crate::http::problem::{self, ApiError, PROBLEM_JSON};

const ABOUT: &str = "The local HTTP API of a mesh30k node. Amounts are integers in uFTNS \
    (millionths of an FTNS), and field names end with their unit. Integers have up to 64 bits. \
    A token that is optional here is required in a private mesh, except for `/metrics`, and on a \
    node that is behind a proxy. \
    `/mcp` and `/openai/v1` follow the MCP and OpenAI specifications and are not described here.";

const ABOUT_GATEWAY: &str = "The gateway of a mesh30k network. It needs no token. Amounts are \
    integers in uFTNS (millionths of an FTNS), and field names end with their unit. Integers have \
    up to 64 bits. Beyond a rate limit, a request gets status 429 with a `Retry-After` header.";

/// Returns the OpenAPI description that `GET /v1/openapi.json` serves.
pub fn description() -> Value {
    description_of(&routes().described)
}

/// Returns the description of the routes that a gateway serves.
fn gateway_description() -> Value {
    let mut described = routes().described;
    described.retain(|described| gateway::serves(&described.route));
    let mut description = description_of(&described);

    description["info"]["description"] = ABOUT_GATEWAY.into();
    description["components"]["securitySchemes"] = json!({});
    for Described { route, .. } in described {
        let method = route.method.as_str().to_lowercase();
        description["paths"][route.path][method]["security"] = json!([]);
    }
    description
}

fn description_of(described: &[Described]) -> Value {
    let description = generate::in_context(|context| describe(described, context));
    generate::reset_context();
    description
}

/// Serves the description. It is built on first use and cached as text, which is much smaller than
/// the JSON tree.
pub(super) async fn serve(
    via_gateway: Option<Extension<ViaGateway>>,
) -> Result<UseApi<axum::response::Response, Json<Value>>, ApiError> {
    static OF_NODE: OnceCell<String> = OnceCell::const_new();
    static OF_GATEWAY: OnceCell<String> = OnceCell::const_new();
    let (cache, build): (_, fn() -> Value) = match via_gateway {
        Some(_) => (&OF_GATEWAY, gateway_description),
        None => (&OF_NODE, description),
    };
    let text = cache
        .get_or_try_init(|| blocking(move || build().to_string()))
        .await?;
    Ok(
        ([(header::CONTENT_TYPE, "application/json")], text.as_str())
            .into_response()
            .into(),
    )
}

fn describe(routes: &[Described], context: &mut GenContext) -> Value {
    // An optional field may be omitted in requests but is always present in responses. A type
    // therefore needs separate request and response schemas. Request schemas are inlined, and
    // response schemas are named components.
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into());
    context.schema = settings
        .clone()
        .with(|settings| settings.inline_subschemas = true)
        .into_generator();
    let operations: Vec<Operation> = routes.iter().map(|route| request(route, context)).collect();

    context.schema = settings.for_serialize().into_generator();
    let mut paths = json!({});
    for (Described { route, answers, .. }, mut operation) in routes.iter().zip(operations) {
        let answers = answers(context, &mut operation).into_iter();
        let responses = operation.responses.get_or_insert_default();
        responses.responses.extend(
            answers.filter_map(|(status, answer)| Some((status?, ReferenceOr::Item(answer)))),
        );
        for class in [4, 5] {
            responses.responses.insert(
                StatusCode::Range(class),
                ReferenceOr::ref_("#/components/responses/Problem"),
            );
        }
        paths[route.path][route.method.as_str().to_lowercase()] = json!(operation);
    }

    json!({
        "openapi": "3.1.0",
        "info": { "title": "mesh30k", "version": "1", "description": ABOUT },
        "paths": paths,
        "components": components(context),
    })
}

fn request(Described { route, takes, .. }: &Described, context: &mut GenContext) -> Operation {
    let method = route.method.as_str().to_lowercase();
    let words = route
        .path
        .split(|letter: char| !letter.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !["", "v1"].contains(word)).collect();
    let mut operation = Operation {
        operation_id: Some(format!("{method}_{}", words.join("_"))),
        tags: words.iter().take(1).map(ToString::to_string).collect(),
        summary: Some(route.summary.to_owned()),
        ..Operation::default()
    };

    takes(context, &mut operation);
    for scheme in auth::schemes(route.permission) {
        scheme.add_to(&mut operation);
    }
    // An empty requirement makes the token optional. The node's network and settings decide.
    if route.permission == Permission::ReadMetrics || route.permission.is_read() {
        operation.security.push(SecurityRequirement::default());
    }

    for parameter in operation
        .parameters
        .iter_mut()
        .filter_map(ReferenceOr::as_item_mut)
    {
        match parameter {
            Parameter::Path { parameter_data, .. } if parameter_data.name.is_empty() => {
                parameter_data.name = route
                    .path
                    .split(['{', '}'])
                    .nth(1)
                    .unwrap_or_default()
                    .to_owned();
            }
            Parameter::Query { parameter_data, .. } => {
                if let ParameterSchemaOrContent::Schema(object) = &mut parameter_data.format {
                    forbid_null(&mut object.json_schema);
                }
            }
            Parameter::Path { .. } | Parameter::Header { .. } | Parameter::Cookie { .. } => {}
        }
    }
    operation
}

/// Removes `null` from a query parameter's schema, because a query string expresses "no value" by
/// omitting the parameter.
fn forbid_null(schema: &mut Schema) {
    for (keyword, null) in [
        ("type", json!("null")),
        ("enum", Value::Null),
        ("anyOf", json!({ "type": "null" })),
    ] {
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
        (
            scheme.name.to_owned(),
            json!({ "type": "http", "scheme": "bearer", "description": scheme.token }),
        )
    });
    json!({
        "schemas": schemas,
        "securitySchemes": Map::from_iter(tokens),
        "responses": {
            "Problem": { "description": "An error, as RFC 9457 problem details.", "content": { PROBLEM_JSON: { "schema": problem } } },
        },
    })
}

/// OpenAPI output type of the live stream.
pub(super) struct EventStream;

impl OperationOutput for EventStream {
    type Inner = LiveMessage;

    fn inferred_responses(context: &mut GenContext, _: &mut Operation) -> Answers {
        event_stream::<LiveMessage>(
            context,
            "An endless stream of server-sent events, each a full snapshot. See `LiveMessage`.",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_describes_its_response() {
        let description = description();
        for Described { route, .. } in routes().described {
            let method = route.method.as_str().to_lowercase();
            let answers = description["paths"][route.path][method]["responses"]
                .as_object()
                .unwrap();
            assert!(
                answers.keys().any(|status| status.starts_with('2')),
                "{route} hides its answer's type"
            );
        }
    }

    /// If two types have the same name, schemars appends a number to one of them. The choice
    /// depends on the route order, so duplicate names would make the schema names unstable.
    #[test]
    fn schema_names_are_unique() {
        let description = description();
        let names = description["components"]["schemas"]
            .as_object()
            .unwrap()
            .keys();
        let numbered: Vec<_> = names.filter(|name| name.ends_with('2')).collect();
        assert!(
            numbered.is_empty(),
            "give one of each another name by `#[schemars(rename)]`: {numbered:?}"
        );
    }
}
