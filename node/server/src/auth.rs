//! Authorisation: one middleware enforces the table in [`mesh30k_api::permissions`].
//!
//! The extractors in `bearer` then tell a handler who is calling.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::Response;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryStreamExt as _, stream};
use mesh30k_api::permissions::{Permission, Scope};
use mesh30k_api::tokens::HOW_TO_GET_ACCESS;
use mesh30k_ledger::types::Hash;
use mesh30k_runtime::access::ROUTE_CLASSES;
use mesh30k_tasks::attached::Tokens;

use super::bearer::{AGENT, OWNER, SPENDER, Scheme, scope_of, token};
use super::hosts::{AllowedHosts, is_remote};
use super::live::VIEWERS_MAX;
use super::problem::ApiError;
use super::shares::{Pool, Share, Shares};
use super::state::Member;
use super::tasks::DOWNLOADS_MAX;

/// How often an open stream checks that its token is still valid. Polling also notices an expiry.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
const REVOKED: &str = "the token has expired or was revoked during this request";
/// The MCP server holds about this many copies of a message while it translates it into a request.
const MCP_COPIES: u64 = 4;
/// The jobs of agents may use the owner's reserve, so their shares limit only bytes.
const WORK_POOL: Pool = Pool { paths: &["/v1/work"], places: usize::MAX / 4 };

/// Returns the permission that `request` needs.
pub(super) fn permission_of(request: &Request) -> Permission {
    Permission::of(request.method().as_str(), request.uri().path())
}

/// Returns the kinds of token that have a permission. The list is empty if a local client needs none.
pub(super) fn schemes(permission: Permission) -> Vec<Scheme> {
    if permission == Permission::ReadMesh {
        return Vec::new();
    }
    let all = [(Scope::Owner, OWNER), (Scope::Jobs, SPENDER), (Scope::Agent, AGENT)].into_iter();
    all.filter(|(scope, _)| permission.is_granted_to(*scope)).map(|(_, scheme)| scheme).collect()
}

/// State of the [`authorize`] middleware.
#[derive(Clone)]
pub(super) struct Auth {
    pub(super) tokens: Tokens,
    pub(super) hosts: AllowedHosts,
    pub(super) member: Arc<OnceLock<Member>>,
    pub(super) shares: Shares,
    /// Bounds the request bodies of agents' jobs. It is separate, so that other tokens cannot delay a result.
    pub(super) work_shares: Shares,
}

impl Auth {
    /// Returns the scope of the request's token, if that is valid.
    fn scope(&self, headers: &HeaderMap) -> Option<Scope> {
        let of_agent = || self.member.get()?.attached.agent_of(token(headers)).map(|_| Scope::Agent);
        scope_of(&self.tokens, headers).or_else(of_agent)
    }

    /// Checks that the caller has the route's permission, and returns the scope of its token.
    fn check(&self, request: &Request) -> Result<Option<Scope>, ApiError> {
        let permission = permission_of(request);
        let scope = self.scope(request.headers());
        let needs_no_token = match permission {
            Permission::Public => true,
            // Local clients find the owner token here, so the route must also work when a proxy is configured.
            Permission::FindOwner => !is_remote(request),
            Permission::ReadMesh => !self.hosts.has_proxy() && !is_remote(request),
            _ => false,
        };
        if needs_no_token || scope.is_some_and(|scope| permission.is_granted_to(scope)) {
            return Ok(scope);
        }
        // Agent tokens are not loaded yet. Status 401 would make an attached program exit.
        if permission == Permission::Work && self.member.get().is_none() {
            return Err(ApiError::not_joined());
        }
        let problem = match scope {
            None if token(request.headers()).is_empty() => "a token is required",
            None if needs_job_rights(permission) || request.uri().path().starts_with("/v1/tasks") => {
                return Err(ApiError::unauthorized(
                    "your token is no longer valid (it is unknown, expired or revoked); ask the node's owner to run \
                     `mesh30k node token add NAME --jobs`, and save the new token with `mesh30k node token use URL`",
                ));
            }
            None => {
                "the token is unknown, expired or revoked (the tasks of a revoked token continue, and the node's owner \
                 can read or cancel them)"
            }
            Some(Scope::Jobs) if permission.is_granted_to(Scope::Owner) => {
                return Err(ApiError::unauthorized("only the node's owner can do this"));
            }
            Some(Scope::Login) => "a dashboard login cannot do this",
            Some(_) => "this token lacks the right to do this",
        };
        Err(refusal(permission, problem))
    }

    /// Takes the request's share. The owner needs none. Neither do its agents for their jobs, nor the requests with
    /// which the owner's client finds the node and its token.
    fn share(&self, request: &Request, scope: Option<Scope>) -> Result<Option<Arc<Share>>, ApiError> {
        if scope == Some(Scope::Owner)
            || matches!(permission_of(request), Permission::Work | Permission::Public | Permission::FindOwner)
        {
            return Ok(None);
        }
        let holder = scope.map(|_| Hash::of(token(request.headers()).as_bytes()));
        let pool = pool_of(request.uri().path()).ok_or_else(ApiError::broken)?;
        self.shares.admit(holder, scope, pool).map(Some)
    }

    /// Runs a request that has no share of the common limits. The body of an agent's request is still bounded. Its
    /// response is never refused, because it may carry a job that is already leased.
    async fn run_unshared(&self, mut request: Request, next: Next) -> Result<Response, ApiError> {
        let Some(share) = self.work_share(&request)? else { return Ok(next.run(request).await) };
        request.extensions_mut().insert(Arc::clone(&share));
        Ok(share.scope(next.run(request)).await)
    }

    fn work_share(&self, request: &Request) -> Result<Option<Arc<Share>>, ApiError> {
        if permission_of(request) != Permission::Work {
            return Ok(None);
        }
        let holder = Hash::of(token(request.headers()).as_bytes());
        self.work_shares.admit(Some(holder), Some(Scope::Agent), WORK_POOL).map(Some)
    }

    /// Waits until the token in `headers` no longer has `scope`.
    async fn revoked(self: Arc<Self>, headers: HeaderMap, scope: Option<Scope>) {
        while self.scope(&headers) == scope {
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }
}

fn needs_job_rights(permission: Permission) -> bool {
    permission.is_granted_to(Scope::Jobs) && !permission.is_granted_to(Scope::Calls)
}

fn refusal(permission: Permission, problem: &str) -> ApiError {
    let wanted: Vec<&str> = schemes(permission).iter().map(|scheme| scheme.token).collect();
    ApiError::unauthorized(match permission {
        Permission::FindOwner => "this route answers only on the node's machine, and not through a proxy".to_owned(),
        _ if needs_job_rights(permission) => {
            format!("{problem}; {HOW_TO_GET_ACCESS}, or send `Authorization: Bearer TOKEN` with the owner token")
        }
        _ if wanted.is_empty() => format!(
            "{problem}, because this node is behind a proxy; send any API token as `Authorization: Bearer TOKEN`, or \
             log in with `mesh30k dashboard --url URL` on the node's machine"
        ),
        _ => format!("{problem}; send `Authorization: Bearer TOKEN` with {}", wanted.join(", or with ")),
    })
}

/// Returns the tightest concurrency limit that applies to `path`.
fn pool_of(path: &str) -> Option<Pool> {
    if path == "/v1/live" {
        return Some(Pool { paths: &["/v1/live"], places: VIEWERS_MAX });
    }
    if path.ends_with("/output") {
        return Some(Pool { paths: &["/output"], places: DOWNLOADS_MAX });
    }
    let class = ROUTE_CLASSES.into_iter().find(|class| class.has(path))?;
    Some(Pool { paths: class.prefixes, places: class.at_once })
}

/// Refuses a request that is unauthorised or exceeds its caller's share, before its body is read. A long poll or a
/// stream does not outlive its token.
pub(super) async fn authorize(
    State(auth): State<Arc<Auth>>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let scope = auth.check(&request)?;
    let Some(share) = auth.share(&request, scope)? else { return auth.run_unshared(request, next).await };
    let is_mcp = request.uri().path() == "/mcp";
    // All other routes reserve their bytes in the `Body` extractor, or stream them to disk.
    if is_mcp {
        let bytes_max = mesh30k_mcp::MESSAGE_BYTES_MAX as u64;
        let message_bytes = request.body().size_hint().upper().map_or(bytes_max, |bytes| bytes.min(bytes_max));
        let held_bytes = message_bytes * MCP_COPIES;
        let reserved = share.reserve(held_bytes).await?;
        share.keep(reserved, held_bytes as usize);
    }
    request.extensions_mut().insert(Arc::clone(&share));
    let headers = request.headers().clone();
    let is_read = request.method() == Method::GET;
    let response = Arc::clone(&share).scope(next.run(request)).await;
    if is_read && scope.is_some() && auth.scope(&headers) != scope {
        return Err(ApiError::unauthorized(REVOKED));
    }
    if response.body().size_hint().exact().is_some() {
        return guard_buffer(response, share).await;
    }
    let response = if is_mcp { response.map(|body| charge_stream(body, Arc::clone(&share))) } else { response };
    let revoked = auth.revoked(headers, scope).boxed();
    Ok(response.map(|body| guard_stream(body, revoked, share)))
}

/// Authorises a request that the MCP server makes for a tool. The share of the MCP request covers it.
pub(super) async fn authorize_tool(
    State(auth): State<Arc<Auth>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    auth.check(&request)?;
    Ok(next.run(request).await)
}

/// A complete response body. The connection drops it once the last byte is written.
struct GuardedBuffer {
    bytes: Bytes,
    _share: Arc<Share>,
}

impl AsRef<[u8]> for GuardedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Charges a response that is in memory to `share`, and holds that until the response is sent.
async fn guard_buffer(response: Response, share: Arc<Share>) -> Result<Response, ApiError> {
    let (parts, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await.map_err(|_| ApiError::broken())?;
    share.charge(bytes.len())?;
    let guarded = Bytes::from_owner(GuardedBuffer { bytes, _share: share });
    Ok(Response::from_parts(parts, Body::from(guarded)))
}

/// Charges each chunk to `share`. An MCP stream ends with a whole result, which stays in memory until the client reads it.
fn charge_stream(body: Body, share: Arc<Share>) -> Body {
    Body::from_stream(body.into_data_stream().and_then(move |chunk: Bytes| {
        let charged = share.charge(chunk.len()).map_err(|error| axum::Error::new(error.0.detail));
        std::future::ready(charged.map(|()| chunk))
    }))
}

/// Holds `share` while `body` is sent. A revocation aborts the response, so that it does not look complete.
fn guard_stream(body: Body, revoked: BoxFuture<'static, ()>, share: Arc<Share>) -> Body {
    let state = (body.into_data_stream(), revoked, share);
    Body::from_stream(stream::try_unfold(state, |(mut chunks, mut revoked, share)| async move {
        let chunk = tokio::select! {
            biased;
            () = &mut revoked => return Err(axum::Error::new(REVOKED)),
            chunk = chunks.try_next() => chunk?,
        };
        Ok::<_, axum::Error>(chunk.map(|chunk| (chunk, (chunks, revoked, share))))
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use mesh30k_api::permissions::{AS_LOGIN_HEADER, ROUTES};
    use mesh30k_api::tokens::{JobRights, OWNER_TOKEN_FILE, OwnerToken, TokenRequest};
    use mesh30k_ledger::types::{TimeMs, Uftns};
    use mesh30k_runtime::clock;

    use super::*;
    use crate::server::routes;

    const PROXIED: &[(&str, &str)] = &[("x-forwarded-for", "192.0.2.1")];

    fn auth(folder: &tempfile::TempDir) -> Auth {
        let tokens = Tokens::open(folder.path(), ([127, 0, 0, 1], 7400).into()).unwrap();
        Auth {
            tokens,
            hosts: AllowedHosts::default(),
            member: Arc::default(),
            shares: Shares::default(),
            work_shares: Shares::default(),
        }
    }

    /// Returns the method and path of every route, except for the dashboard's files.
    fn served() -> impl Iterator<Item = (&'static str, String)> {
        let all = routes();
        let described = all.list.into_iter().map(|route| (route.method, route.path.to_owned()));
        described.chain(all.undescribed).chain([("post", "/mcp".to_owned())])
    }

    /// Returns every route that admits a request with `headers`, as `METHOD path`.
    fn admitted(auth: &Auth, headers: &[(&str, &str)]) -> Vec<String> {
        let admitted = served().filter_map(|(method, path)| {
            let method = method.to_uppercase();
            let request = Request::builder().method(method.as_str()).uri(path.replace(['{', '}'], ""));
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            let request = request.header("host", "localhost").body(Body::empty()).unwrap();
            auth.check(&request).is_ok().then(|| format!("{method} {path}"))
        });
        admitted.collect()
    }

    fn admitted_with(auth: &Auth, token: &str) -> Vec<String> {
        admitted(auth, &[PROXIED[0], ("authorization", &format!("Bearer {token}"))])
    }

    #[test]
    fn writes_and_task_data_need_a_token_on_loopback() {
        let folder = tempfile::tempdir().unwrap();
        let open = admitted(&auth(&folder), &[]);
        assert!(open.contains(&"GET /v1/status".to_owned()));
        let private = ["tasks", "calls", "blobs", "agents", "reviews", "councils", "events", "tokens", "conversations"];
        let private = [private.as_slice(), &["plans", "runs", "jobs"]].concat();
        for route in open {
            assert!(route.starts_with("GET ") && !route.contains("/openai") && !route.contains("/signer"), "{route}");
            assert!(!private.iter().any(|name| route.contains(&format!(" /v1/{name}"))), "{route}");
        }
    }

    #[test]
    fn everything_but_liveness_needs_a_token_behind_a_proxy() {
        let folder = tempfile::tempdir().unwrap();
        let mut auth = auth(&folder);
        assert_eq!(admitted(&auth, PROXIED), ["GET /healthz"]);
        assert_eq!(admitted_with(&auth, "guessed"), ["GET /healthz"]);
        auth.hosts.hosts.push("mesh.example.org".to_owned());
        assert_eq!(admitted(&auth, &[]), ["GET /v1/owner", "GET /healthz"]);
    }

    #[test]
    fn job_rights_add_only_uploads_and_submissions() {
        let folder = tempfile::tempdir().unwrap();
        let auth = auth(&folder);
        let [app, mut added] = [("editor", None), ("bob", Some(JobRights::default()))].map(|(name, jobs)| {
            let request = TokenRequest { name: name.parse().unwrap(), limit_uftns: Uftns::ZERO, jobs };
            admitted_with(&auth, &auth.tokens.create(request).unwrap())
        });
        added.retain(|route| !app.contains(route));
        added.sort();
        let wanted = [
            "GET /v1/blobs/{hash}",
            "POST /v1/blob-uploads",
            "POST /v1/blobs",
            "POST /v1/environments",
            "POST /v1/tasks",
            "POST /v1/tasks/{id}/acknowledge",
            "POST /v1/tasks/{id}/retry",
        ];
        assert_eq!(added, wanted);
    }

    #[test]
    fn spending_and_login_tokens_can_do_less_than_the_owner_token() {
        let folder = tempfile::tempdir().unwrap();
        let auth = auth(&folder);
        let request = TokenRequest { name: "editor".parse().unwrap(), limit_uftns: Uftns(1), jobs: None };
        let all = admitted_with(&auth, &auth.tokens.create(request).unwrap());
        let (mut plans, mut writes): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|route| route.contains(" /v1/plans") || route.contains(" /v1/runs"));
        plans.sort();
        assert_eq!(plans, ["GET /v1/plans/catalog", "POST /v1/plans", "POST /v1/plans/check"]);
        writes.retain(|route| route.starts_with("POST ") && !route.contains("/v1/conversations/"));
        writes.sort();
        let wanted = [
            "/mcp",
            "/openai/infill",
            "/openai/v1/audio/speech",
            "/openai/v1/audio/transcriptions",
            "/openai/v1/audio/translations",
            "/openai/v1/chat/completions",
            "/openai/v1/completions",
            "/openai/v1/embeddings",
            "/openai/v1/messages",
            "/openai/v1/messages/count_tokens",
            "/openai/v1/rerank",
            "/openai/v1/responses",
            "/v1/calls",
            "/v1/councils/own",
            "/v1/tasks/cancel",
            "/v1/tasks/{id}/cancel",
        ];
        assert_eq!(writes, wanted.map(|path| format!("POST {path}")));

        let file = std::fs::read(folder.path().join(OWNER_TOKEN_FILE)).unwrap();
        let owner = admitted_with(&auth, &serde_json::from_slice::<OwnerToken>(&file).unwrap().token);
        let login = admitted_with(&auth, &auth.tokens.log_in(TimeMs(clock::wall_ms())).unwrap().token);
        assert!(["POST /v1/tasks", "POST /v1/plans/{id}/approve"].iter().all(|it| login.contains(&(*it).to_owned())));
        for route in
            ["POST /v1/agent-groups", "POST /v1/agents", "POST /v1/logins", "POST /v1/tokens"].map(str::to_owned)
        {
            assert!(owner.contains(&route) && !login.contains(&route), "{route}");
        }
    }

    #[test]
    fn every_route_has_a_permission() {
        let served = served().chain(["/", "/page/{*file}"].map(|path| ("get", path.to_owned())));
        let served: BTreeSet<String> =
            served.map(|(method, path)| format!("{} {path}", method.to_uppercase())).collect();
        let listed: BTreeSet<String> = ROUTES.iter().flat_map(|row| row.1).map(|route| (*route).to_owned()).collect();
        let unmatched: Vec<_> = served.symmetric_difference(&listed).collect();
        assert!(unmatched.is_empty(), "update node/api/src/permissions/table.rs: {unmatched:?}");
    }

    #[test]
    fn login_and_relay_cannot_reach_files_or_change_the_node() {
        let folder = tempfile::tempdir().unwrap();
        let auth = auth(&folder);
        let login = admitted_with(&auth, &auth.tokens.log_in(TimeMs(clock::wall_ms())).unwrap().token);
        let closed = [
            "POST /v1/plans",
            "POST /v1/plans/check",
            "GET /v1/blobs/{hash}/content",
            "POST /v1/blobs/{hash}/pin",
            "POST /v1/agents/{name}/trial",
            "POST /v1/agents/{name}/forget",
            "POST /v1/environments",
            "POST /v1/jobs/drain",
            "POST /mcp",
        ];
        for route in closed {
            assert!(!login.contains(&route.to_owned()), "{route}");
        }
        let file = std::fs::read(folder.path().join(OWNER_TOKEN_FILE)).unwrap();
        let owner = format!("Bearer {}", serde_json::from_slice::<OwnerToken>(&file).unwrap().token);
        assert_eq!(admitted(&auth, &[PROXIED[0], ("authorization", owner.as_str()), (AS_LOGIN_HEADER, "1")]), login);
    }

    #[tokio::test]
    async fn stream_holds_its_share_and_ends_with_its_login() {
        let folder = tempfile::tempdir().unwrap();
        let auth = Arc::new(auth(&folder));
        let login = auth.tokens.log_in(TimeMs(clock::wall_ms())).unwrap().token;
        let request = Request::get("/v1/live").header("authorization", format!("Bearer {login}"));
        let request = request.body(Body::empty()).unwrap();
        let scope = auth.check(&request).unwrap();
        let open = || {
            let share = auth.share(&request, scope).ok().flatten()?;
            let revoked = Arc::clone(&auth).revoked(request.headers().clone(), scope).boxed();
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
        let request = Request::post("/v1/work/1/done").body(Body::empty()).unwrap();
        let shares: Vec<_> = (0..1_024).map(|_| auth.work_share(&request).unwrap().unwrap()).collect();
        let bodies: Vec<_> = shares.iter().filter_map(|share| share.reserve(4 << 20).now_or_never()).collect();
        assert_eq!(bodies.len(), 20);
    }

    #[tokio::test]
    async fn unread_responses_count_against_their_token() {
        let shares = Shares::default();
        let content = Bytes::from(vec![0_u8; 100 << 20]);
        let respond = |token: u8| {
            let share = shares.admit(Some(Hash([token; 32])), Some(Scope::Calls), pool_of("/mcp").unwrap()).unwrap();
            guard_buffer(Response::new(Body::from(content.clone())), share)
        };
        let _unsent = respond(0).await.unwrap();
        // Hyper drops the body as soon as it has queued the chunk.
        let queued = respond(0).await.unwrap().into_body().into_data_stream().try_next().await.unwrap();
        assert_eq!(respond(0).await.unwrap_err().0.status, 503);
        respond(1).await.unwrap();
        drop(queued);
        respond(0).await.unwrap();
    }

    #[tokio::test]
    async fn streamed_mcp_results_count_against_their_token() {
        let share = Shares::default().admit(Some(Hash::ZERO), Some(Scope::Calls), pool_of("/mcp").unwrap()).unwrap();
        let content = Bytes::from(vec![0_u8; 200 << 20]);
        let respond = || charge_stream(Body::from(content.clone()), Arc::clone(&share)).into_data_stream();
        assert!(respond().try_next().await.is_ok());
        assert!(respond().try_next().await.is_err());
    }
}
