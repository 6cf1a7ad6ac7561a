//! The node's API, called with the token of the MCP client.

use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Request, StatusCode, header};
use mesh30k_api::json::parse_untrusted;
use mesh30k_api::permissions::Permission;
use mesh30k_api::problem::Problem;
use mesh30k_api::routes::{self, Endpoint, Request as ApiRequest};
use mesh30k_client::models::ChatAnswer;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_runtime::supervise::spawn_blocking;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tower_service::Service as _;

use crate::error::ToolError;
use crate::server::Directories;

/// Maximum size of a response. It fits a program's largest output in Base64.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The machine on which the stdio server runs. Both methods may block. They are called for every
/// request, so they must return the current state.
pub trait Machine: Send + Sync {
    /// Returns a client for one request that needs `permission`. It has the assistant's token or
    /// none. Only for [`Permission::is_read`] may it have the user's own.
    fn node(&self, permission: Permission) -> Result<ApiClient, String>;

    /// Returns the local files that tools may use.
    fn directories(&self) -> Directories;
}

/// A way to call the node's API. In both ways, the node checks the token's permissions.
#[derive(Clone)]
pub(crate) enum Upstream {
    /// Function calls, for the server inside the node.
    InProcess {
        api: Router,
        authorization: Option<HeaderValue>,
    },
    /// HTTP requests, for `mesh30k node mcp`.
    Http(Arc<dyn Machine>),
}

/// The part of the node's API that one tool may use, whatever its token allows.
#[derive(Clone)]
pub(crate) struct ToolApi {
    upstream: Upstream,
    permissions: &'static [Permission],
}

impl ToolApi {
    /// Sends the request of a route, and decodes its answer.
    pub(crate) async fn call<Q: Default + 'static, A: DeserializeOwned + Send + 'static>(
        &self,
        endpoint: Endpoint<(), Q, (), A>,
    ) -> Result<A, ToolError> {
        let encoded = endpoint.clone().into_request().map_err(ToolError::new)?;
        let permission = self.check(encoded.method.as_str(), &encoded.target)?;

        match self.upstream.clone() {
            Upstream::InProcess { api, authorization } => {
                let (status, bytes) = route(api, request(encoded, authorization)?).await?;
                decode(status, &bytes)
            }
            Upstream::Http(machine) => {
                over_http(machine, permission, move |client| client.call(endpoint)).await
            }
        }
    }

    /// Sends a chat completion to a council, and waits for the answer without a timeout.
    pub(crate) async fn council(&self, body: Value) -> Result<ChatAnswer, ToolError> {
        let path = routes::CHAT.path();
        self.check("POST", path)?;
        match self.upstream.clone() {
            Upstream::InProcess { api, authorization } => {
                let encoded = ApiRequest::post(path, &body).map_err(ToolError::new)?;
                let request = request(encoded, authorization)?;
                let (status, bytes) = route(api, request).await?;
                ChatAnswer::parse("/mcp", status.as_u16(), &bytes).map_err(ToolError::new)
            }
            Upstream::Http(machine) => council_over_http(machine, body).await,
        }
    }

    /// Returns the client's machine, or `None` inside the node.
    pub(crate) fn machine(&self) -> Option<&dyn Machine> {
        match &self.upstream {
            Upstream::InProcess { .. } => None,
            Upstream::Http(machine) => Some(machine.as_ref()),
        }
    }

    /// Returns the local files that tools may use. Inside the node there are none. May block.
    pub(crate) fn directories(&self) -> Directories {
        self.machine().map(Machine::directories).unwrap_or_default()
    }

    /// Returns the permission that a request needs, if this tool has it.
    fn check(&self, method: &str, path: &str) -> Result<Permission, ToolError> {
        let permission = Permission::of(method, path);
        if self.permissions.contains(&permission) {
            return Ok(permission);
        }
        Err(ToolError::new(format!(
            "this tool has no permission for {method} {path:.80}"
        )))
    }
}

impl Upstream {
    pub(crate) const fn limited_to(self, permissions: &'static [Permission]) -> ToolApi {
        ToolApi {
            upstream: self,
            permissions,
        }
    }
}

/// Sends a request to the machine's node, on a blocking thread.
async fn over_http<T: Send + 'static>(
    machine: Arc<dyn Machine>,
    permission: Permission,
    send: impl FnOnce(&ApiClient) -> Result<T, ClientError> + Send + 'static,
) -> Result<T, ToolError> {
    let sent = spawn_blocking("gateway", move || {
        let client = machine
            .node(permission)
            .map_err(|reason| no_node(&reason))?;
        send(&client).map_err(explain)
    });
    sent.await.map_err(ToolError::new)?
}

/// Asks a council. If the future is dropped, the council stops when its next call starts or ends.
async fn council_over_http(
    machine: Arc<dyn Machine>,
    mut body: Value,
) -> Result<ChatAnswer, ToolError> {
    // A blocking read cannot be interrupted, so progress events wake its thread.
    body["stream"] = true.into();
    body["mesh30k"]["progress"] = true.into();

    let cancellation = CancellationToken::new();
    let _cancel_on_drop = cancellation.clone().drop_guard();
    over_http(machine, Permission::Ask, move |client| {
        client.chat_with_progress(&body, |_| {
            if cancellation.is_cancelled() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })
    })
    .await
}

fn no_node(reason: &str) -> ToolError {
    ToolError::new(format!(
        "{reason}. Tell your user, and call the tool again when the node runs; this server needs \
         no restart"
    ))
}

/// Replaces the node's advice on HTTP headers, which a client on stdio cannot follow.
fn explain(error: ClientError) -> ToolError {
    match error {
        ClientError::Unreachable { .. } => no_node(&error.to_string()),
        ClientError::Refused(problem) if problem.status == 401 => ToolError::new(
            "this tool needs a spending token, but the server has none that the node accepts. Ask \
             your user to create one with `mesh30k node token add NAME --spend FTNS`, and to save \
             it in the --token-file of `mesh30k node mcp` or set MESH30K_TOKEN",
        ),
        error => ToolError::new(error),
    }
}

fn request(
    encoded: ApiRequest,
    authorization: Option<HeaderValue>,
) -> Result<Request<Body>, ToolError> {
    let mut request = Request::builder()
        .method(encoded.method.as_str())
        .uri(encoded.target)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(encoded.body))
        .map_err(ToolError::new)?;
    if let Some(authorization) = authorization {
        request
            .headers_mut()
            .insert(header::AUTHORIZATION, authorization);
    }
    Ok(request)
}

/// Passes `request` to the router and reads the response. A router is always ready, so it needs no
/// `poll_ready`.
async fn route(mut api: Router, request: Request<Body>) -> Result<(StatusCode, Bytes), ToolError> {
    let response = api.call(request).await.map_err(ToolError::new)?;
    let status = response.status();
    let bytes = to_bytes(response.into_body(), RESPONSE_BYTES_MAX)
        .await
        .map_err(ToolError::new)?;
    Ok((status, bytes))
}

fn decode<T: DeserializeOwned>(status: StatusCode, bytes: &[u8]) -> Result<T, ToolError> {
    if status.is_success() {
        return parse_untrusted(bytes).map_err(ToolError::new);
    }
    let problem: Problem = serde_json::from_slice(bytes).map_err(ToolError::new)?;
    Err(ToolError::new(problem.detail))
}

impl FromRequestParts<Router> for Upstream {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, api: &Router) -> Result<Self, Infallible> {
        Ok(Self::InProcess {
            api: api.clone(),
            authorization: parts.headers.get(header::AUTHORIZATION).cloned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::Json;
    use axum::http::HeaderMap;
    use axum::routing::post;
    use serde_json::json;

    use super::*;

    /// Echoes the body if the request has the token `secret`.
    async fn echo(headers: HeaderMap, Json(body): Json<Value>) -> (StatusCode, Json<Value>) {
        if headers
            .get(header::AUTHORIZATION)
            .is_some_and(|value| value == "Bearer secret")
        {
            return (StatusCode::OK, Json(body));
        }
        (
            StatusCode::UNAUTHORIZED,
            Json(json!({ "type": "", "title": "", "status": 401, "detail": "wrong token" })),
        )
    }

    #[tokio::test]
    async fn in_process_requests_carry_the_token_and_return_refusals() {
        let node = |token: Option<&'static str>| {
            Upstream::InProcess {
                api: Router::new().route("/v1/work/detach", post(echo)),
                authorization: token.map(HeaderValue::from_static),
            }
            .limited_to(&[Permission::Work])
        };
        node(Some("Bearer secret"))
            .call(routes::WORK_DETACH)
            .await
            .unwrap();
        for token in [None, Some("Bearer guessed")] {
            let error = node(token).call(routes::WORK_DETACH).await.unwrap_err();
            assert_eq!(error.to_string(), "wrong token");
        }
    }

    #[tokio::test]
    async fn tool_cannot_use_a_route_outside_its_permissions() {
        let api = Router::new()
            .route("/v1/logout", post(echo))
            .route("/v1/work/detach", post(echo));
        let authorization = Some(HeaderValue::from_static("Bearer secret"));
        let node = Upstream::InProcess { api, authorization }.limited_to(&[Permission::Operate]);
        node.call(routes::LOG_OUT).await.unwrap();
        node.call(routes::WORK_DETACH).await.unwrap_err();
    }
}
