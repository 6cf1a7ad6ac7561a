//! HTTP routes of the signing relay. Every route except the dashboard's files requires the relay's
//! own token.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, anyhow};
use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use mesh30k_api::permissions::{Permission, Scope};
use mesh30k_api::routes;
use mesh30k_api::signer::{CommandRequest, SignerAnswer, SignerKey};
use mesh30k_client::ApiClient;
use mesh30k_client::signer::{Signer, SignerError, Step};
use mesh30k_client::transaction_file::OpenFiles;
use mesh30k_client::urls::node_host_and_port;
use mesh30k_client::wallet::Wallet;
use mesh30k_terminal::sentence;
use serde_json::json;

use super::relay;
use crate::exit::UsageError;
use crate::output::note;
use crate::session::journals_dir;

const TOKEN_BYTES: usize = 16;
const BODY_BYTES_MAX: usize = 1 << 20;

/// A dashboard server that has bound its port but is not serving yet.
pub(crate) struct Server {
    listener: TcpListener,
    url: String,
    dashboard: DashboardState,
}

struct DashboardState {
    /// Host name and port of the node's API.
    node: String,
    /// The token for the node's API. The browser never sees it.
    node_token: String,
    /// Hash of the expected `Authorization` header. BLAKE3 hashes are compared in constant time.
    authorization: blake3::Hash,
    /// Set by "Log out". The token is void from then on.
    is_logged_out: AtomicBool,
    signers: Vec<Signer>,
    keys: Vec<SignerKey>,
}

type Shared = State<Arc<DashboardState>>;

impl Server {
    pub(crate) fn new(
        listener: TcpListener,
        client: &ApiClient,
        wallets: Vec<(String, Wallet)>,
        open_files: &OpenFiles,
    ) -> Result<Self> {
        let (host, port) = node_host_and_port(client.base()).ok_or_else(|| {
            UsageError(format!(
                "with --key, --api must have the form http://HOST:PORT, but is {}",
                client.base()
            ))
        })?;

        let journals = journals_dir()?;
        let signers: Vec<Signer> = wallets
            .into_iter()
            .map(|(name, wallet)| Signer {
                name,
                wallet,
                open_files: Some(open_files.clone()),
                journals: journals.clone(),
            })
            .collect();
        let keys = signers.iter().map(|signer| {
            let name = signer.name.clone();
            let account = signer.wallet.account();
            Ok(SignerKey {
                name,
                account,
                is_operator: signer.is_operator()?,
            })
        });
        let keys = keys.collect::<Result<_>>()?;

        let mut token = [0; TOKEN_BYTES];
        getrandom::fill(&mut token).map_err(|error| {
            anyhow!("cannot get random bytes from the operating system: {error}")
        })?;
        let token = hex::encode(token);

        let dashboard = DashboardState {
            node: format!("{host}:{port}"),
            node_token: client.token()?,
            authorization: blake3::hash(format!("Bearer {token}").as_bytes()),
            is_logged_out: AtomicBool::new(false),
            signers,
            keys,
        };
        Ok(Self {
            url: format!("http://{}/#token={token}", listener.local_addr()?),
            listener,
            dashboard,
        })
    }

    /// Returns the URL to open. It contains the relay's token.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Serves requests until the process exits.
    pub(crate) fn run(self) -> Result<()> {
        let Self {
            listener,
            dashboard,
            ..
        } = self;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let listener =
                tokio::net::TcpListener::from_std(listener).context("serving the dashboard")?;
            mesh30k_server::serve_dashboard(listener, routes(Arc::new(dashboard))).await;
            Ok(())
        })
    }
}

fn routes(dashboard: Arc<DashboardState>) -> Router {
    Router::new()
        .route(routes::SIGNER.path(), get(keys))
        .route(
            routes::PREVIEW_COMMAND.path(),
            post(|dashboard, body| order(dashboard, body, Step::Preview)),
        )
        .route(
            routes::EXECUTE_COMMAND.path(),
            post(|dashboard, body| order(dashboard, body, Step::Execute)),
        )
        .route(routes::LOG_OUT.path(), post(log_out))
        .route("/v1/{*path}", get(forward).post(forward))
        .route_layer(from_fn_with_state(Arc::clone(&dashboard), authorize))
        .with_state(dashboard)
}

/// Checks the token before the body is read, so that unauthenticated clients cannot tie up time or
/// memory.
async fn authorize(State(dashboard): Shared, request: Request, next: Next) -> Response {
    let presented = request
        .headers()
        .get(header::AUTHORIZATION)
        .map(|presented| blake3::hash(presented.as_bytes()));
    if presented == Some(dashboard.authorization)
        && !dashboard.is_logged_out.load(Ordering::Acquire)
    {
        return next.run(request).await;
    }
    problem(
        StatusCode::UNAUTHORIZED,
        "missing or invalid token; open the full URL that `mesh30k dashboard` last printed",
    )
}

/// Revokes the relay's own token. The node does not know that token, so it cannot do this.
async fn log_out(State(dashboard): Shared) -> Response {
    dashboard.is_logged_out.store(true, Ordering::Release);
    note(
        "You have logged out, so the dashboard's URL no longer works. For a new one, run \
         `mesh30k dashboard --key NAME`.",
    );
    Json(json!({})).into_response()
}

async fn keys(State(dashboard): Shared) -> Json<SignerAnswer> {
    Json(SignerAnswer {
        node: format!("http://{}", dashboard.node),
        keys: dashboard.keys.clone(),
    })
}

async fn order(State(dashboard): Shared, body: Body, step: Step) -> Response {
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        return problem(
            StatusCode::PAYLOAD_TOO_LARGE,
            &format!("the request body exceeds {BODY_BYTES_MAX} bytes"),
        );
    };

    let handled = tokio::task::spawn_blocking(move || {
        let CommandRequest { key, order, again } =
            serde_json::from_slice(&body).context("invalid command")?;
        let signer = dashboard.signers.iter().find(|signer| signer.name == key);
        let signer =
            signer.with_context(|| format!("key {key} is not unlocked in this dashboard"))?;
        anyhow::Ok(signer.handle(order, step.insisting(again))?)
    });

    match handled.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(outcome) => Json(outcome).into_response(),
        Err(error)
            if matches!(
                error.downcast_ref::<SignerError>(),
                Some(SignerError::Duplicate { .. })
            ) =>
        {
            problem(StatusCode::CONFLICT, &sentence(&error))
        }
        Err(error) => problem(StatusCode::UNPROCESSABLE_ENTITY, &sentence(&error)),
    }
}

async fn forward(State(dashboard): Shared, request: Request) -> Response {
    if !Permission::of(request.method().as_str(), request.uri().path()).is_granted_to(Scope::Login)
    {
        return problem(
            StatusCode::FORBIDDEN,
            "the dashboard may not use this route; use the CLI",
        );
    }
    if request.body().size_hint().exact().is_none() {
        return problem(
            StatusCode::LENGTH_REQUIRED,
            "send the request with a Content-Length header",
        );
    }

    relay::forward(&dashboard.node, &dashboard.node_token, request)
        .await
        .unwrap_or_else(|_| {
            problem(
                StatusCode::BAD_GATEWAY,
                "the node is not responding; the dashboard reconnects automatically",
            )
        })
}

fn problem(status: StatusCode, detail: &str) -> Response {
    let body = json!({"type": "about:blank", "title": status.canonical_reason(), "status": status.as_u16(), "detail": detail});
    (
        status,
        [(header::CONTENT_TYPE, "application/problem+json")],
        body.to_string(),
    )
        .into_response()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;
    use mesh30k_client::ClientError;
    use serde_json::Value;

    use super::*;

    /// Serves `routes` on `runtime` and returns the address.
    fn serve(runtime: &tokio::runtime::Runtime, routes: Router) -> String {
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
            .unwrap();
        let address = listener.local_addr().unwrap().to_string();
        runtime.spawn(mesh30k_server::serve_dashboard(listener, routes));
        address
    }

    #[test]
    fn relay_checks_its_own_token_and_sends_the_nodes() {
        async fn echo(headers: HeaderMap, body: String) -> Json<Value> {
            assert!(headers.contains_key(mesh30k_api::permissions::AS_LOGIN_HEADER));
            Json(json!([
                headers[header::AUTHORIZATION].to_str().unwrap(),
                body
            ]))
        }
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let dashboard = DashboardState {
            node: serve(
                &runtime,
                Router::new().route("/v1/{*path}", get(echo).post(echo)),
            ),
            node_token: "owner".to_owned(),
            authorization: blake3::hash(b"Bearer page"),
            is_logged_out: AtomicBool::new(false),
            signers: Vec::new(),
            keys: Vec::new(),
        };
        let page = ApiClient::new(&serve(&runtime, routes(Arc::new(dashboard)))).with_token("page");
        assert_eq!(
            page.get::<Value>("/v1/tasks").unwrap(),
            json!(["Bearer owner", ""])
        );
        assert_eq!(
            page.post::<_, Value>("/v1/tasks", &7).unwrap(),
            json!(["Bearer owner", "7"])
        );
        let status = |answer: Result<Value, ClientError>| match answer {
            Err(ClientError::Refused(problem)) => problem.status,
            other => panic!("{other:?}"),
        };
        assert_eq!(status(page.get("/v1/tokens")), 403);
        let stranger = page.clone().with_token("guessed");
        assert_eq!(
            ["/v1/status", "/signer"].map(|path| status(stranger.get(path))),
            [401; 2]
        );
        assert_eq!(status(stranger.post("/signer/execute", &())), 401);

        assert_eq!(status(stranger.post("/v1/logout", &())), 401);
        page.post::<_, Value>("/v1/logout", &()).unwrap();
        assert_eq!(status(page.get("/signer")), 401);
        assert_eq!(status(page.post("/signer/execute", &())), 401);
    }
}
