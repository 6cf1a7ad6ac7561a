//! Tests of proxies, the relay and the limits that authorisation applies.
//! tests/tests/it/permissions.rs tries every caller on every route.

use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::http::HeaderMap;
use axum::middleware::from_fn_with_state;
use axum::routing::{get, post};
use hyper_util::service::TowerToHyperService;
use mesh30k_api::permissions::AS_LOGIN_HEADER;
use mesh30k_api::routes::ROUTES;
use mesh30k_api::tokens::{CallSettings, OWNER_TOKEN_FILE, OwnerToken, TokenRequest};
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_runtime::{clock, supervise};
use mesh30k_tasks::gate::{CALLER_PERMITS, TOTAL_PERMITS};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::tasks::detached;

const PROXIED: &[(&str, &str)] = &[("x-forwarded-for", "192.0.2.1")];

fn auth(folder: &tempfile::TempDir) -> Auth {
    let store =
        mesh30k_home::store::Store::open(&tempfile::tempdir_in(folder.path()).unwrap().keep())
            .unwrap();
    let tokens = Tokens::open(folder.path(), store, ([127, 0, 0, 1], 7400).into()).unwrap();
    Auth {
        tokens,
        hosts: AllowedHosts::default(),
        network: NetworkKind::Public,
        member: Arc::default(),
        shares: Shares::default(),
        work_shares: Shares::default(),
    }
}

/// Returns every route that admits a request with `headers`, as `METHOD path`.
fn admitted(auth: &Auth, headers: &[(&str, &str)]) -> Vec<String> {
    let admitted = ROUTES.iter().filter_map(|route| {
        let request = Request::builder()
            .method(route.method.as_str())
            .uri(route.path.replace(['{', '}'], ""));
        let request = headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        });
        let request = request
            .header("host", "localhost")
            .body(Body::empty())
            .unwrap();
        auth.check(&request).is_ok().then(|| route.to_string())
    });
    admitted.collect()
}

fn admitted_with(auth: &Auth, token: &str) -> Vec<String> {
    admitted(
        auth,
        &[PROXIED[0], ("authorization", &format!("Bearer {token}"))],
    )
}

/// Like [`admitted`], without the probes and the dashboard's files, which are always open.
fn admitted_to_data(auth: &Auth, headers: &[(&str, &str)]) -> Vec<String> {
    let always_open = [
        "GET /healthz",
        "GET /readyz",
        "GET /",
        "GET /explorer",
        "GET /page/{*file}",
    ];
    let (open, data): (Vec<String>, Vec<String>) = admitted(auth, headers)
        .into_iter()
        .partition(|route| always_open.contains(&route.as_str()));
    assert_eq!(open, always_open);
    data
}

#[test]
fn private_mesh_needs_a_token_except_for_probes_and_metrics() {
    let folder = tempfile::tempdir().unwrap();
    let mut auth = auth(&folder);
    assert!(admitted(&auth, &[]).contains(&"GET /v1/members".to_owned()));

    auth.network = NetworkKind::Private;
    for headers in [&[][..], &[("authorization", "Bearer guessed")]] {
        assert_eq!(
            admitted_to_data(&auth, headers),
            ["GET /metrics", "GET /v1/owner"]
        );
    }
}

#[test]
fn everything_but_the_probes_needs_a_token_behind_a_proxy() {
    for network in [NetworkKind::Public, NetworkKind::Private] {
        let folder = tempfile::tempdir().unwrap();
        let mut auth = auth(&folder);
        auth.network = network;
        let guessed = [PROXIED[0], ("authorization", "Bearer guessed")];
        for headers in [PROXIED, &guessed] {
            assert_eq!(admitted_to_data(&auth, headers), ["GET /metrics"]);
        }

        auth.hosts.hosts.push("mesh.example.org".to_owned());
        assert!(admitted_to_data(&auth, PROXIED).is_empty());
        assert_eq!(admitted_to_data(&auth, &[]), ["GET /v1/owner"]);
    }
}

#[test]
fn relay_has_the_permissions_of_a_login() {
    let folder = tempfile::tempdir().unwrap();
    let auth = auth(&folder);
    let login = admitted_with(
        &auth,
        &auth.tokens.log_in(TimeMs(clock::wall_ms())).unwrap().token,
    );
    let file = std::fs::read(folder.path().join(OWNER_TOKEN_FILE)).unwrap();
    let owner = format!(
        "Bearer {}",
        serde_json::from_slice::<OwnerToken>(&file).unwrap().token
    );
    assert_eq!(
        admitted(
            &auth,
            &[
                PROXIED[0],
                ("authorization", owner.as_str()),
                (AS_LOGIN_HEADER, "1")
            ]
        ),
        login
    );
}

#[tokio::test]
async fn stream_holds_its_share_and_ends_with_its_login() {
    let folder = tempfile::tempdir().unwrap();
    let auth = Arc::new(auth(&folder));
    let login = auth.tokens.log_in(TimeMs(clock::wall_ms())).unwrap().token;
    let request = Request::get("/v1/live").header("authorization", format!("Bearer {login}"));
    let request = request.body(Body::empty()).unwrap();
    let identity = auth.check(&request).unwrap();
    let scope = identity.map(|it| it.scope);
    let open = || {
        let share = auth.acquire_share(&request, scope).ok().flatten()?;
        let revoked = Arc::clone(&auth)
            .wait_for_revocation(Credential::of(&request), identity)
            .boxed();
        let silent = Body::from_stream(stream::pending::<std::io::Result<Vec<u8>>>());
        Some(guard_stream(silent, revoked, share).into_data_stream())
    };
    let mut streams: Vec<_> = std::iter::from_fn(open).take(VIEWERS_MAX).collect();
    assert_eq!(streams.len(), VIEWERS_MAX / 2);
    assert!(streams[0].try_next().now_or_never().is_none());
    auth.tokens.log_out(None).unwrap();
    assert!(streams[0].try_next().await.is_err());
}

#[test]
fn agent_is_limited_in_bytes_but_not_in_places() {
    let folder = tempfile::tempdir().unwrap();
    let auth = auth(&folder);
    let request = Request::post("/v1/work/1/done")
        .body(Body::empty())
        .unwrap();
    let shares: Vec<_> = (0..1_024)
        .map(|_| auth.acquire_work_share(&request).unwrap().unwrap())
        .collect();
    let bodies: Vec<_> = shares
        .iter()
        .filter_map(|share| share.reserve(4 << 20).now_or_never())
        .collect();
    assert_eq!(bodies.len(), 20);
}

#[tokio::test]
async fn unread_responses_count_against_their_token() {
    let shares = Shares::default();
    let content = Bytes::from(vec![0_u8; 100 << 20]);
    let respond = |token: u8| {
        let share = shares
            .admit(
                Some(Hash([token; 32])),
                Some(Scope::Calls),
                pool_of("/mcp").unwrap(),
            )
            .unwrap();
        guard_buffer(Response::new(Body::from(content.clone())), share)
    };
    let _unsent = respond(0).await.unwrap();
    // Hyper drops the body as soon as it has queued the chunk.
    let queued = respond(0)
        .await
        .unwrap()
        .into_body()
        .into_data_stream()
        .try_next()
        .await
        .unwrap();
    assert_eq!(respond(0).await.unwrap_err().0.status, 503);
    respond(1).await.unwrap();
    drop(queued);
    respond(0).await.unwrap();
}

#[tokio::test]
async fn streamed_mcp_results_count_against_their_token() {
    let share = Shares::default()
        .admit(
            Some(Hash::ZERO),
            Some(Scope::Calls),
            pool_of("/mcp").unwrap(),
        )
        .unwrap();
    let content = Bytes::from(vec![0_u8; 200 << 20]);
    let respond =
        || charge_stream(Body::from(content.clone()), Arc::clone(&share)).into_data_stream();
    let unsent = respond().try_next().await.unwrap();
    assert!(respond().try_next().await.is_err());
    drop(unsent);
    assert!(respond().try_next().await.is_ok());
}

#[tokio::test]
async fn streamed_answers_count_against_their_token() {
    for path in ["/openai/v1/chat/completions", "/v1/conversations/a/turns"] {
        assert!(!sends_oversized_chunk(path, None).await, "{path}");
    }
}

#[tokio::test]
async fn downloads_are_not_charged() {
    assert!(
        sends_oversized_chunk("/v1/conversations/a/turns", Some(axum::Extension(FromDisk))).await
    );
}

/// Returns whether a token receives a chunk that exceeds its budget from a handler at `path`.
async fn sends_oversized_chunk(path: &str, marker: Option<axum::Extension<FromDisk>>) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let auth = Arc::new(auth(&folder));
    let spender = TokenRequest {
        name: "editor".parse().unwrap(),
        limit_uftns: Uftns::ZERO,
        jobs: None,
        model_calls: CallSettings::default(),
    };
    let bearer = format!("Bearer {}", auth.tokens.create(spender).unwrap());
    let answer = move || async move {
        (
            marker,
            Body::from_stream(stream::iter([std::io::Result::Ok(vec![0_u8; 257 << 20])])),
        )
    };
    let app: axum::Router = axum::Router::new().route(path, axum::routing::post(answer));
    let app =
        TowerToHyperService::new(app.layer(axum::middleware::from_fn_with_state(auth, authorize)));
    let request = Request::post(path)
        .header("authorization", bearer)
        .body(Body::empty())
        .unwrap();
    let response = hyper::service::Service::call(&app, request).await.unwrap();
    assert!(response.status().is_success());
    response
        .into_body()
        .into_data_stream()
        .try_next()
        .await
        .is_ok()
}

/// Records how many handlers work at once.
#[derive(Default)]
struct Load {
    /// Number of handlers that have asked to work.
    arrived: AtomicUsize,
    working: AtomicUsize,
    peak: AtomicUsize,
    long_polls: AtomicUsize,
    /// Ends the long polls, which then work.
    wake: CancellationToken,
    /// Ends all work.
    finish: CancellationToken,
}

impl Load {
    async fn work(self: Arc<Self>) {
        self.arrived.fetch_add(1, Ordering::SeqCst);
        let work = move || {
            self.peak.fetch_max(
                self.working.fetch_add(1, Ordering::SeqCst) + 1,
                Ordering::SeqCst,
            );
            tokio::runtime::Handle::current().block_on(self.finish.cancelled());
            self.working.fetch_sub(1, Ordering::SeqCst);
        };
        mesh30k_tasks::blocking(work).await;
    }

    async fn long_poll(self: Arc<Self>) {
        crate::ledger::blocking(|| ()).await.unwrap();
        self.long_polls.fetch_add(1, Ordering::SeqCst);
        self.wake.cancelled().await;
        self.work().await;
    }
}

/// A router whose handlers know nothing of the gate.
struct GatedApi {
    app: Router,
    auth: Arc<Auth>,
    load: Arc<Load>,
    folder: tempfile::TempDir,
}

impl GatedApi {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let auth = Arc::new(auth(&folder));
        let load = Arc::new(Load::default());
        let api: Router = Router::new()
            .route(
                "/v1/tasks",
                get(|State(load): State<Arc<Load>>| load.work()),
            )
            .route(
                "/v1/tasks/{id}",
                get(|State(load): State<Arc<Load>>| load.long_poll()),
            )
            .route(
                "/v1/tasks/cancel",
                post(|State(load): State<Arc<Load>>| detached(load.work())),
            )
            .route(
                "/openai/v1/completions",
                post(|| std::future::ready("first token")),
            )
            .with_state(Arc::clone(&load));
        let tools = api
            .clone()
            .route_layer(from_fn_with_state(Arc::clone(&auth), authorize_tool));
        // Like the MCP server, this makes its inner request in another task.
        let mcp = move |headers: HeaderMap| {
            let inner = send(&tools, "GET /v1/tasks", token(&headers));
            async move { assert!(inner.await.unwrap()) }
        };
        let app = api
            .route("/mcp", post(mcp))
            .route_layer(from_fn_with_state(Arc::clone(&auth), authorize));
        Self {
            app,
            auth,
            load,
            folder,
        }
    }

    fn token(&self, name: &str) -> String {
        let request = TokenRequest {
            name: name.parse().unwrap(),
            limit_uftns: Uftns::ZERO,
            jobs: None,
            model_calls: CallSettings::default(),
        };
        self.auth.tokens.create(request).unwrap()
    }

    fn flood(&self, route: &str, secret: &str, count: usize) -> Vec<JoinHandle<bool>> {
        (0..count).map(|_| send(&self.app, route, secret)).collect()
    }

    /// Waits until `arrived` handlers in all have asked to work, and checks that exactly `count`
    /// do.
    async fn expect_peak(&self, arrived: usize, count: usize) {
        // The runtime has one thread, so each of these now waits at the gate or is in the blocking
        // pool's queue.
        reach(&self.load.arrived, arrived).await;
        // That queue is FIFO, so all admitted work has a thread when this returns.
        mesh30k_tasks::blocking(|| ()).await;
        reach(&self.load.peak, count).await;
        assert_eq!(self.load.peak.load(Ordering::SeqCst), count);
    }

    /// Ends all work, and checks that no request was refused.
    async fn finish(&self, requests: Vec<JoinHandle<bool>>) {
        self.load.finish.cancel();
        for request in requests {
            assert!(request.await.unwrap());
        }
    }
}

impl Drop for GatedApi {
    /// The runtime of a failed test would otherwise wait for the work forever.
    fn drop(&mut self) {
        self.load.finish.cancel();
    }
}

/// Starts a request to `METHOD path`. The task returns whether it succeeded, and aborting it is a
/// disconnect.
fn send(app: &Router, route: &str, secret: &str) -> JoinHandle<bool> {
    let (method, path) = route.split_once(' ').unwrap();
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("authorization", format!("Bearer {secret}"));
    let service = TowerToHyperService::new(app.clone());
    let response = hyper::service::Service::call(&service, request.body(Body::empty()).unwrap());
    supervise::spawn(
        "test-request",
        response.map(|response| response.unwrap().status().is_success()),
    )
}

async fn reach(counter: &AtomicUsize, count: usize) {
    let reached = async {
        while counter.load(Ordering::SeqCst) < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), reached)
        .await
        .unwrap();
}

#[tokio::test]
async fn disconnects_free_no_permits_and_other_callers_do_not_wait() {
    let api = GatedApi::new();
    let ana = api.token("ana");
    let abandoned = api.flood("GET /v1/tasks", &ana, 100);
    api.expect_peak(100, CALLER_PERMITS).await;
    for request in abandoned {
        request.abort();
        assert!(request.await.is_err());
    }
    let mut requests = api.flood("GET /v1/tasks", &ana, 100);
    requests.extend(api.flood("POST /v1/tasks/cancel", &ana, 100));
    api.expect_peak(300, CALLER_PERMITS).await;

    requests.extend(api.flood("GET /v1/tasks", &api.token("bob"), 20));
    api.expect_peak(320, 2 * CALLER_PERMITS).await;
    let file = std::fs::read(api.folder.path().join(OWNER_TOKEN_FILE)).unwrap();
    requests.extend(api.flood(
        "GET /v1/tasks",
        &serde_json::from_slice::<OwnerToken>(&file).unwrap().token,
        20,
    ));
    api.expect_peak(340, 2 * CALLER_PERMITS + 20).await;
    api.finish(requests).await;
}

#[tokio::test]
async fn long_polls_need_a_permit_only_to_build_their_result() {
    let api = GatedApi::new();
    let ana = api.token("ana");
    let mut requests = api.flood("GET /v1/tasks/7", &ana, 300);
    reach(&api.load.long_polls, 300).await;
    requests.extend(api.flood("GET /v1/tasks", &ana, 1));
    api.expect_peak(1, 1).await;
    api.load.wake.cancel();
    api.expect_peak(301, CALLER_PERMITS).await;
    api.finish(requests).await;
}

#[tokio::test]
async fn full_gate_bounds_all_tokens_but_does_not_delay_a_model_call() {
    let api = GatedApi::new();
    let secrets = ["ana", "bob", "cem", "dan", "eva", "fay"].map(|name| api.token(name));
    let requests = secrets
        .iter()
        .flat_map(|secret| api.flood("GET /v1/tasks", secret, 10))
        .collect();
    api.expect_peak(60, TOTAL_PERMITS).await;
    assert!(
        send(&api.app, "POST /openai/v1/completions", &secrets[0])
            .await
            .unwrap()
    );
    api.finish(requests).await;
}

#[tokio::test]
async fn mcp_tools_share_their_callers_permits_without_deadlock() {
    let api = GatedApi::new();
    let ana = api.token("ana");
    let mut requests = api.flood("POST /mcp", &ana, 50);
    api.expect_peak(50, CALLER_PERMITS).await;
    requests.extend(api.flood("GET /v1/tasks", &ana, 10));
    api.expect_peak(60, CALLER_PERMITS).await;
    api.finish(requests).await;
}
