//! The live stream: one composer for all who watch, asleep while nobody does.

mod cells;
mod composer;
mod still;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use aide::UseApi;
use axum::Json;
use axum::extract::State;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures::stream;
use mesh30k_api::earnings::Earnings;
use mesh30k_api::live::LiveState;
use mesh30k_core::time::TimeUs;
use serde::Serialize;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use self::composer::Composer;
use super::earnings::EarningsBook;
use super::openapi::EventStream;
use super::problem::ApiError;
use super::state::ApiState;

/// Streams at a time. They hold none of the places of other requests, for those are given back when an answer begins.
const VIEWERS_MAX: usize = 32;
/// Blocks and transactions that one request for the earnings reads.
const REQUEST_BUDGET: usize = 20_000;
/// Between two frames.
const PACE: Duration = Duration::from_secs(1);
/// The names of what a frame is made of, as the stream has them.
const PARTS: &[&str; 3] = &["state", "mesh", "events"];

/// What was composed last.
#[derive(Clone, Debug, Default)]
struct Frame([Part; PARTS.len()]);

/// One message, with a number that rises when it changes; 0 before the first.
#[derive(Clone, Debug, Default)]
struct Part {
    number: u64,
    json: Arc<str>,
}

struct Inner {
    frames: watch::Sender<Frame>,
    places: Arc<Semaphore>,
    entered: Notify,
    earnings: EarningsBook,
    stop: CancellationToken,
}

/// Where watchers and composer meet. Clones are the same.
#[derive(Clone)]
pub struct LiveDesk(Arc<Inner>);

impl LiveDesk {
    /// Its streams end with `stop`.
    #[must_use]
    pub fn new(stop: CancellationToken) -> Self {
        let (frames, places) = (watch::Sender::default(), Arc::new(Semaphore::new(VIEWERS_MAX)));
        Self(Arc::new(Inner { frames, places, entered: Notify::new(), earnings: EarningsBook::default(), stop }))
    }

    /// One more who watches; none when there is no place left.
    fn enter(&self) -> Option<Viewer> {
        let place = Arc::clone(&self.0.places).try_acquire_owned().ok()?;
        let frames = self.0.frames.subscribe();
        self.0.entered.notify_one();
        let stop = self.0.stop.clone();
        Some(Viewer { frames, stop, seen: [0; PARTS.len()], turn: 0, _place: place })
    }

    /// Shows what is new; `None` leaves a message as it is.
    fn show(&self, parts: [Option<String>; PARTS.len()]) {
        self.0.frames.send_modify(|frame| {
            let mut number = frame.0.iter().map(|part| part.number).max().unwrap_or_default();
            for (shown, json) in frame.0.iter_mut().zip(parts) {
                if let Some(json) = json.filter(|json| **json != *shown.json) {
                    number = number.saturating_add(1);
                    *shown = Part { number, json: json.into() };
                }
            }
        });
    }
}

/// One who watches. Whoever reads slowly is given the newest of each message, and misses those between.
struct Viewer {
    frames: watch::Receiver<Frame>,
    stop: CancellationToken,
    /// Numbers of the messages given last.
    seen: [u64; PARTS.len()],
    /// Whose turn it is, so that none waits for ever behind one that always changes.
    turn: usize,
    _place: OwnedSemaphorePermit,
}

impl Viewer {
    /// The next message; none when the node stops.
    async fn next(&mut self) -> Option<(&'static str, Arc<str>)> {
        loop {
            if let Some(news) = self.unseen() {
                return Some(news);
            }
            tokio::select! {
                () = self.stop.cancelled() => return None,
                changed = self.frames.changed() => changed.ok()?,
            }
        }
    }

    fn unseen(&mut self) -> Option<(&'static str, Arc<str>)> {
        let frame = self.frames.borrow_and_update();
        let parts = PARTS.iter().zip(&frame.0).zip(&mut self.seen).enumerate();
        let news = parts.filter(|(_, ((_, part), seen))| part.number > **seen && !part.json.is_empty());
        let (at, ((name, part), seen)) = news.min_by_key(|(at, _)| (*at < self.turn, *at))?;
        *seen = part.number;
        self.turn = at.saturating_add(1);
        Some((*name, Arc::clone(&part.json)))
    }
}

/// The stream, until the node stops or the reader leaves.
pub(super) async fn live(State(state): State<ApiState>) -> Result<UseApi<Response, EventStream>, ApiError> {
    let full = || ApiError::unavailable(format!("{VIEWERS_MAX} pages or programs watch this node; close one of them"));
    let viewer = state.live().enter().ok_or_else(full)?;
    Ok(Sse::new(stream::unfold(viewer, |mut viewer| async move {
        let (name, json) = viewer.next().await?;
        Some((Ok::<_, Infallible>(Event::default().event(name).data(json)), viewer))
    }))
    .into_response()
    .into())
}

pub(super) async fn earnings(State(state): State<ApiState>) -> Result<Json<Earnings>, ApiError> {
    let earnings = state.live().0.earnings.read(state.ledger(), state.node(), REQUEST_BUDGET).await?;
    earnings.map(Json).ok_or_else(|| ApiError::unavailable("this node is not registered yet; see /readyz"))
}

/// One `state` of the stream, for whoever looks only once.
pub(super) async fn once(State(state): State<ApiState>) -> Json<LiveState> {
    let earnings = earnings(State(state.clone())).await.ok().map(|answer| answer.0);
    Json(LiveState { earnings, ..Composer::default().state(&state) })
}

/// Composes for as long as somebody watches, until stopped.
pub async fn compose_live(state: &ApiState, stop: &CancellationToken) {
    let desk = state.live();
    let (mut composer, mut composed) = (Composer::default(), TimeUs(0));
    loop {
        if desk.0.frames.receiver_count() == 0 {
            // Nobody is to be shown what was long ago, nor memory kept for nobody.
            composer = Composer::default();
            desk.show(std::array::from_fn(|_| Some(String::new())));
            tokio::select! {
                () = stop.cancelled() => return,
                () = desk.0.entered.notified() => {}
            }
        }
        let now = composer::now(state);
        let wait_us = state.member().ok().and_then(|member| {
            still::wait_us(now, composed, &member.arrival.targets_after(now.minus_us(still::AFTER_US)))
        });
        let pause = match wait_us {
            Some(wait_us) => Duration::from_micros(wait_us.unsigned_abs()),
            None => {
                composed = now;
                composer.count(state).await;
                desk.show(frame(state, &mut composer));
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
    serde_json::to_string(message).inspect_err(|error| tracing::error!(%error, "a live message can't be written")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(desk: &LiveDesk, state: &str, mesh: Option<&str>) {
        desk.show([Some(state.to_owned()), mesh.map(str::to_owned), None]);
    }

    fn next(viewer: &mut Viewer) -> String {
        viewer.unseen().map_or_else(|| "nothing".to_owned(), |(name, json)| format!("{name} {json}"))
    }

    #[test]
    fn a_slow_reader_is_given_the_newest_of_each_message_in_turn() {
        let desk = LiveDesk::new(CancellationToken::new());
        let mut viewer = desk.enter().unwrap();
        assert_eq!(next(&mut viewer), "nothing");
        show(&desk, "1", Some("a"));
        assert_eq!(next(&mut viewer), "state 1");
        show(&desk, "2", None);
        show(&desk, "3", None);
        assert_eq!(next(&mut viewer), "mesh a", "it does not wait for ever behind what always changes");
        assert_eq!(next(&mut viewer), "state 3");
        show(&desk, "3", Some("a"));
        assert_eq!(next(&mut viewer), "nothing", "the same again is no news");
        desk.show(std::array::from_fn(|_| Some(String::new())));
        let mut later = desk.enter().unwrap();
        assert_eq!(next(&mut later), "nothing", "what was composed before a rest is forgotten");
        show(&desk, "3", None);
        assert_eq!((next(&mut viewer), next(&mut later)), ("state 3".to_owned(), "state 3".to_owned()));
    }

    #[tokio::test]
    async fn places_are_bounded_and_given_back_and_streams_end_with_the_node() {
        let stop = CancellationToken::new();
        let desk = LiveDesk::new(stop.clone());
        let mut viewers: Vec<Viewer> = std::iter::from_fn(|| desk.enter()).take(VIEWERS_MAX + 1).collect();
        assert_eq!(viewers.len(), VIEWERS_MAX);
        viewers.pop();
        let mut last = desk.enter().unwrap();
        stop.cancel();
        assert!(last.next().await.is_none());
    }
}
