//! Authorisation: one middleware decides which tokens may call which route.
//!
//! A route that [`roles`] does not name needs the owner token or a login token, unless it is a GET route. The
//! extractors in `bearer` tell a handler who is calling, and can narrow the access further.

use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use mesh30k_api::tokens::HOW_TO_GET_ACCESS;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock;
use mesh30k_tasks::attached::Tokens;

use super::bearer::{AGENT, OWNER, SPENDER, Scheme, token};
use super::body_budget::BodyBudgets;
use super::hosts::{AllowedHosts, is_remote};
use super::problem::ApiError;
use super::state::Member;

/// The ways in which a client can qualify for a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Anyone,
    /// A request that shows no sign of a proxy.
    Direct,
    /// A request that shows no sign of a proxy, to a node that has none configured.
    Local,
    Owner,
    /// A dashboard's login token.
    Login,
    Spender,
    /// A spending token with job rights.
    Submitter,
    Agent,
}

/// Returns the roles that may send a request. Any one of them is enough.
pub(super) fn roles(method: &Method, path: &str) -> &'static [Role] {
    use Role::{Agent, Anyone, Direct, Local, Login, Owner, Spender, Submitter};
    let is_read = method == Method::GET || method == Method::HEAD;
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    match (is_read, segments.as_slice()) {
        (true, [""] | ["page", ..] | ["healthz"]) => &[Anyone],
        // Local clients find the owner token here, so the route must also work when a proxy is configured.
        (true, ["v1", "owner"]) => &[Direct],
        // These routes issue tokens, which would outlive a login.
        (_, ["v1", "tokens" | "logins", ..]) | (false, ["v1", "agents" | "agent-groups"]) => &[Owner],
        (_, ["v1", "work", ..]) => &[Agent],
        (_, ["v1", "calls", ..]) => &[Owner, Login, Spender, Agent],
        (_, ["mcp"] | ["openai", ..] | ["v1", "budget" | "conversations", ..])
        | (true, ["v1", "tasks" | "councils", ..] | ["v1", "plans", "catalog"])
        | (false, ["v1", "plans"] | ["v1", "plans", "check"] | ["v1", "tasks", "cancel"])
        | (false, ["v1", "councils", "own"] | ["v1", "tasks", _, "cancel"]) => &[Owner, Login, Spender],
        (false, ["v1", "tasks" | "blobs" | "blob-uploads" | "environments"])
        | (false, ["v1", "tasks", _, "retry" | "acknowledge"])
        | (true, ["v1", "blobs", _]) => &[Owner, Login, Submitter],
        (true, ["v1", "agents" | "saved-agents" | "checkpoints" | "jobs" | "reviews", ..])
        | (true, ["v1", "blobs" | "conflicts" | "events" | "plans" | "runs", ..] | ["signer"])
        | (false, _) => &[Owner, Login],
        (true, _) => &[Local, Owner, Login, Spender, Agent],
    }
}

/// Returns whether a dashboard may send this request to a node.
#[must_use]
pub fn is_open_to_dashboard(method: &Method, path: &str) -> bool {
    roles(method, path).contains(&Role::Login)
}

/// Returns the kinds of token that a route needs. The list is empty if a local client needs none.
pub(super) fn schemes(roles: &[Role]) -> Vec<Scheme> {
    let all =
        [(Role::Owner, OWNER), (Role::Spender, SPENDER), (Role::Submitter, SPENDER), (Role::Agent, AGENT)].into_iter();
    all.filter(|(role, _)| roles.contains(role) && !roles.contains(&Role::Local)).map(|(_, scheme)| scheme).collect()
}

/// State of the [`authorize`] middleware.
#[derive(Clone)]
pub(super) struct Auth {
    pub(super) tokens: Tokens,
    pub(super) hosts: AllowedHosts,
    pub(super) member: Arc<OnceLock<Member>>,
    pub(super) bodies: BodyBudgets,
}

impl Auth {
    fn check(&self, request: &Request) -> Result<(), ApiError> {
        let roles = roles(request.method(), request.uri().path());
        let token = token(request.headers());
        let has_role = |role: &Role| match role {
            Role::Anyone => true,
            Role::Direct => !is_remote(request),
            Role::Local => !self.hosts.has_proxy() && !is_remote(request),
            Role::Owner => self.tokens.is_owner(token),
            Role::Login => self.tokens.is_login(token, TimeMs(clock::wall_ms())),
            Role::Spender => self.tokens.spender(token).is_some(),
            Role::Submitter => self.tokens.spender(token).is_some_and(|id| self.tokens.job_rights(id).is_some()),
            Role::Agent => self.member.get().is_some_and(|member| member.attached.agent_of(token).is_some()),
        };
        if roles.iter().any(has_role) {
            return Ok(());
        }
        // Agent tokens are not loaded yet. Status 401 would make an attached program exit.
        if roles == [Role::Agent] && self.member.get().is_none() {
            return Err(ApiError::not_joined());
        }
        let is_for_owner = roles.iter().all(|role| matches!(role, Role::Owner | Role::Login));
        let is_for_jobs = roles.contains(&Role::Submitter) || request.uri().path().starts_with("/v1/tasks");
        let problem = if token.is_empty() {
            "a token is required"
        } else if is_for_owner && has_role(&Role::Submitter) {
            return Err(ApiError::unauthorized("only the node's owner can do this"));
        } else if [Role::Owner, Role::Login, Role::Spender, Role::Agent].iter().any(has_role) {
            "this token lacks the right to do this"
        } else if is_for_jobs {
            return Err(ApiError::unauthorized(
                "your token is no longer valid (it is unknown, expired or revoked); ask the node's owner to run \
                 `mesh30k node token add NAME --jobs`, and save the new token with `mesh30k node token use URL`",
            ));
        } else {
            "the token is unknown, expired or revoked (the tasks of a revoked token continue, and the node's owner can \
             read or cancel them)"
        };
        Err(refusal(roles, problem))
    }
}

fn refusal(roles: &[Role], problem: &str) -> ApiError {
    let wanted: Vec<&str> = schemes(roles).iter().map(|scheme| scheme.token).collect();
    ApiError::unauthorized(match roles {
        [Role::Direct] => "this route answers only on the node's machine, and not through a proxy".to_owned(),
        _ if roles.contains(&Role::Submitter) => {
            format!("{problem}; {HOW_TO_GET_ACCESS}, or send `Authorization: Bearer TOKEN` with the owner token")
        }
        _ if wanted.is_empty() => format!(
            "{problem}, because this node is behind a proxy; send any API token as `Authorization: Bearer TOKEN`, or \
             log in with `mesh30k dashboard --url URL` on the node's machine"
        ),
        _ => format!("{problem}; send `Authorization: Bearer TOKEN` with {}", wanted.join(", or with ")),
    })
}

/// Refuses an unauthorised request before its body is read.
pub(super) async fn authorize(State(auth): State<Arc<Auth>>, mut request: Request, next: Next) -> Response {
    if let Err(error) = auth.check(&request) {
        return error.into_response();
    }
    // The share lasts until the response, because the handler holds the parsed body.
    let spender = auth.tokens.spender(token(request.headers()));
    let share = match spender.map(|spender| auth.bodies.share(spender)).transpose() {
        Ok(share) => share,
        Err(error) => return error.into_response(),
    };
    if let Some(share) = &share {
        request.extensions_mut().insert(Arc::clone(share));
    }
    next.run(request).await
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use mesh30k_api::tokens::{JobRights, OWNER_TOKEN_FILE, OwnerToken, TokenRequest};
    use mesh30k_ledger::types::Uftns;

    use super::*;
    use crate::server::routes;

    /// The routes that are not in the route table.
    const OTHER_ROUTES: [(&str, &str); 5] = [
        ("post", "/mcp"),
        ("get", "/openai/v1/models"),
        ("post", "/openai/v1/chat/completions"),
        ("get", "/signer"),
        ("post", "/signer/execute"),
    ];
    const PROXIED: &[(&str, &str)] = &[("x-forwarded-for", "192.0.2.1")];

    fn auth(folder: &tempfile::TempDir) -> Auth {
        let tokens = Tokens::open(folder.path(), ([127, 0, 0, 1], 7400).into()).unwrap();
        Auth { tokens, hosts: AllowedHosts::default(), member: Arc::default(), bodies: BodyBudgets::default() }
    }

    /// Returns every route that admits a request with `headers`, as `METHOD path`.
    fn admitted(auth: &Auth, headers: &[(&str, &str)]) -> Vec<String> {
        let all = routes().list.into_iter().map(|route| (route.method, route.path)).chain(OTHER_ROUTES);
        let admitted = all.filter_map(|(method, path)| {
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
            "/openai/v1/chat/completions",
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
}
