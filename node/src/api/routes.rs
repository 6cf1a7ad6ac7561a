//! The table of routes, from which both the server and its description are made.

use aide::generate::GenContext;
use aide::openapi::{self, Operation};
use aide::operation::OperationHandler;
use aide::{OperationInput, OperationOutput};
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{self, MethodRouter};
use axum::{Json, Router};
use schemars::JsonSchema;
use serde::Serialize;

use super::state::ApiState;

/// What a route answers, by status.
pub(super) type Answers = Vec<(Option<openapi::StatusCode>, openapi::Response)>;

/// Routes that can describe themselves. aide's own router makes every schema as it is built; this one only keeps the functions that
/// do, so that a node pays for the description when somebody asks for it.
pub(super) struct Routes {
    pub(super) router: Router<ApiState>,
    pub(super) list: Vec<Route>,
}

/// One method of one path.
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    pub(super) takes: fn(&mut GenContext, &mut Operation),
    pub(super) answers: fn(&mut GenContext, &mut Operation) -> Answers,
}

macro_rules! method {
    ($name:ident) => {
        pub(super) fn $name<H, I, O, T>(self, path: &'static str, handler: H, summary: &'static str) -> Self
        where
            H: Handler<T, ApiState> + OperationHandler<I, O>,
            I: OperationInput,
            O: OperationOutput,
            T: 'static,
        {
            let (takes, answers) = (I::operation_input, O::inferred_responses);
            self.with(Route { method: stringify!($name), path, summary, takes, answers }, routing::$name(handler))
        }
    };
}

impl Routes {
    pub(super) fn new() -> Self {
        Self { router: Router::new(), list: Vec::new() }
    }

    method!(get);
    method!(post);

    pub(super) fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        self.list.extend(other.list);
        self
    }

    fn with(mut self, route: Route, handler: MethodRouter<ApiState>) -> Self {
        self.router = self.router.route(route.path, handler);
        self.list.push(route);
        self
    }
}

/// 202: it goes on after the answer.
pub(super) struct Begun<T>(pub(super) T);

impl<T: Serialize> IntoResponse for Begun<T> {
    fn into_response(self) -> Response {
        (StatusCode::ACCEPTED, Json(self.0)).into_response()
    }
}

impl<T: JsonSchema> OperationOutput for Begun<T> {
    type Inner = T;

    fn inferred_responses(context: &mut GenContext, operation: &mut Operation) -> Answers {
        let answer = Json::<T>::operation_response(context, operation).unwrap_or_default();
        let description = "Begun; it goes on after this answer.".to_owned();
        vec![(Some(openapi::StatusCode::Code(202)), openapi::Response { description, ..answer })]
    }
}

/// 200 for what is final, else 202.
pub(super) struct Submitted<T> {
    pub(super) is_final: bool,
    pub(super) answer: T,
}

impl<T: Serialize> IntoResponse for Submitted<T> {
    fn into_response(self) -> Response {
        if self.is_final { Json(self.answer).into_response() } else { Begun(self.answer).into_response() }
    }
}

impl<T: JsonSchema> OperationOutput for Submitted<T> {
    type Inner = T;

    fn inferred_responses(context: &mut GenContext, operation: &mut Operation) -> Answers {
        [Json::<T>::inferred_responses(context, operation), Begun::<T>::inferred_responses(context, operation)].concat()
    }
}
