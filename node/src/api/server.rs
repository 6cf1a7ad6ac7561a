//! The routes and the server.

use std::io;
use std::net::TcpListener;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::{Method, Uri};
use axum::middleware;
use tokio_util::sync::CancellationToken;

use super::guard::{Guard, guard};
use super::problem::ApiError;
use super::routes::Routes;
use super::state::ApiState;
use super::{
    agents, carbon, events, gov, harness, health, ledger, live, market, mesh, page, proofs, purchases, stakes,
    standing, status, tasks, tokens, trade, work,
};

/// Largest body of a request.
pub(super) const BODY_BYTES_MAX: usize = mesh30k_runtime::access::HTTP_BODY_BYTES_MAX;

/// Why the API can't be served.
#[derive(Debug, thiserror::Error)]
#[error("the API can't be served at the address it was given")]
pub struct ServeError(#[from] io::Error);

/// Serves the API at `listener` (bound by [`mesh30k_config::bind`], so on a loopback address) until `shutdown`.
///
/// # Errors
/// [`ServeError`] when the listener can't be used.
pub async fn serve(listener: &TcpListener, state: ApiState, shutdown: CancellationToken) -> Result<(), ServeError> {
    let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
    let own = routes().router.merge(page::routes()).with_state(state);
    let app = protected(own.merge(mesh30k_gateway::routes(listener.local_addr()?)));
    axum::serve(listener, app).with_graceful_shutdown(shutdown.cancelled_owned()).await?;
    Ok(())
}

pub(super) fn routes() -> Routes {
    Routes::new()
        .merge(super::why::routes())
        .merge(attached_routes())
        .merge(super::conflicts::routes())
        .merge(event_routes())
        .merge(health::routes())
        .merge(ledger_routes())
        .merge(super::heal::routes())
        .merge(market_routes())
        .merge(super::report::routes())
        .get("/v1/openapi.json", super::openapi::serve, "This description")
        .get("/problems/{name}", super::problem::explain, "What a type of problem means")
        .get("/healthz", status::health, "Whether the process answers")
        .get("/readyz", status::ready, "Whether the node can serve, or what is missing")
        .get("/metrics", status::metrics, "Metrics, for Prometheus")
        .get("/v1/status", status::status, "One look at the node")
        .get("/v1/live", live::live, "The node as it changes")
        .get("/v1/live/state", live::once, "One state of the live stream")
        .get("/v1/earnings", live::earnings, "What this node did and was paid in the last day")
        .get("/v1/mesh/tree", mesh::tree, "Sectors and clusters, and who leads them")
        .get("/v1/mesh/layout", mesh::layout, "Which agent is where")
        .get("/v1/mesh/agents", mesh::agents, "Agents and their states")
        .get("/v1/mesh/find", mesh::find, "The best agents for something")
        .get("/v1/mesh/statistics", mesh::statistics, "Counts, scores and delays")
        .get("/v1/mesh/history", mesh::history, "An agent's or a sector's impedance over time")
        .get("/v1/harness/releases", harness::releases, "Test networks: when agents were released")
        .get("/v1/harness/pauses", harness::pauses, "Test networks: when agents paused")
        .get("/v1/harness/tasks", harness::tasks, "Test networks: what runs as long as the node")
        .post("/v1/harness/tasks/{name}/panic", harness::panic, "Test networks: have one of those panic")
}

fn ledger_routes() -> Routes {
    Routes::new()
        .get("/v1/genesis", ledger::genesis, "What the chain began with")
        .post("/v1/transactions", ledger::submit, "Submit a signed transaction")
        .post("/v1/transactions/batch", ledger::submit_batch, "Submit several, each on its own merits")
        .get("/v1/transactions/{id}", ledger::transaction, "What became of a transaction")
        .get("/v1/accounts/{id}", ledger::account, "An account")
        .get("/v1/accounts/{id}/history", ledger::history, "What an account did and received")
        .get("/v1/accounts/{id}/keys", ledger::keys, "Who signs for an account")
        .get("/v1/accounts/{id}/standing", standing::standing, "What speaks for an account")
        .get("/v1/receipts/{id}", ledger::receipt, "The proof that a transaction is final")
        .get("/v1/proofs/accounts/{id}", proofs::account, "The proof of an account, or that there is none")
        .get("/v1/proofs/keys/{key}", proofs::key, "The proof of a key of the state, given in hexadecimal")
        .get("/v1/blocks/{height}", ledger::block, "A final block")
        .get("/v1/evidence", ledger::evidence, "What this node holds against validators")
        .get("/v1/proposals", gov::proposals, "Proposals and their tallies")
        .get("/v1/proposals/{id}", gov::proposal, "A proposal")
        .get("/v1/proposals/{id}/votes", gov::votes, "Who voted how on a proposal")
        .get("/v1/parameters", gov::parameters, "The parameters in force")
        .get("/v1/freezes", gov::freezes, "The freezes in force")
        .get("/v1/offices", gov::offices, "Who holds which office")
        .get("/v1/validators", gov::validators, "Who validates")
        .get("/v1/stakes", stakes::stakes, "Accounts that ever bonded")
        .get("/v1/stakes/{owner}", stakes::stake, "What an account answers with")
        .get("/v1/schedules", stakes::schedules, "Payments to come")
        .get("/v1/carbon/report", carbon::report, "Energy and carbon, summed over blocks")
        .get("/v1/carbon/intensity", carbon::intensity, "The carbon intensity that holds")
        .get("/v1/carbon/credits", carbon::credits, "Carbon credits")
        .get("/v1/carbon/declarations/{account}", carbon::declarations, "What an account said of itself")
        .get("/v1/carbon/emergencies", carbon::emergencies, "Declared emergencies")
        .get("/v1/carbon/workers/{node}", carbon::worker, "A node's machine, and what its owner owes")
        .get("/v1/carbon/savings", carbon::savings, "Savings that were claimed")
}

fn market_routes() -> Routes {
    Routes::new()
        .get("/v1/listings", market::listings, "What is offered at a fixed price")
        .get("/v1/listings/{id}", market::listing, "A listing")
        .get("/v1/orders/{id}", market::order, "An order")
        .get("/v1/contents/{id}", market::content, "Registered content")
        .get("/v1/auctions", trade::auctions, "Auctions")
        .get("/v1/auctions/{id}", trade::auction, "An auction and its bids")
        .get("/v1/escrows/{id}", trade::escrow, "An escrow")
        .get("/v1/claims", trade::claims, "Claims that may be disputed or wait for a ruling")
        .get("/v1/contributions", standing::contributions, "Contributions and their pay")
        .get("/v1/contributions/{evidence}", standing::contribution, "A contribution")
        .get("/v1/quotas", market::quota_offers, "Offers and loans of quota")
        .get("/v1/quotas/{account}", market::quota, "An account's quota")
        .post("/v1/tasks/dispatch", tasks::dispatch, "Have one part of a task done")
        .post("/v1/tasks/unseal", tasks::unseal, "Open the answer of an attached agent that was paid for")
        .get("/v1/tasks/{id}", tasks::show, "A task")
        .get("/v1/tasks/{id}/receipts", tasks::receipts, "The receipts of a task's parts")
        .get("/v1/reserve", tasks::reserve, "What to set aside beside a part's price")
}

/// Attached agents, and who has them work.
fn attached_routes() -> Routes {
    Routes::new().merge(agents::routes()).merge(tokens::routes()).merge(work::routes()).merge(purchases::routes())
}

fn event_routes() -> Routes {
    super::councils::routes()
        .post("/v1/events/plan", events::plan, "How soon an event could be")
        .get("/v1/events", events::list, "Events that were started here, the newest first")
        .post("/v1/events", events::start, "Start a signed event")
        .get("/v1/events/{id}", events::report, "How an event arrived")
        .get("/v1/events/{id}/gather", events::gather, "Whether enough were ready, and what would help")
}

/// The page beside other `routes` than a node's, guarded as a node's are.
pub fn page_with(routes: Router) -> Router {
    guarded(page::files().merge(routes))
}

/// What holds for every route: who may ask, how much, and how it is told that a path or method does not exist.
fn protected(routes: Router) -> Router {
    guarded(routes.fallback(no_such_path).method_not_allowed_fallback(no_such_method))
}

/// Who may ask, and how much.
pub(super) fn guarded(routes: Router) -> Router {
    routes.layer(DefaultBodyLimit::max(BODY_BYTES_MAX)).layer(middleware::from_fn_with_state(Guard::new(), guard))
}

async fn no_such_path(uri: Uri) -> ApiError {
    let path: String = uri.path().chars().take(80).collect();
    ApiError::not_found(format!(
        "there is no `{path}`; /v1/openapi.json lists the paths, beside /openai/v1/ and /mcp; / is a page"
    ))
}

async fn no_such_method(method: Method, uri: Uri) -> ApiError {
    let path: String = uri.path().chars().take(80).collect();
    ApiError::method_not_allowed(format!("`{path}` takes no {method}"))
}

#[cfg(test)]
mod tests {
    use super::super::extract::{Body, Params, Segment, Wait};
    use super::*;
    use axum::routing::{get, post};
    use mesh30k_api::problem::Problem;
    use mesh30k_api::transactions::HexBody;
    use mesh30k_ledger::types::Hash;
    use std::io::{Read as _, Write as _};
    use std::net::{SocketAddr, TcpStream};

    /// A server with the real protection and one route of each kind, on its own thread.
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
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async move {
                let routes = Router::new().route("/echo", post(echo)).route("/wait/{id}", get(wait));
                let listener = tokio::net::TcpListener::from_std(listener).unwrap();
                axum::serve(listener, protected(routes)).await.unwrap();
            });
        });
        address
    }

    fn ask(address: SocketAddr, head: &str, body: &str) -> (u16, String, String) {
        let mut stream = TcpStream::connect(address).unwrap();
        let host = if head.contains("Host:") { String::new() } else { format!("Host: {address}\r\n") };
        let length = body.len();
        write!(stream, "{head}\r\n{host}Connection: close\r\nContent-Length: {length}\r\n\r\n").unwrap();
        // The server may answer and close before it has read a body it refuses.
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
        assert!(headers.contains("content-type: application/problem+json"), "{headers}");
        assert!(!headers.contains("access-control"), "{headers}");
        let problem: Problem = serde_json::from_str(&body).unwrap();
        assert_eq!(problem.status, status);
        assert!(!problem.detail.is_empty() && !problem.title.is_empty());
        problem
    }

    const JSON: &str = "POST /echo HTTP/1.1\r\nContent-Type: application/json";

    #[test]
    fn what_is_asked_well_is_answered() {
        let address = serve_small();
        assert_eq!(ask(address, JSON, r#"{"hex":"00ff"}"#).2, "00ff");
        let path = format!("GET /wait/{}?wait_ms=90000 HTTP/1.1", Hash([0xab; 32]));
        assert_eq!(ask(address, &path, "").2, "abababab 60000");
    }

    #[test]
    fn every_refusal_is_a_problem_with_a_sentence() {
        let address = serve_small();
        let kind =
            |head: &str, body: &str| problem(address, head, body).kind.strip_prefix("/problems/").unwrap().to_owned();
        assert_eq!(kind("GET /nowhere HTTP/1.1", ""), "not-found");
        assert_eq!(kind("GET /echo HTTP/1.1", ""), "method-not-allowed");
        assert_eq!(kind(JSON, "{"), "bad-request");
        assert_eq!(kind(JSON, r#"{"hex":"00","more":1}"#), "bad-request");
        assert_eq!(kind("POST /echo HTTP/1.1\r\nContent-Type: text/plain", r#"{"hex":"00"}"#), "not-json");
        assert_eq!(kind("GET /wait/xyz HTTP/1.1", ""), "bad-request");
        let path = format!("GET /wait/{}?wait_ms=soon HTTP/1.1", Hash::ZERO);
        assert_eq!(kind(&path, ""), "bad-request");
        assert_eq!(kind("GET /wait/x HTTP/1.1\r\nHost: evil.example", ""), "forbidden");
    }

    #[test]
    fn a_body_above_the_limit_is_refused() {
        let address = serve_small();
        let large = format!(r#"{{"hex":"{}"}}"#, "0".repeat(BODY_BYTES_MAX));
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(std::time::Duration::from_secs(20))).unwrap();
        let head = format!("{JSON}\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", large.len());
        stream.write_all(head.as_bytes()).unwrap();
        // Only the head is sent: the refusal must come from the length alone.
        let mut answer = [0_u8; 512];
        let read = stream.read(&mut answer).unwrap();
        assert!(answer[..read].starts_with(b"HTTP/1.1 413"), "{}", String::from_utf8_lossy(&answer[..read]));
    }

    #[test]
    fn the_routes_do_not_contradict_each_other() {
        // Conflicting routes panic when the router is built.
        let _ = routes().router.merge(page::routes());
    }
}
