//! What `top` knows and shows: news and keys in, lines out. Pure.

use std::ops::ControlFlow;

use mesh30k_api::client::ClientError;
use mesh30k_api::events::EventReport;
use mesh30k_api::live::LiveState;
use mesh30k_api::problem::STARTING;
use mesh30k_ledger::types::SpanMs;
use mesh30k_terminal::{Line, Tone};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::map::Map;
use super::views::{Canvas, VIEWS};
use crate::screen::{self, Summary};

/// A node that says nothing for so long is not well: twice its silence around T.
const STALE_MS: u64 = 5_000;
/// On fewer columns or rows nothing could be read.
const SIZE_MIN: (usize, usize) = (40, 8);

pub(super) enum Input {
    State(Box<LiveState>),
    Map(Map),
    Events(Vec<EventReport>),
    Lost(ClientError),
    Key(KeyEvent),
    Resized,
    Quit,
}

#[derive(Default)]
pub(super) struct App {
    state: Option<Box<LiveState>>,
    /// When that came.
    heard_ms: u64,
    map: Option<Map>,
    events: Vec<EventReport>,
    lost: Option<ClientError>,
    /// Which of [`VIEWS`].
    view: usize,
    /// Its lines above the screen, and on it.
    scroll: usize,
    page: usize,
}

impl App {
    /// Breaks when it is time to leave.
    pub(super) fn take(&mut self, input: Input, now_ms: u64) -> ControlFlow<()> {
        match input {
            Input::State(state) => {
                if self.lost.take().is_some() {
                    (self.map, self.events) = (None, Vec::new());
                }
                (self.state, self.heard_ms) = (Some(state), now_ms);
            }
            Input::Map(map) => self.map = Some(map),
            Input::Events(events) => self.events = events,
            Input::Lost(error) => self.lost = Some(error),
            Input::Key(key) => return self.press(key),
            Input::Resized => {}
            Input::Quit => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    fn press(&mut self, key: KeyEvent) -> ControlFlow<()> {
        let Self { view, scroll, page, .. } = *self;
        (self.view, self.scroll) = match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return ControlFlow::Break(()),
            KeyCode::Char('q') | KeyCode::Esc => return ControlFlow::Break(()),
            KeyCode::Char(digit @ '1'..='5') => (digit as usize - '1' as usize, 0),
            KeyCode::Tab | KeyCode::Right => ((view + 1) % VIEWS.len(), 0),
            KeyCode::BackTab | KeyCode::Left => ((view + VIEWS.len() - 1) % VIEWS.len(), 0),
            KeyCode::Down | KeyCode::Char('j') => (view, scroll.saturating_add(1)),
            KeyCode::Up | KeyCode::Char('k') => (view, scroll.saturating_sub(1)),
            KeyCode::PageDown | KeyCode::Char(' ') => (view, scroll.saturating_add(page)),
            KeyCode::PageUp => (view, scroll.saturating_sub(page)),
            KeyCode::Home => (view, 0),
            KeyCode::End => (view, usize::MAX),
            _ => (view, scroll),
        };
        ControlFlow::Continue(())
    }

    /// The bar, what fits of the view, and the keys. Scrolling is brought within what there is.
    pub(super) fn screen(&mut self, columns: usize, rows: usize, now_ms: u64) -> Vec<Line> {
        if columns < SIZE_MIN.0 || rows < SIZE_MIN.1 {
            return Line::default().paragraph(Tone::Plain, "The window is too small; q leaves.", columns);
        }
        let age_ms = now_ms.saturating_sub(self.heard_ms);
        let is_stale = self.lost.is_some() || age_ms > STALE_MS;
        let mut lines = match &self.state {
            Some(state) if !is_stale => bar(state, age_ms).fold(columns),
            _ => self.absence(age_ms, columns),
        };
        self.page = rows.saturating_sub(lines.len() + 1);
        let body = self.body(columns);
        let hidden = body.len().saturating_sub(self.page);
        self.scroll = self.scroll.min(hidden);
        // Nothing is to look green that may be dead by now.
        let faded = |line: Line| if is_stale { Tone::Dim.of(line.to_string()) } else { line };
        lines.extend(body.into_iter().skip(self.scroll).take(self.page).map(faded));
        lines.resize(rows - 1, Line::default());
        lines.push(self.keys(hidden - self.scroll, columns));
        lines
    }

    fn body(&self, columns: usize) -> Vec<Line> {
        let (Some(state), Some((_, draw))) = (&self.state, VIEWS.get(self.view)) else { return Vec::new() };
        let summary = Summary { state, census: self.map.as_ref().map(Map::census), events: &self.events };
        let canvas = Canvas { summary, map: self.map.as_ref(), columns, rows: self.page };
        draw(&canvas).into_iter().flat_map(|line| line.fold(columns)).collect()
    }

    fn absence(&self, age_ms: u64, columns: usize) -> Vec<Line> {
        let (verdict, reason) = match &self.lost {
            Some(ClientError::Refused(problem)) if problem.kind == STARTING => {
                (Tone::Calm.of("Starting"), problem.detail.clone())
            }
            Some(ClientError::Unreachable { url, .. }) => {
                (Tone::Bad.of("No answer"), format!("no node at {url}; trying again each second"))
            }
            Some(other) => (Tone::Bad.of("No stream"), other.to_string()),
            None if self.state.is_none() => {
                (Tone::Calm.of("Connecting"), "waiting for the node's first word".to_owned())
            }
            None => (Tone::Bad.of("No news"), "the node is connected, but says nothing".to_owned()),
        };
        let mut lines = verdict.and(Tone::Dim, " · ").paragraph(Tone::Plain, &reason, columns);
        lines.extend(self.state.as_ref().map(|_| Tone::Strong.of(format!("What follows is {} old.", SpanMs(age_ms)))));
        lines
    }

    fn keys(&self, below: usize, columns: usize) -> Line {
        let more = if below > 0 { format!("↓ {below} more") } else { String::new() };
        let keys = |with_names: bool| {
            let views = VIEWS.iter().zip(1..).fold(Line::default(), |line, ((name, _), key)| match with_names {
                _ if key == self.view + 1 => line.and(Tone::Strong, format!("[{key} {name}]")),
                true => line.and(Tone::Dim, format!(" {key} {name} ")),
                false => line.and(Tone::Dim, format!(" {key}")),
            });
            views.and(Tone::Dim, " q quit ").and(Tone::Strong, &more)
        };
        keys(keys(true).width() <= columns)
    }
}

/// The countdown goes on while the node is silent around T.
fn bar(state: &LiveState, age_ms: u64) -> Line {
    let headline = screen::headline(&state.status);
    let Some(target_us) = state.next_target_us else { return headline };
    let left_ms = u64::try_from(target_us.saturating_sub(state.now_us) / 1_000).unwrap_or(0).saturating_sub(age_ms);
    let countdown = if left_ms < 1_000 { "T is now".to_owned() } else { format!("next T in {}", SpanMs(left_ms)) };
    headline.and(Tone::Dim, " · ").and(Tone::Strong, countdown)
}
