//! A reverse proxy for the task API of another member, behind `mesh30k run --via`.
//!
//! ```text
//! owner --> /v1/via/MEMBER/v1/tasks/... ==tunnel==> the member's router, as `Caller::Member`
//! ```
//!
//! A tunnel carries one request, and no header except the content type. The owner token therefore
//! never leaves its node, and the sender can neither choose its identity nor pose as a local
//! client.

mod body;

use std::io;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header;
use axum::response::Response;
use borsh::{BorshDeserialize, BorshSerialize};
use futures::stream;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use mesh30k_api::routes::{self, is_carried_via};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::query;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership::tunnel::{Pending, Route, Tunnel, Tunnels, read_message, write_frame};
use mesh30k_p2p::{Lane, RateLimit};
use mesh30k_runtime::{access, lanes};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::io::{AsyncWriteExt as _, split};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::body::{Content, read_chunk};
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

/// How long a request waits for a free tunnel slot. It is shorter than the client's timeout.
const BUSY_WAIT: Duration = Duration::from_secs(15);
/// How long a request waits for a connection to the member. A node that has just started or woken
/// up has none yet.
const OFFLINE_WAIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The head of a request. The head of its response is a status and a [`Content`].
#[derive(BorshSerialize, BorshDeserialize)]
struct ApiRoute {
    method: String,
    /// The path and the query.
    target: String,
    content: Content,
}

impl Route for ApiRoute {
    const LANE: Lane = lanes::VIA;
    const BUDGET: RateLimit = access::VIA.quota;
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .undescribed(routes::GET_VIA.route(), forward)
        .undescribed(routes::POST_VIA.route(), forward)
}

/// Sends the owner's request to another member.
async fn forward(State(state): State<ApiState>, request: Request) -> Result<Response, ApiError> {
    let (parts, content) = request.into_parts();
    let parsed = parts
        .uri
        .path_and_query()
        .and_then(|target| split_target(target.as_str()));
    let (member, target) =
        parsed.ok_or_else(|| ApiError::bad_request("use /v1/via/NODE_ID/v1/tasks"))?;
    let route = ApiRoute {
        method: parts.method.to_string(),
        target: target.to_owned(),
        content: Content::of(&parts.headers, &content),
    };

    let problem = |failure: Failure| {
        let detail = format!("cannot use {}: {failure}", name_of(&state, member));
        match failure.code {
            FailureCode::Busy | FailureCode::Unavailable => ApiError::unavailable(format!(
                "{detail}; check `mesh30k mesh member list`, and try again"
            )),
            _ => ApiError::refused(detail),
        }
    };

    let tunnels = state.member()?.tasks.context().services.tunnels();
    let tunnel = open(&tunnels, member, &route).await.map_err(problem)?;
    let lost = |error| {
        problem(Failure::unavailable(format!(
            "the connection was lost ({error})"
        )))
    };
    exchange(tunnel, content).await.map_err(lost)
}

fn split_target(target: &str) -> Option<(NodeId, &str)> {
    let rest = target.strip_prefix("/v1/via/")?;
    let (member, target) = rest.split_at(rest.find('/')?);
    Some((NodeId(member.parse().ok()?), target))
}

async fn open(tunnels: &Tunnels, member: NodeId, route: &ApiRoute) -> Result<Tunnel, Failure> {
    let started = Instant::now();
    loop {
        match tunnels.open(member, route).await {
            Err(failure) if failure.code == FailureCode::Busy && started.elapsed() < BUSY_WAIT => {}
            Err(failure)
                if failure.code == FailureCode::Unavailable && started.elapsed() < OFFLINE_WAIT => {
            }
            opened => return opened,
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Sends the body of a request, and returns the response, whose body holds the tunnel.
async fn exchange(
    Tunnel { stream, lease }: Tunnel,
    content: axum::body::Body,
) -> io::Result<Response> {
    let (mut reader, mut writer) = split(stream);
    // The member may refuse a request without reading its body, so a failed write must not hide the
    // response.
    let upload = async {
        if body::send(content, &mut writer).await.is_err() {
            drop(writer.shutdown().await);
        }
        std::future::pending().await
    };
    let (status, content): (u16, Content) = tokio::select! {
        head = lease.guard(|| true, read_message(&mut reader, ApiRoute::LANE)) => head?,
        never = upload => never,
    };

    let chunks = stream::try_unfold((reader, lease), |(mut reader, lease)| async move {
        let chunk = lease.guard(|| true, read_chunk(&mut reader)).await?;
        io::Result::Ok(chunk.map(|chunk| (chunk, (reader, lease))))
    });
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, content.media_type());
    response
        .body(content.body(chunks))
        .map_err(io::Error::other)
}

/// Answers the requests of other members with `app`, until `shutdown` is cancelled.
pub(crate) async fn serve(state: ApiState, app: Router, shutdown: CancellationToken) {
    if !state.control().is_membership_closed() {
        return;
    }
    let tunnels = Tunnels {
        ledger: state.ledger().reader().clone(),
        control: state.control().clone(),
        shutdown,
    };
    match tunnels.listen::<ApiRoute>() {
        Ok(mut listener) => {
            listener
                .serve(move |member, route, pending| answer(state, app, member, route, pending))
                .await
        }
        Err(error) => {
            tracing::error!(%error, "other members cannot submit tasks through this node")
        }
    }
}

async fn answer(
    state: ApiState,
    app: Router,
    member: NodeId,
    route: ApiRoute,
    pending: Pending,
) -> io::Result<()> {
    let (Tunnel { stream, lease }, head) = pending.decide(admit(&state, member, &route)).await?;
    let (reader, mut writer) = split(stream);
    let request = head.map(|()| route.content.receive(reader));

    let respond = async move {
        let called = TowerToHyperService::new(app).call(request);
        let (parts, content) = called.await.map_err(io::Error::other)?.into_parts();
        let head = encode(&(parts.status.as_u16(), Content::of(&parts.headers, &content)));
        write_frame(&mut writer, &head).await?;
        body::send(content, &mut writer).await?;
        writer.shutdown().await
    };

    lease
        .guard(|| state.tokens().member(member).is_some(), respond)
        .await
}

/// Checks the owner's consent, and returns the head of the request that the router gets.
fn admit(state: &ApiState, member: NodeId, route: &ApiRoute) -> Result<Request<()>, Failure> {
    let Some(caller) = state.tokens().member(member) else {
        let name = name_of(state, member);
        return Err(Failure::declined(format!(
            "it has not agreed to keep the tasks of {name}; its owner can run \
             `mesh30k node token add {name} --member`"
        )));
    };
    if !is_carried_via(&route.method, &route.target) {
        return Err(Failure::forbidden(
            "another member can use only the routes of tasks, blobs and environments",
        ));
    }

    Request::builder()
        .method(route.method.as_str())
        .uri(route.target.as_str())
        .header(header::HOST, "localhost")
        // This marks the request as remote, so it gets nothing that a local client gets without a
        // token.
        .header(header::VIA, "1.1 mesh30k")
        .extension(caller)
        .header(header::CONTENT_TYPE, route.content.media_type())
        .body(())
        .map_err(|error| Failure::invalid(error.to_string()))
}

fn name_of(state: &ApiState, node: NodeId) -> String {
    match state
        .ledger()
        .reader()
        .read(|view| query::member(view, node))
    {
        Ok(Some(member)) => member.name.to_string(),
        Ok(None) | Err(_) => format!("node {node}"),
    }
}
