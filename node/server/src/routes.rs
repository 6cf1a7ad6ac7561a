//! The route table. Both the router and the OpenAPI description are built from it.

use std::sync::Arc;

use aide::generate::GenContext;
use aide::openapi::{self, MediaType, Operation};
use aide::operation::OperationHandler;
use aide::{OperationInput, OperationOutput};
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{self, MethodRouter};
use axum::{Json, Router};
use futures::future::BoxFuture;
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
    pub(super) list: Vec<Route>,
    /// The method and path of each route that the OpenAPI description leaves out.
    pub(super) undescribed: Vec<(&'static str, String)>,
}

/// OpenAPI metadata of one route (an HTTP method and a path).
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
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

macro_rules! method {
    ($name:ident, $undescribed:ident) => {
        pub(super) fn $undescribed<H: Handler<T, ApiState>, T: 'static>(
            mut self,
            path: &str,
            handler: H,
        ) -> Self {
            self.router = self
                .router
                .route(path, routing::$name(BoxedHandler::new(handler)));
            self.undescribed.push((stringify!($name), path.to_owned()));
            self
        }

        pub(super) fn $name<H, I, O, T>(
            self,
            path: &'static str,
            handler: H,
            summary: &'static str,
        ) -> Self
        where
            H: Handler<T, ApiState> + OperationHandler<I, O>,
            I: OperationInput,
            O: OperationOutput,
            T: 'static,
        {
            let takes = I::operation_input;
            let answers = O::inferred_responses;
            self.with(
                Route {
                    method: stringify!($name),
                    path,
                    summary,
                    takes,
                    answers,
                },
                routing::$name(BoxedHandler::new(handler)),
            )
        }
    };
}

impl Routes {
    pub(super) fn new() -> Self {
        Self {
            router: Router::new(),
            list: Vec::new(),
            undescribed: Vec::new(),
        }
    }

    method!(get, undescribed_get);
    method!(post, undescribed_post);

    pub(super) fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        self.list.extend(other.list);
        self.undescribed.extend(other.undescribed);
        self
    }

    fn with(mut self, route: Route, handler: MethodRouter<ApiState>) -> Self {
        self.router = self.router.route(route.path, handler);
        self.list.push(route);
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
