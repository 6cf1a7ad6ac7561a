//! Pairs each row of [`mesh30k_api::routes`] with its handler. Both the router and the OpenAPI
//! description are built from these pairs.

use std::sync::Arc;

use aide::generate::GenContext;
use aide::openapi::{self, MediaType, Operation};
use aide::operation::OperationHandler;
use aide::{OperationInput, OperationOutput};
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing;
use axum::{Json, Router};
use futures::future::BoxFuture;
use mesh30k_api::routes::{Endpoint, Method, Route};
use schemars::JsonSchema;
use serde::Serialize;

use super::state::ApiState;

/// A route's responses, by status code.
pub(super) type Answers = Vec<(Option<openapi::StatusCode>, openapi::Response)>;

/// A router with lazy OpenAPI metadata.
///
/// aide's router builds every schema at startup. This type stores only the functions that build the
/// schemas, and calls them when the description is first requested.
pub(super) struct Routes {
    pub(super) router: Router<ApiState>,
    pub(super) described: Vec<Described>,
    /// The routes that the OpenAPI description leaves out.
    pub(super) undescribed: Vec<Route>,
}

/// A route with the OpenAPI metadata of its handler.
pub(super) struct Described {
    pub(super) route: Route,
    /// The names of the row's type and of the handler's signature, which a test compares. Trait
    /// bounds for that would slow down the build.
    #[cfg(test)]
    type_names: [&'static str; 3],
    pub(super) takes: fn(&mut GenContext, &mut Operation),
    pub(super) answers: fn(&mut GenContext, &mut Operation) -> Answers,
}

/// A type-erased handler. Without it, axum would compile its stack of services again for every
/// route.
#[derive(Clone)]
struct BoxedHandler(Arc<dyn Fn(Request, ApiState) -> ResponseFuture + Send + Sync>);

type ResponseFuture = BoxFuture<'static, Response>;

impl BoxedHandler {
    fn new<T>(handler: impl Handler<T, ApiState>) -> Self {
        Self(Arc::new(move |request, state| {
            Box::pin(handler.clone().call(request, state))
        }))
    }
}

impl Handler<(), ApiState> for BoxedHandler {
    type Future = ResponseFuture;

    fn call(self, request: Request, state: ApiState) -> ResponseFuture {
        (self.0)(request, state)
    }
}

impl Routes {
    pub(super) fn new() -> Self {
        Self {
            router: Router::new(),
            described: Vec::new(),
            undescribed: Vec::new(),
        }
    }

    /// Serves `endpoint` with `handler`, and describes it.
    pub(super) fn route<P, Q, B, A, H, I, O, T>(
        mut self,
        endpoint: Endpoint<P, Q, B, A>,
        handler: H,
    ) -> Self
    where
        H: Handler<T, ApiState> + OperationHandler<I, O>,
        I: OperationInput,
        O: OperationOutput,
        T: 'static,
    {
        let route = endpoint.route();
        self.described.push(Described {
            route,
            #[cfg(test)]
            type_names: [
                std::any::type_name::<(P, Q, B, A)>(),
                std::any::type_name::<I>(),
                std::any::type_name::<O>(),
            ],
            takes: I::operation_input,
            answers: O::inferred_responses,
        });
        self.serve(route, BoxedHandler::new(handler))
    }

    /// Serves a route that the OpenAPI description leaves out.
    pub(super) fn undescribed<T>(
        mut self,
        route: Route,
        handler: impl Handler<T, ApiState>,
    ) -> Self {
        self.undescribed.push(route);
        self.serve(route, BoxedHandler::new(handler))
    }

    pub(super) fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        self.described.extend(other.described);
        self.undescribed.extend(other.undescribed);
        self
    }

    fn serve(mut self, route: Route, handler: BoxedHandler) -> Self {
        let handler = match route.method {
            Method::Get => routing::get(handler),
            Method::Post => routing::post(handler),
        };
        self.router = self.router.route(route.path, handler);
        self
    }
}

/// Describes a response of server-sent events whose data is a `T`. OpenAPI 3.1 cannot describe
/// stream items, so this uses the `x-message` extension.
pub(super) fn event_stream<T: JsonSchema>(context: &mut GenContext, description: &str) -> Answers {
    let message = context.schema.subschema_for::<T>().to_value();
    let stream = MediaType {
        extensions: [("x-message".to_owned(), message)].into(),
        ..MediaType::default()
    };
    let response = openapi::Response {
        description: description.to_owned(),
        content: [("text/event-stream".to_owned(), stream)].into(),
        ..openapi::Response::default()
    };
    vec![(Some(openapi::StatusCode::Code(200)), response)]
}

/// A 202 response: the operation continues asynchronously.
pub(super) struct AcceptedResponse<T>(pub(super) T);

impl<T: Serialize> IntoResponse for AcceptedResponse<T> {
    fn into_response(self) -> Response {
        (StatusCode::ACCEPTED, Json(self.0)).into_response()
    }
}

impl<T: JsonSchema> OperationOutput for AcceptedResponse<T> {
    type Inner = T;

    fn inferred_responses(context: &mut GenContext, operation: &mut Operation) -> Answers {
        let answer = Json::<T>::operation_response(context, operation).unwrap_or_default();
        let description = "Accepted. The operation continues asynchronously.".to_owned();
        vec![(
            Some(openapi::StatusCode::Code(202)),
            openapi::Response {
                description,
                ..answer
            },
        )]
    }
}

/// A 200 response if the transaction is final, and 202 otherwise.
pub(super) struct Submitted<T> {
    pub(super) is_final: bool,
    pub(super) answer: T,
}

impl<T: Serialize> IntoResponse for Submitted<T> {
    fn into_response(self) -> Response {
        if self.is_final {
            Json(self.answer).into_response()
        } else {
            AcceptedResponse(self.answer).into_response()
        }
    }
}

impl<T: JsonSchema> OperationOutput for Submitted<T> {
    type Inner = T;

    fn inferred_responses(context: &mut GenContext, operation: &mut Operation) -> Answers {
        [
            Json::<T>::inferred_responses(context, operation),
            AcceptedResponse::<T>::inferred_responses(context, operation),
        ]
        .concat()
    }
}

#[cfg(test)]
mod tests {
    use std::any::type_name;

    use mesh30k_api::routes::{DASHBOARD, DASHBOARD_FILE, EXPLORER, MCP, ROUTES, Raw, Text};

    use crate::server::routes;

    /// Returns the first type argument of the first of `wrappers` that the type `name` contains.
    fn argument<'a>(name: &'a str, wrappers: &[&str]) -> Option<&'a str> {
        let (_, rest) = wrappers
            .iter()
            .find_map(|wrapper| name.split_once(&format!("::{wrapper}<")))?;

        let mut depth = 0;
        for (index, letter) in rest.char_indices() {
            match letter {
                '>' | ',' if depth == 0 => return Some(&rest[..index]),
                '<' => depth += 1,
                '>' => depth -= 1,
                _ => {}
            }
        }
        None
    }

    #[test]
    fn every_row_has_a_handler() {
        let all = routes();
        let mut served = all.undescribed;
        served.extend(all.described.iter().map(|described| described.route));
        // The dashboard and the MCP server have their own routers.
        served.extend([
            DASHBOARD.route(),
            DASHBOARD_FILE.route(),
            EXPLORER.route(),
            MCP.route(),
        ]);

        for route in ROUTES {
            assert!(served.contains(route), "{route} has no handler");
        }
    }

    #[test]
    fn every_handler_has_the_types_of_its_row() {
        for described in routes().described {
            let [row, inputs, output] = described.type_names;
            let no_json = if inputs.contains("::Upload") {
                type_name::<Raw>()
            } else {
                "()"
            };
            let handler = format!(
                "({}, {}, {}, {})",
                argument(inputs, &["Segment", "Segments"]).unwrap_or("()"),
                argument(inputs, &["Params"]).unwrap_or("()"),
                argument(inputs, &["Body"]).unwrap_or(no_json),
                argument(output, &["Json", "AcceptedResponse", "Submitted"])
                    .unwrap_or(type_name::<Raw>()),
            );

            let row = row.replace(type_name::<Text>(), type_name::<String>());
            assert_eq!(handler, row, "{}", described.route);
        }
    }
}
