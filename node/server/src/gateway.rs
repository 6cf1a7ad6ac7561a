//! The gateway: the ledger's routes on the public port of a public network.
//!
//! It is one more caller of the API's router. It has no token, and reaches exactly the routes whose
//! permission is granted to [`Scope::Gateway`]. The public port applies the rate limits first, and
//! runs the handlers on its own threads.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::Response;
use mesh30k_api::permissions::Scope;
use mesh30k_api::routes::Route;
use mesh30k_runtime::access::PUBLIC_BODY_BYTES_MAX;
use tokio::sync::RwLock;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tower_service::Service as _;

use crate::http::problem::ApiError;
use crate::server::{no_such_method, routes};
use crate::state::ApiState;

/// Time within which a client must send the whole body of its request.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which a shutdown waits for the port's thread, which may be blocked on the disk.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Marks a request that came through the gateway. Its handler must show nothing that is private to
/// the node, and must send no requests to other nodes.
#[derive(Clone, Copy)]
pub(crate) struct ViaGateway;

/// Connects the public port to the node, which starts later. Clones share the same state.
#[derive(Clone, Default)]
pub struct Gateway {
    /// Each request holds a read lock.
    api: Arc<RwLock<Option<Api>>>,
    closed: CancellationToken,
}

struct Api {
    state: ApiState,
    /// Built by the first request, because most nodes have no public port.
    router: OnceLock<Router>,
}

impl Gateway {
    /// Starts to answer from `state`. Until then, and in a private mesh, every request gets 503.
    pub async fn open(&self, state: &ApiState) {
        let network = state.ledger().reader().genesis().kind();
        if network.is_membership_closed() {
            return;
        }
        *self.api.write().await = Some(Api {
            state: state.clone(),
            router: OnceLock::new(),
        });
    }

    /// Ends all requests and drops the node's state, so that the node can close its database.
    pub async fn close(&self) {
        self.closed.cancel();
        if let Ok(mut api) = timeout(CLOSE_TIMEOUT, self.api.write()).await {
            *api = None;
        }
    }

    /// Runs the handler of a request's route.
    pub(crate) async fn call(&self, request: Request) -> Result<Response, ApiError> {
        let answered = self.closed.run_until_cancelled(self.route(request)).await;
        answered.unwrap_or_else(|| Err(unavailable()))
    }

    async fn route(&self, request: Request) -> Result<Response, ApiError> {
        if route_of(&request).is_none() {
            return Err(unknown_path());
        }
        let mut request = read_body(request).await?;
        request.headers_mut().remove(header::AUTHORIZATION);
        request.extensions_mut().insert(ViaGateway);

        let api = self.api.read().await;
        let api = api.as_ref().ok_or_else(starting)?;
        let mut router = api.router.get_or_init(|| router(&api.state)).clone();
        let Ok(response) = router.call(request).await;
        without_node_details(response)
    }
}

/// Returns whether a gateway serves `route`.
pub(crate) fn serves(route: &Route) -> bool {
    route.permission.is_granted_to(Scope::Gateway)
}

/// Returns the route of a request, if a gateway serves it.
pub(crate) fn route_of(request: &Request) -> Option<Route> {
    Route::find(request.method().as_str(), request.uri().path()).filter(serves)
}

/// The answer to everything that the public port does not serve.
pub(crate) fn unknown_path() -> ApiError {
    ApiError::not_found(
        "unknown path or method; this public port serves /, /explorer, /network.json and the \
         routes in /v1/openapi.json",
    )
}

fn router(state: &ApiState) -> Router {
    routes()
        .router
        .fallback(|| async { unknown_path() })
        .method_not_allowed_fallback(no_such_method)
        .with_state(state.clone())
}

/// Reads the body into memory. The handlers' own limits are much larger than a stranger's.
async fn read_body(request: Request) -> Result<Request, ApiError> {
    let too_large = || {
        ApiError::too_large(format!(
            "the request body is incomplete, or exceeds a gateway's limit of \
             {PUBLIC_BODY_BYTES_MAX} bytes"
        ))
    };
    if request.body().size_hint().lower() > PUBLIC_BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }

    let (parts, body) = request.into_parts();
    match timeout(BODY_TIMEOUT, to_bytes(body, PUBLIC_BODY_BYTES_MAX)).await {
        Ok(Ok(bytes)) => Ok(Request::from_parts(parts, Body::from(bytes))),
        Ok(Err(_)) => Err(too_large()),
        Err(_) => Err(ApiError::bad_request(format!(
            "the request body did not arrive within {} s",
            BODY_TIMEOUT.as_secs()
        ))),
    }
}

/// Replaces a server error, whose text may name the node's files or describe its disk.
fn without_node_details(response: Response) -> Result<Response, ApiError> {
    match response.status() {
        StatusCode::SERVICE_UNAVAILABLE => Err(unavailable()),
        status if status.is_server_error() => Err(ApiError::failed(
            "this gateway failed to process the request; use another gateway",
        )),
        _ => Ok(response),
    }
}

fn starting() -> ApiError {
    ApiError::starting("this gateway's node is starting; retry shortly, or use another gateway")
}

fn unavailable() -> ApiError {
    ApiError::unavailable(
        "this gateway's node cannot take the request now, because it is busy, catching up or \
         stopped; retry later, or use another gateway",
    )
}

#[cfg(test)]
mod tests {
    use std::io;

    use axum::response::IntoResponse as _;

    use super::*;

    #[test]
    fn server_errors_name_no_files() {
        let text = "cannot write to /srv/node/ledger";
        for error in [
            ApiError::internal(&io::Error::other(text)),
            ApiError::unavailable(text),
        ] {
            let status = error.0.status;
            let shown = without_node_details(error.into_response()).unwrap_err().0;
            assert_eq!(shown.status, status);
            assert!(!shown.detail.contains("/srv"), "{}", shown.detail);
        }
        assert!(without_node_details(ApiError::refused("no funds").into_response()).is_ok());
    }
}
