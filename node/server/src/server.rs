//! Route definitions and the HTTP server.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::{HeaderValue, Method, Uri, header};
use axum::middleware;
use axum::response::Response;
use mesh30k_api::routes;
use tokio_util::sync::CancellationToken;

use super::auth::{Auth, authorize, authorize_tool};
use super::routes::Routes;
use super::state::ApiState;
use super::{agents, carbon, dashboard, events, gov, ledger, live, market, mesh, status, tasks};
use crate::agents::{calls, work};
use crate::auth::guard::{Guard, guard};
use crate::auth::tokens;
use crate::http::connections::{self, Limits};
use crate::http::cors::cors;
use crate::http::hosts::AllowedHosts;
use crate::http::problem::{ApiError, log_refusals};
use crate::http::shares::Shares;
use crate::ledger::{dry_run, feeds, proofs, reserve, rewards, signer, stakes};
use crate::mesh::{harness, health};

/// Maximum size of a request body.
pub(super) const BODY_BYTES_MAX: usize = mesh30k_runtime::access::HTTP_BODY_BYTES_MAX;

/// Error returned when the API server cannot run.
#[derive(Debug, thiserror::Error)]
#[error("cannot serve the API on the configured address")]
pub struct ServeError(#[from] io::Error);

/// Serves the API on `listener` until `shutdown` is cancelled. `mesh30k_home::config::bind` ensures
/// that the address is a loopback address.
pub async fn serve(
    listener: &TcpListener,
    state: ApiState,
    shutdown: CancellationToken,
) -> Result<(), ServeError> {
    let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
    let access = state.access().clone();
    let metrics = state.metrics().clone();
    let auth = Arc::new(Auth {
        tokens: access.tokens,
        hosts: access.hosts.clone(),
        network: state.ledger().reader().genesis().kind(),
        member: state.member_cell(),
        shares: Shares::default(),
        work_shares: Shares::default(),
    });

    let api: Router = routes()
        .router
        .merge(dashboard::files())
        .with_state(state.clone());
    let for_tools = api.clone().route_layer(middleware::from_fn_with_state(
        Arc::clone(&auth),
        authorize_tool,
    ));
    let gateways = mesh30k_mcp::routes(for_tools);
    let app = protected(
        api.merge(gateways)
            .route_layer(middleware::from_fn_with_state(auth, authorize)),
        access.hosts,
    );

    // Other members and jobs reach the same routes through tunnels.
    let members = crate::tasks::via::serve(state.clone(), app.clone(), shutdown.clone());
    let jobs = crate::models::job_gateway::serve(state, app.clone(), shutdown.clone());
    tokio::join!(
        members,
        jobs,
        connections::serve(listener, app, Limits::of_process(), Some(metrics), shutdown)
    );
    Ok(())
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .merge(super::why::routes())
        .merge(attached_routes())
        .merge(super::blobs::routes())
        .merge(crate::tasks::environments::routes())
        .merge(crate::mesh::conflicts::routes())
        .merge(crate::models::conversations::routes())
        .merge(event_routes())
        .merge(crate::explorer::routes())
        .merge(gov::routes())
        .merge(health::routes())
        .merge(ledger_routes())
        .merge(crate::mesh::heal::routes())
        .merge(crate::tasks::jobs::routes())
        .merge(crate::tasks::data_sets::routes())
        .merge(market_routes())
        .merge(super::plans::routes())
        .merge(crate::plans::runs::routes())
        .merge(crate::mesh::report::routes())
        .merge(crate::mesh::tuning::routes())
        .merge(tasks::routes())
        .merge(crate::tasks::via::routes())
        .merge(signer::routes())
        .merge(crate::models::openai::routes())
        .route(routes::OPENAPI, super::openapi::serve)
        .route(routes::PROBLEM, crate::http::problem::explain)
        .route(routes::LIVENESS, status::health)
        .route(routes::READINESS, status::ready)
        .route(routes::METRICS, status::metrics)
        .route(routes::STATUS, status::status)
        .route(routes::TRENDS, crate::status::sampler::trends)
        .route(routes::LIVE, live::live)
        .route(routes::LIVE_STATE, live::once)
        .route(routes::EARNINGS, live::earnings)
        .route(routes::MEMBERS, crate::mesh::members::list)
        .route(routes::POOL, crate::mesh::members::pool)
        .route(routes::MESH_TREE, mesh::tree)
        .route(routes::MESH_LAYOUT, mesh::layout)
        .route(routes::MESH_AGENTS, mesh::agents)
        .route(routes::FIND_AGENTS, mesh::find)
        .route(routes::SEARCH_AGENTS, crate::agents::search::agents)
        .route(routes::MESH_STATISTICS, mesh::statistics)
        .route(routes::MESH_HISTORY, mesh::history)
        .route(routes::HARNESS_RELEASES, harness::releases)
        .route(routes::HARNESS_PAUSES, harness::pauses)
        .route(routes::HARNESS_TASKS, harness::tasks)
        .route(routes::INJECT_PANIC, harness::panic)
}

fn ledger_routes() -> Routes {
    Routes::new()
        .route(routes::GENESIS, ledger::genesis)
        .route(routes::SUBMIT_TRANSACTION, ledger::submit)
        .route(routes::SUBMIT_TRANSACTIONS, ledger::submit_batch)
        .route(routes::SIMULATE_TRANSACTION, dry_run::simulate)
        .route(routes::TRANSACTION, ledger::transaction)
        .route(routes::ACCOUNT, ledger::account)
        .route(routes::ACCOUNT_FUNDS, ledger::funds)
        .route(routes::ACCOUNT_HISTORY, ledger::history)
        .route(routes::ACCOUNT_KEYS, ledger::keys)
        .route(routes::ACCOUNT_REWARDS, rewards::account_rewards)
        .route(routes::RECEIPT, ledger::receipt)
        .merge(proofs::routes())
        .route(routes::BLOCK, ledger::block)
        .route(routes::EVIDENCE, ledger::evidence)
        .route(routes::STAKES, stakes::stakes)
        .route(routes::STAKE, stakes::stake)
        .route(routes::CARBON_REPORT, carbon::report)
        .route(routes::CARBON_INTENSITY, feeds::intensity)
        .route(routes::CARBON_CREDITS, carbon::credits)
        .route(routes::CARBON_SUMMARY, carbon::summary)
        .route(routes::CARBON_ACCOUNT, carbon::account)
        .route(routes::DECLARATIONS, carbon::declarations)
        .route(routes::EMERGENCIES, feeds::emergencies)
}

fn market_routes() -> Routes {
    market::routes()
        .route(routes::ESCROW, stakes::escrow)
        .route(routes::AWARDS, rewards::awards)
        .route(routes::RESERVE, reserve::reserve)
}

/// Returns the routes for managing attached agents, calling them and answering the calls.
fn attached_routes() -> Routes {
    Routes::new()
        .merge(agents::routes())
        .merge(tokens::routes())
        .merge(work::routes())
        .merge(calls::routes())
        .merge(crate::models::ask::routes())
        .merge(crate::models::model_list::routes())
        .merge(crate::models::scores::routes())
        .merge(crate::models::served_models::routes())
}

fn event_routes() -> Routes {
    Routes::new()
        .route(routes::PLAN_EVENT, events::plan)
        .route(routes::EVENTS, events::list)
        .route(routes::START_EVENT, events::start)
        .route(routes::EVENT, events::report)
        .route(routes::EVENT_AGENTS, events::agents)
        .route(routes::CANCEL_EVENT, events::cancel)
}

/// Serves the dashboard's files and custom `routes`, with the request guard and connection limits
/// of a node's API. The routes must check tokens themselves. The future never completes.
pub async fn serve_dashboard(listener: tokio::net::TcpListener, routes: Router) {
    let app = protected(dashboard::files().merge(routes), AllowedHosts::default());
    connections::serve(
        listener,
        app,
        Limits::of_process(),
        None,
        CancellationToken::new(),
    )
    .await;
}

/// Adds the request guard, and fallback handlers that return problem details for unknown paths and
/// methods.
fn protected(routes: Router, hosts: AllowedHosts) -> Router {
    guarded(
        routes
            .fallback(no_such_path)
            .method_not_allowed_fallback(no_such_method),
        hosts,
    )
}

/// Adds the request guard, the body size limit, the log of refusals, and the error format and CORS
/// for the gateway's clients.
pub(super) fn guarded(routes: Router, hosts: AllowedHosts) -> Router {
    routes
        .layer(middleware::from_fn(crate::models::openai::accept_api_key))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(
            Guard::new(hosts.clone()),
            guard,
        ))
        .layer(middleware::from_fn(log_refusals))
        .layer(middleware::from_fn(crate::models::openai::convert_errors))
        .layer(middleware::from_fn_with_state(Arc::new(hosts), cors))
        .layer(middleware::map_response(|response: Response| {
            std::future::ready(with_version(response))
        }))
}

/// Adds the node's version as the `Server` header, so that a client can report a version mismatch.
pub(super) fn with_version(mut response: Response) -> Response {
    response.headers_mut().insert(
        header::SERVER,
        HeaderValue::from_static(mesh30k_api::problem::SERVER),
    );
    response
}

async fn no_such_path(uri: Uri) -> ApiError {
    let path: String = uri.path().chars().take(80).collect();
    ApiError::not_found(format!(
        "unknown path `{path}`; see /v1/openapi.json for the API, /openai/v1/ and /mcp for the \
         gateways, and / for the dashboard"
    ))
}

pub(super) async fn no_such_method(method: Method, uri: Uri) -> ApiError {
    let path: String = uri.path().chars().take(80).collect();
    ApiError::method_not_allowed(format!("`{path}` does not support {method}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::extract::{Body, Params, Segment};
    use axum::routing::{get, post};
    use mesh30k_api::problem::Problem;
    use mesh30k_api::transactions::HexBody;
    use mesh30k_api::wait::Wait;
    use mesh30k_ledger::types::Hash;
    use std::io::{Read as _, Write as _};
    use std::net::{SocketAddr, TcpStream};

    /// Starts a test server on its own thread. It has the real middleware, one POST route and one
    /// GET route.
    #[expect(clippy::disallowed_methods, reason = "a thread of the tests")]
    fn serve_small() -> SocketAddr {
        async fn echo(Body(body): Body<HexBody>) -> String {
            body.hex
        }
        async fn wait(Segment(id): Segment<Hash>, Params(wait): Params<Wait>) -> String {
            format!("{} {}", id.short(), wait.duration().as_millis())
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async move {
                let routes = Router::new()
                    .route("/echo", post(echo))
                    .route("/wait/{id}", get(wait));
                let listener = tokio::net::TcpListener::from_std(listener).unwrap();
                serve_dashboard(listener, routes).await;
            });
        });
        address
    }

    fn ask(address: SocketAddr, head: &str, body: &str) -> (u16, String, String) {
        let mut stream = TcpStream::connect(address).unwrap();
        let host = if head.contains("Host:") {
            String::new()
        } else {
            format!("Host: {address}\r\n")
        };
        let length = body.len();
        write!(
            stream,
            "{head}\r\n{host}Connection: close\r\nContent-Length: {length}\r\n\r\n"
        )
        .unwrap();
        // The server may respond and close the connection without reading a refused body.
        let _ = stream.write_all(body.as_bytes());
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        let answer = String::from_utf8(answer).unwrap();
        let (headers, body) = answer.split_once("\r\n\r\n").unwrap();
        let status = headers.split(' ').nth(1).unwrap().parse().unwrap();
        (status, headers.to_ascii_lowercase(), body.to_owned())
    }

    fn problem(address: SocketAddr, head: &str, body: &str) -> Problem {
        let (status, headers, body) = ask(address, head, body);
        assert!(
            headers.contains("content-type: application/problem+json"),
            "{headers}"
        );
        assert!(!headers.contains("access-control"), "{headers}");
        let problem: Problem = serde_json::from_str(&body).unwrap();
        assert_eq!(problem.status, status);
        assert!(!problem.detail.is_empty() && !problem.title.is_empty());
        problem
    }

    const JSON: &str = "POST /echo HTTP/1.1\r\nContent-Type: application/json";

    #[test]
    fn valid_requests_succeed() {
        let address = serve_small();
        assert_eq!(ask(address, JSON, r#"{"hex":"00ff"}"#).2, "00ff");
        let path = format!("GET /wait/{}?wait_ms=90000 HTTP/1.1", Hash([0xab; 32]));
        assert_eq!(ask(address, &path, "").2, "abababab 60000");
    }

    #[test]
    fn every_error_is_problem_details() {
        let address = serve_small();
        let kind = |head: &str, body: &str| {
            problem(address, head, body)
                .kind
                .strip_prefix("/problems/")
                .unwrap()
                .to_owned()
        };
        assert_eq!(kind("GET /nowhere HTTP/1.1", ""), "not-found");
        assert_eq!(kind("GET /echo HTTP/1.1", ""), "method-not-allowed");
        assert_eq!(kind(JSON, "{"), "bad-request");
        assert_eq!(kind(JSON, r#"{"hex":"00","more":1}"#), "bad-request");
        assert_eq!(
            kind(
                "POST /echo HTTP/1.1\r\nContent-Type: text/plain",
                r#"{"hex":"00"}"#
            ),
            "not-json"
        );
        assert_eq!(kind("GET /wait/xyz HTTP/1.1", ""), "bad-request");
        let path = format!("GET /wait/{}?wait_ms=soon HTTP/1.1", Hash::ZERO);
        assert_eq!(kind(&path, ""), "bad-request");
        assert_eq!(
            kind("GET /wait/x HTTP/1.1\r\nHost: evil.example", ""),
            "forbidden"
        );
    }

    #[test]
    fn oversized_body_is_refused() {
        let address = serve_small();
        let large = format!(r#"{{"hex":"{}"}}"#, "0".repeat(BODY_BYTES_MAX));
        let mut stream = TcpStream::connect(address).unwrap();
        stream
            .set_read_timeout(Some(std::time::Duration::from_secs(20)))
            .unwrap();
        let head = format!(
            "{JSON}\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            large.len()
        );
        stream.write_all(head.as_bytes()).unwrap();
        // Send only the headers: the server must refuse based on Content-Length alone.
        let mut answer = [0_u8; 512];
        let read = stream.read(&mut answer).unwrap();
        assert!(
            answer[..read].starts_with(b"HTTP/1.1 413"),
            "{}",
            String::from_utf8_lossy(&answer[..read])
        );
    }

    #[test]
    fn routes_do_not_conflict() {
        // Conflicting routes panic when the router is built.
        let _ = routes().router.merge(dashboard::files());
    }
}
