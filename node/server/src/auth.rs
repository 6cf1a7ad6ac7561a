//! Authorisation: one middleware enforces the table in [`mesh30k_api::permissions`].
//!
//! It identifies the caller once, and hands the result to the handler; see `bearer`.
//!
//! [`guard`] checks the host and origin of a request first, and [`tokens`] has the routes that
//! issue tokens.

pub(crate) mod guard;
pub(crate) mod tokens;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _, to_bytes};
use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryStreamExt as _, stream};
use mesh30k_api::permissions::{Permission, Scope};
use mesh30k_api::tokens::HOW_TO_GET_ACCESS;
use mesh30k_home::tokens::Tokens;
use mesh30k_ledger::types::{Hash, NetworkKind};
use mesh30k_runtime::access::ROUTE_CLASSES;
use mesh30k_runtime::budget::BudgetPermit;
use mesh30k_types::caller::Caller;

use super::state::Member;
use super::tasks::DOWNLOADS_MAX;
use crate::http::bearer::{AGENT, Credential, Identity, OWNER, SPENDER, Scheme, token};
use crate::http::connections::Connection;
use crate::http::hosts::{AllowedHosts, is_remote};
use crate::http::problem::ApiError;
use crate::http::shares::{FromDisk, Pool, Share, Shares, VIEWERS_MAX};

/// How often an open stream checks that its token is still valid. Polling also notices an expiry.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
const REVOKED: &str = "the token has expired or was revoked during this request";
/// The MCP server holds about this many copies of a message while it translates it into a request.
const MCP_COPIES: u64 = 4;
/// Pool for the requests with which agents run jobs. They may use the capacity that is reserved for
/// the owner, so only their bytes are limited, and not their number.
const WORK_POOL: Pool = Pool {
    paths: &["/v1/work"],
    slots: usize::MAX / 4,
};

/// Returns the permission that `request` needs.
pub(super) fn permission_of(request: &Request) -> Permission {
    Permission::of(request.method().as_str(), request.uri().path())
}

/// Returns the kinds of token that have a permission. The list is empty if tokens do not matter.
pub(super) fn schemes(permission: Permission) -> Vec<Scheme> {
    let all = [
        (Scope::Owner, OWNER),
        (Scope::Jobs, SPENDER),
        (Scope::Agent, AGENT),
    ]
    .into_iter();
    all.filter(|(scope, _)| permission.is_granted_to(*scope))
        .map(|(_, scheme)| scheme)
        .collect()
}

/// Marks a request whose caller may read the mesh. A route that is open to anyone names members,
/// addresses or paths only with this extension.
#[derive(Clone, Copy)]
pub(crate) struct MayReadMesh;

/// State of the [`authorize`] middleware.
#[derive(Clone)]
pub(super) struct Auth {
    pub(super) tokens: Tokens,
    pub(super) hosts: AllowedHosts,
    pub(super) network: NetworkKind,
    pub(super) member: Arc<OnceLock<Member>>,
    pub(super) shares: Shares,
    /// Bounds the request bodies of agents' jobs. It is separate, so that other tokens cannot delay
    /// a result.
    pub(super) work_shares: Shares,
}

impl Auth {
    fn identify(&self, credential: &Credential) -> Option<Identity> {
        let attached = self.member.get().map(|member| &member.attached);
        credential.identify(&self.tokens, attached)
    }

    /// Returns whether a request has `permission`. `scope` is that of its token, if that is valid.
    fn grants(&self, permission: Permission, request: &Request, scope: Option<Scope>) -> bool {
        if scope.is_some_and(|scope| permission.is_granted_to(scope)) {
            return true;
        }

        match permission {
            Permission::Public => true,
            // Local clients find the owner token here, so the route must also work when a proxy is
            // configured. Its handler checks the client's user.
            Permission::FindOwner => !is_remote(request),
            Permission::ReadMetrics => !self.hosts.has_proxy(),
            _ if self.network.is_membership_closed() => false,
            // A public ledger is no secret, but the node's status and diagnoses describe its machine.
            _ => permission.is_read() && !self.hosts.has_proxy() && !is_remote(request),
        }
    }

    /// Checks that the caller has the route's permission, and returns who that is.
    fn check(&self, request: &Request) -> Result<Option<Identity>, ApiError> {
        let permission = permission_of(request);
        let identity = self.identify(&Credential::of(request));
        let scope = identity.map(|identity| identity.scope);
        if self.grants(permission, request, scope) {
            return Ok(identity);
        }

        // Agent tokens are not loaded yet. Status 401 would make an attached program exit.
        if permission == Permission::Work && self.member.get().is_none() {
            return Err(ApiError::not_joined());
        }

        let problem = match scope {
            None if request.extensions().get::<Caller>().is_some() => {
                return Err(ApiError::unauthorized(REVOKED));
            }
            None if token(request.headers()).is_empty() => "a token is required",
            None if needs_job_rights(permission)
                || request.uri().path().starts_with("/v1/tasks") =>
            {
                return Err(ApiError::unauthorized(
                    "your token is no longer valid (it is unknown, expired, rotated or revoked); \
                     ask the node's owner for its new secret, or for a token from \
                     `mesh30k node token add NAME --jobs`, and save that with \
                     `mesh30k node token use URL`",
                ));
            }
            None => "the token is unknown, expired or revoked",
            Some(Scope::Jobs) if permission.is_granted_to(Scope::Owner) => {
                return Err(ApiError::unauthorized("only the node's owner can do this"));
            }
            Some(Scope::Login) => "a dashboard login cannot do this",
            Some(_) => "this token lacks the right to do this",
        };
        Err(refusal(permission, problem))
    }

    /// Admits the request against its caller's share of the API limits. Returns `None` for exempt
    /// requests: the owner's, those with which agents run jobs, and those with which the owner's
    /// client finds the node and its token.
    fn acquire_share(
        &self,
        request: &Request,
        scope: Option<Scope>,
    ) -> Result<Option<Arc<Share>>, ApiError> {
        if scope == Some(Scope::Owner)
            || matches!(
                permission_of(request),
                Permission::Work | Permission::Public | Permission::FindOwner
            )
        {
            return Ok(None);
        }
        let pool = pool_of(request.uri().path()).ok_or_else(ApiError::broken)?;
        self.shares
            .admit(holder_of(request, scope), scope, pool)
            .map(Some)
    }

    /// Runs a request that has no share of the common limits. The body of an agent's request is
    /// still bounded. Its response is never refused, because it may carry a job that is already
    /// leased.
    async fn run_unshared(&self, mut request: Request, next: Next) -> Result<Response, ApiError> {
        let Some(share) = self.acquire_work_share(&request)? else {
            return Ok(next.run(request).await);
        };
        request.extensions_mut().insert(Arc::clone(&share));
        Ok(share.scope(next.run(request)).await)
    }

    fn acquire_work_share(&self, request: &Request) -> Result<Option<Arc<Share>>, ApiError> {
        if permission_of(request) != Permission::Work {
            return Ok(None);
        }
        let holder = Hash::of(token(request.headers()).as_bytes());
        self.work_shares
            .admit(Some(holder), Some(Scope::Agent), WORK_POOL)
            .map(Some)
    }

    /// Waits until `credential` no longer authenticates `identity`.
    async fn wait_for_revocation(
        self: Arc<Self>,
        credential: Credential,
        identity: Option<Identity>,
    ) {
        while self.identify(&credential) == identity {
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }
}

/// Returns the key under which the caller's requests are limited. All callers without a valid token
/// share the key `None`.
fn holder_of(request: &Request, scope: Option<Scope>) -> Option<Hash> {
    scope.map(|_| Credential::of(request).holder())
}

/// Adds the caller's identity to the request's extensions, where handlers read it.
fn attach_identity(request: &mut Request, identity: Option<Identity>) {
    if let Some(identity) = identity {
        request.extensions_mut().insert(identity);
        request.extensions_mut().insert(identity.caller);
    }
}

fn needs_job_rights(permission: Permission) -> bool {
    permission.is_granted_to(Scope::Jobs) && !permission.is_granted_to(Scope::Calls)
}

/// The refusal of [`Permission::FindOwner`].
fn not_the_owner() -> ApiError {
    ApiError::unauthorized(
        "only the user that runs the node can look up its owner token, and not through a proxy",
    )
}

fn refusal(permission: Permission, problem: &str) -> ApiError {
    let wanted: Vec<&str> = schemes(permission)
        .iter()
        .map(|scheme| scheme.token)
        .collect();
    ApiError::unauthorized(match permission {
        Permission::FindOwner => return not_the_owner(),
        Permission::ReadMetrics | Permission::ReadMesh | Permission::ReadLedger => format!(
            "{problem}; send any API token as `Authorization: Bearer TOKEN`, or log in with \
             `mesh30k dashboard`; the node's owner creates a token with \
             `mesh30k node token add NAME`"
        ),
        _ if needs_job_rights(permission) => {
            format!(
                "{problem}; {HOW_TO_GET_ACCESS}, or send `Authorization: Bearer TOKEN` with the \
                 owner token"
            )
        }
        _ => format!(
            "{problem}; send `Authorization: Bearer TOKEN` with {}",
            wanted.join(", or with ")
        ),
    })
}

/// Returns the tightest concurrency limit that applies to `path`.
fn pool_of(path: &str) -> Option<Pool> {
    if path == "/v1/live" {
        return Some(Pool {
            paths: &["/v1/live"],
            slots: VIEWERS_MAX,
        });
    }
    if path.ends_with("/output") {
        return Some(Pool {
            paths: &["/output"],
            slots: DOWNLOADS_MAX,
        });
    }
    let class = ROUTE_CLASSES.into_iter().find(|class| class.has(path))?;
    Some(Pool {
        paths: class.prefixes,
        slots: class.at_once,
    })
}

/// Refuses a request that is unauthorised or exceeds its caller's share, before its body is read. A
/// request, such as an upload or a model call, does not outlive its token. Neither does a stream.
pub(super) async fn authorize(
    State(auth): State<Arc<Auth>>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let identity = auth.check(&request)?;
    let scope = identity.map(|identity| identity.scope);
    if scope.is_some()
        && let Some(connection) = request.extensions().get::<Arc<Connection>>()
    {
        connection.protect();
    }

    let share = auth.acquire_share(&request, scope)?;
    let credential = Credential::of(&request);
    attach_identity(&mut request, identity);
    if auth.grants(Permission::ReadMesh, &request, scope) {
        request.extensions_mut().insert(MayReadMesh);
    }
    let Some(share) = share else {
        return auth.run_unshared(request, next).await;
    };

    // All other routes reserve their bytes in the `Body` extractor, or stream them to disk.
    if request.uri().path() == "/mcp" {
        let bytes_max = mesh30k_mcp::MESSAGE_BYTES_MAX as u64;
        let message_bytes = request
            .body()
            .size_hint()
            .upper()
            .map_or(bytes_max, |bytes| bytes.min(bytes_max));
        let held_bytes = message_bytes * MCP_COPIES;
        let reserved = share.reserve(held_bytes).await;
        share.keep(reserved, held_bytes as usize);
    }

    request.extensions_mut().insert(Arc::clone(&share));

    let is_read = request.method() == Method::GET;
    let response = tokio::select! {
        biased;
        response = Arc::clone(&share).scope(next.run(request)) => response,
        () = Arc::clone(&auth).wait_for_revocation(credential.clone(), identity) => return Err(ApiError::unauthorized(REVOKED)),
    };

    // The token may have been revoked while the handler was reading.
    if is_read && scope.is_some() && auth.identify(&credential) != identity {
        return Err(ApiError::unauthorized(REVOKED));
    }

    if response.body().size_hint().exact().is_some() {
        return guard_buffer(response, share).await;
    }

    // The body is a stream, so it is charged as it flows and ends with its token.
    let is_from_disk = response.extensions().get::<FromDisk>().is_some();
    let response = if is_from_disk {
        response
    } else {
        response.map(|body| charge_stream(body, Arc::clone(&share)))
    };
    let revoked = auth.wait_for_revocation(credential, identity).boxed();
    Ok(response.map(|body| guard_stream(body, revoked, share)))
}

/// Authorises a request that the MCP server makes for a tool. It needs no share, because the
/// enclosing MCP request already has one. It does enter the gate, because it runs in another task
/// and the MCP request holds no permit while it waits.
pub(super) async fn authorize_tool(
    State(auth): State<Arc<Auth>>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let identity = auth.check(&request)?;
    let scope = identity.map(|identity| identity.scope);
    let holder = holder_of(&request, scope);
    attach_identity(&mut request, identity);

    if scope == Some(Scope::Owner) {
        return Ok(next.run(request).await);
    }
    Ok(auth.shares.gate.scope(holder, next.run(request)).await)
}

/// A response body or a chunk of one. The connection drops it once the last byte is written.
struct GuardedBuffer {
    bytes: Bytes,
    _charge: BudgetPermit,
    _share: Arc<Share>,
}

impl GuardedBuffer {
    /// Charges `bytes` to `share` until the result is dropped.
    fn charge(bytes: Bytes, share: Arc<Share>) -> Result<Bytes, ApiError> {
        let charge = share.charge_until_dropped(bytes.len())?;
        Ok(Bytes::from_owner(Self {
            bytes,
            _charge: charge,
            _share: share,
        }))
    }
}

impl AsRef<[u8]> for GuardedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Charges a buffered response to `share`. Both the charge and the share last until the response is
/// sent.
async fn guard_buffer(response: Response, share: Arc<Share>) -> Result<Response, ApiError> {
    let (parts, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX)
        .await
        .map_err(|_| ApiError::broken())?;
    let guarded = GuardedBuffer::charge(bytes, share)?;
    Ok(Response::from_parts(parts, Body::from(guarded)))
}

/// Charges each chunk to `share` until it is sent. A whole MCP result or answer can be one chunk.
fn charge_stream(body: Body, share: Arc<Share>) -> Body {
    Body::from_stream(body.into_data_stream().and_then(move |chunk: Bytes| {
        let charged = GuardedBuffer::charge(chunk, Arc::clone(&share));
        std::future::ready(charged.map_err(|error| axum::Error::new(error.0.detail)))
    }))
}

/// Holds `share` while `body` is sent. A revocation aborts the response, so that it does not look
/// complete.
fn guard_stream(body: Body, revoked: BoxFuture<'static, ()>, share: Arc<Share>) -> Body {
    let state = (body.into_data_stream(), revoked, share);
    Body::from_stream(stream::try_unfold(
        state,
        |(mut chunks, mut revoked, share)| async move {
            let chunk = tokio::select! {
                biased;
                () = &mut revoked => return Err(axum::Error::new(REVOKED)),
                chunk = chunks.try_next() => chunk?,
            };
            Ok::<_, axum::Error>(chunk.map(|chunk| (chunk, (chunks, revoked, share))))
        },
    ))
}

#[cfg(test)]
mod tests;
