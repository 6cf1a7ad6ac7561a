//! Cross-origin resource sharing (CORS) for the model gateway.
//!
//! A page whose origin is in `api.allowed_origins` may call the gateway, with an API key like any
//! other client. No other route of the local API sends CORS headers, and credentials are never
//! allowed.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::Response;
use tower_http::cors::{AllowHeaders, Any, Cors};
use tower_service::Service as _;

use super::hosts::AllowedHosts;

const GATEWAY_PREFIX: &str = "/openai/";
/// The time for which a browser may reuse the answer to a preflight.
pub(super) const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);

/// Returns the request's origin, if CORS allows the request.
pub(crate) fn allowed_origin<'a>(
    hosts: &AllowedHosts,
    request: &'a Request,
) -> Option<&'a HeaderValue> {
    let mut origins = request.headers().get_all(header::ORIGIN).iter();
    let (Some(origin), None) = (origins.next(), origins.next()) else {
        return None;
    };
    let is_allowed = request.uri().path().starts_with(GATEWAY_PREFIX)
        && hosts.lists_origin(origin.to_str().ok()?);
    is_allowed.then_some(origin)
}

/// Answers preflights, which carry no token, and lets the page read every response, including
/// errors.
pub(crate) async fn cors(
    State(hosts): State<Arc<AllowedHosts>>,
    request: Request,
    next: Next,
) -> Response {
    // `Cors` would answer every `OPTIONS` request. The guard must refuse the others, with a reason.
    let Some(origin) = allowed_origin(&hosts, &request).cloned() else {
        return next.run(request).await;
    };

    let mut service = Cors::new(next)
        .allow_origin([origin])
        .allow_methods([Method::GET, Method::POST])
        // Each SDK sends headers of its own, and a wildcard would not cover `authorization`.
        .allow_headers(AllowHeaders::mirror_request())
        // Chrome asks for this before a public page may call a local address.
        .allow_private_network(true)
        .expose_headers(Any)
        .max_age(PREFLIGHT_MAX_AGE);
    let Ok(response) = service.call(request).await;
    response
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::http::StatusCode;

    use super::*;
    use crate::http::problem::ApiError;
    use crate::server::guarded;

    const PAGE: &str = "http://localhost:3000";
    const CHAT: &str = "/openai/v1/chat/completions";

    /// Sends a cross-site request to a server that allows `PAGE`, and whose routes all ask for a
    /// token.
    async fn send(method: &str, path: &str, origin: &str) -> Response {
        let routes =
            Router::new().fallback(|| async { ApiError::unauthorized("a token is required") });
        let hosts = AllowedHosts {
            hosts: Vec::new(),
            origins: vec![PAGE.to_owned()],
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost:7400")
            .header("origin", origin)
            .header("sec-fetch-site", "cross-site")
            .header(
                "access-control-request-headers",
                "authorization, x-stainless-os",
            )
            .header("access-control-request-private-network", "true");
        guarded(routes, hosts)
            .call(request.body(Body::empty()).unwrap())
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn allowed_page_passes_the_preflight_and_reads_errors() {
        let preflight = send("OPTIONS", CHAT, PAGE).await;
        assert_eq!(preflight.status(), StatusCode::OK);
        assert_eq!(
            preflight.headers()["access-control-allow-headers"],
            "authorization, x-stainless-os"
        );
        assert_eq!(
            preflight.headers()["access-control-allow-private-network"],
            "true"
        );
        assert_eq!(
            preflight.headers()["access-control-allow-methods"],
            "GET,POST"
        );
        assert_eq!(preflight.headers()["access-control-max-age"], "600");
        let refused = send("POST", CHAT, PAGE).await;
        assert_eq!(refused.status(), StatusCode::UNAUTHORIZED);
        assert_eq!(refused.headers()["access-control-expose-headers"], "*");
        for response in [preflight, refused] {
            assert_eq!(response.headers()["access-control-allow-origin"], PAGE);
            assert!(
                response.headers()["vary"]
                    .to_str()
                    .unwrap()
                    .contains("origin")
            );
            assert!(
                !response
                    .headers()
                    .contains_key("access-control-allow-credentials")
            );
        }
    }

    #[tokio::test]
    async fn other_origins_and_other_routes_stay_closed() {
        for (path, origin) in [
            (CHAT, "http://localhost:3001"),
            (CHAT, "null"),
            ("/v1/tokens", PAGE),
            ("/mcp", PAGE),
        ] {
            for method in ["OPTIONS", "POST"] {
                let response = send(method, path, origin).await;
                assert_eq!(
                    response.status(),
                    StatusCode::FORBIDDEN,
                    "{method} {path} from {origin}"
                );
                assert!(
                    !response
                        .headers()
                        .contains_key("access-control-allow-origin")
                );
            }
        }
    }
}
