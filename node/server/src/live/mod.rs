//! The live stream of server-sent events. One task builds the messages for all viewers, and sleeps
//! while there are no viewers.

mod cells;
mod composer;
mod quiet_window;

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use aide::UseApi;
use axum::Extension;
use axum::Json;
use axum::extract::State;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, stream};
use mesh30k_api::earnings::{AgentEarnings, Earnings};
use mesh30k_api::live::LiveState;
use mesh30k_api::permissions::Permission;
use mesh30k_ledger::types::AgentId;
use mesh30k_types::time::TimeUs;
use serde::Serialize;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use self::composer::Composer;
use super::openapi::EventStream;
use super::state::ApiState;
use crate::http::bearer::Identity;
use crate::http::problem::ApiError;
use crate::http::shares::VIEWERS_MAX;
use crate::ledger::earnings::EarningsCache;

/// Maximum number of blocks plus transactions to scan per earnings request.
const REQUEST_BUDGET: usize = 20_000;
/// Interval between updates of the stream.
const PACE: Duration = Duration::from_secs(1);
/// Server-sent event names of the three messages in each update.
const PARTS: &[&str; 3] = &["state", "mesh", "events"];

/// The latest version of each message.
#[derive(Clone, Debug, Default)]
struct Frame([Part; PARTS.len()]);

/// A message and its version number. The version starts at 0 and increases on every change.
#[derive(Clone, Debug, Default)]
struct Part {
    version: u64,
    json: Arc<str>,
}

struct Inner {
    frames: watch::Sender<Frame>,
    slots: Arc<Semaphore>,
    entered: Notify,
    earnings: EarningsCache,
    stop: CancellationToken,
}

/// Broadcasts live stream messages to all viewers. Clones share the same state.
#[derive(Clone)]
pub struct LiveHub(Arc<Inner>);

impl LiveHub {
    /// Creates a hub whose streams end when `stop` is cancelled.
    pub fn new(stop: CancellationToken) -> Self {
        let frames = watch::Sender::default();
        let slots = Arc::new(Semaphore::new(VIEWERS_MAX));
        Self(Arc::new(Inner {
            frames,
            slots,
            entered: Notify::new(),
            earnings: EarningsCache::default(),
            stop,
        }))
    }

    /// Adds a viewer, or returns `None` if the viewer limit is reached.
    fn enter(&self) -> Option<Viewer> {
        let permit = Arc::clone(&self.0.slots).try_acquire_owned().ok()?;
        let frames = self.0.frames.subscribe();
        self.0.entered.notify_one();
        let stop = self.0.stop.clone();
        Some(Viewer {
            frames,
            stop,
            seen: [0; PARTS.len()],
            turn: 0,
            _permit: permit,
        })
    }

    /// Publishes the messages that changed. `None` leaves a message unchanged.
    fn publish(&self, parts: [Option<String>; PARTS.len()]) {
        self.0.frames.send_modify(|frame| {
            let mut version = frame
                .0
                .iter()
                .map(|part| part.version)
                .max()
                .unwrap_or_default();
            for (current, json) in frame.0.iter_mut().zip(parts) {
                if let Some(json) = json.filter(|json| **json != *current.json) {
                    version = version.saturating_add(1);
                    *current = Part {
                        version,
                        json: json.into(),
                    };
                }
            }
        });
    }
}

/// A subscriber. A slow viewer skips intermediate versions and gets the newest version of each
/// message.
struct Viewer {
    frames: watch::Receiver<Frame>,
    stop: CancellationToken,
    /// The last version of each message sent to this viewer.
    seen: [u64; PARTS.len()],
    /// Round-robin position, so that a frequently changing message cannot starve the others.
    turn: usize,
    _permit: OwnedSemaphorePermit,
}

impl Viewer {
    /// Waits for the next message. Returns `None` when the node stops.
    async fn next(&mut self) -> Option<(&'static str, Arc<str>)> {
        loop {
            if let Some(message) = self.take_unseen() {
                return Some(message);
            }
            tokio::select! {
                () = self.stop.cancelled() => return None,
                changed = self.frames.changed() => changed.ok()?,
            }
        }
    }

    fn take_unseen(&mut self) -> Option<(&'static str, Arc<str>)> {
        let frame = self.frames.borrow_and_update();
        let parts = PARTS.iter().zip(&frame.0).zip(&mut self.seen).enumerate();
        let unseen =
            parts.filter(|(_, ((_, part), seen))| part.version > **seen && !part.json.is_empty());
        let (at, ((name, part), seen)) = unseen.min_by_key(|(at, _)| (*at < self.turn, *at))?;
        *seen = part.version;
        self.turn = at.saturating_add(1);
        Some((*name, Arc::clone(&part.json)))
    }
}

/// Streams messages until the node stops or the client disconnects. Only the owner receives the
/// `events` message, because it contains the agents' answers.
pub(super) async fn live(
    State(state): State<ApiState>,
    identity: Option<Extension<Identity>>,
) -> Result<UseApi<Response, EventStream>, ApiError> {
    let full = || {
        ApiError::unavailable(format!(
            "the limit of {VIEWERS_MAX} live stream viewers is reached; close a dashboard tab or \
             another client"
        ))
    };
    let viewer = state.live().enter().ok_or_else(full)?;

    let may_operate =
        identity.is_some_and(|identity| Permission::Operate.is_granted_to(identity.scope));
    let messages = stream::unfold(viewer, |mut viewer| async move {
        Some((viewer.next().await?, viewer))
    })
    .filter(move |(name, _)| ready(may_operate || *name != "events"))
    .map(|(name, json)| Ok::<_, Infallible>(Event::default().event(name).data(json)));

    // The header stops nginx from buffering the stream.
    Ok(([("x-accel-buffering", "no")], Sse::new(messages))
        .into_response()
        .into())
}

pub(super) async fn earnings(State(state): State<ApiState>) -> Result<Json<Earnings>, ApiError> {
    let earnings = state
        .live()
        .0
        .earnings
        .read(state.ledger().reader(), state.node(), REQUEST_BUDGET)
        .await?;
    earnings
        .map(Json)
        .ok_or_else(|| ApiError::unavailable("this node is not registered yet; see /readyz"))
}

/// Returns the part of this node's earnings that one agent earned.
pub(super) async fn agent_earnings(
    state: &ApiState,
    agent: AgentId,
) -> Result<AgentEarnings, ApiError> {
    let Json(Earnings {
        since, is_complete, ..
    }) = earnings(State(state.clone())).await?;
    Ok(AgentEarnings {
        since,
        is_complete,
        total: state.live().0.earnings.of_agent(agent).await,
    })
}

/// Returns a single `state` message without streaming.
pub(super) async fn once(State(state): State<ApiState>) -> Result<Json<LiveState>, ApiError> {
    let earnings = earnings(State(state.clone()))
        .await
        .ok()
        .map(|answer| answer.0);
    let mut composer = Composer::default();
    composer.update_proposals(&state).await?;
    Ok(Json(LiveState {
        earnings,
        ..composer.state(&state)
    }))
}

/// Builds live stream messages while there are viewers, until `stop` is cancelled.
pub async fn compose_live(state: &ApiState, stop: &CancellationToken) {
    let hub = state.live();
    let mut composer = Composer::default();
    let mut composed = TimeUs(0);
    loop {
        if hub.0.frames.receiver_count() == 0 {
            // Drop the cached state, to free memory and to avoid sending stale data to the next
            // viewer.
            composer = Composer::default();
            hub.publish(std::array::from_fn(|_| Some(String::new())));
            tokio::select! {
                () = stop.cancelled() => return,
                () = hub.0.entered.notified() => {}
            }
        }

        // Stay idle around an event's target time, so that the dashboard does not delay releases.
        let now = composer::now(state);
        let wait_us = state.member().ok().and_then(|member| {
            quiet_window::wait_us(
                now,
                composed,
                &member
                    .arrival
                    .targets_after(now.minus_us(quiet_window::AFTER_US)),
            )
        });
        let pause = match wait_us {
            Some(wait_us) => Duration::from_micros(wait_us.unsigned_abs()),
            None => {
                composed = now;
                composer.update_earnings(state).await;
                // The error is already logged, and the stream shows the last list.
                composer.update_proposals(state).await.ok();
                hub.publish(frame(state, &mut composer));
                PACE
            }
        };

        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

fn frame(state: &ApiState, composer: &mut Composer) -> [Option<String>; PARTS.len()] {
    let member = state.member().ok();
    [
        json(&composer.state(state)),
        member.and_then(|member| json(&composer.mesh(member)?)),
        member.and_then(|member| json(&composer::events(member))),
    ]
}

fn json(message: &impl Serialize) -> Option<String> {
    serde_json::to_string(message)
        .inspect_err(|error| tracing::error!(%error, "failed to serialise a live stream message"))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(hub: &LiveHub, state: &str, mesh: Option<&str>) {
        hub.publish([Some(state.to_owned()), mesh.map(str::to_owned), None]);
    }

    fn next(viewer: &mut Viewer) -> String {
        viewer.take_unseen().map_or_else(
            || "nothing".to_owned(),
            |(name, json)| format!("{name} {json}"),
        )
    }

    #[test]
    fn slow_viewer_gets_newest_messages_in_turn() {
        let hub = LiveHub::new(CancellationToken::new());
        let mut viewer = hub.enter().unwrap();
        assert_eq!(next(&mut viewer), "nothing");
        show(&hub, "1", Some("a"));
        assert_eq!(next(&mut viewer), "state 1");
        show(&hub, "2", None);
        show(&hub, "3", None);
        assert_eq!(
            next(&mut viewer),
            "mesh a",
            "it does not wait for ever behind what always changes"
        );
        assert_eq!(next(&mut viewer), "state 3");
        show(&hub, "3", Some("a"));
        assert_eq!(next(&mut viewer), "nothing", "the same again is no news");
        hub.publish(std::array::from_fn(|_| Some(String::new())));
        let mut later = hub.enter().unwrap();
        assert_eq!(
            next(&mut later),
            "nothing",
            "what was composed before a rest is forgotten"
        );
        show(&hub, "3", None);
        assert_eq!(
            (next(&mut viewer), next(&mut later)),
            ("state 3".to_owned(), "state 3".to_owned())
        );
    }

    #[tokio::test]
    async fn viewers_are_limited_and_end_on_shutdown() {
        let stop = CancellationToken::new();
        let hub = LiveHub::new(stop.clone());
        let mut viewers: Vec<Viewer> = std::iter::from_fn(|| hub.enter())
            .take(VIEWERS_MAX + 1)
            .collect();
        assert_eq!(viewers.len(), VIEWERS_MAX);
        viewers.pop();
        let mut last = hub.enter().unwrap();
        stop.cancel();
        assert!(last.next().await.is_none());
    }
}
