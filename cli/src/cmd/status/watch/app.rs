//! Sans-IO state of `status --watch`: takes node updates and key presses, and returns the lines to
//! draw.

use std::ops::ControlFlow;

use mesh30k_api::events::EventReport;
use mesh30k_api::live::LiveState;
use mesh30k_api::problem::STARTING;
use mesh30k_client::ClientError;
use mesh30k_ledger::types::SpanMs;
use mesh30k_terminal::{Line, Tone};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::map::Map;
use super::views::{Canvas, VIEWS};
use crate::screen::pool::PoolAnswer;
use crate::screen::{self, Summary};

/// Age at which data counts as stale. It is twice as long as the node's pause in updates around a
/// target time T.
const STALE_MS: u64 = 5_000;
/// Minimum usable window size, in columns and rows.
const SIZE_MIN: (usize, usize) = (40, 8);

pub(super) enum Input {
    State(Box<LiveState>),
    Map(Map),
    Pool(PoolAnswer),
    Events(Vec<EventReport>),
    Lost(ClientError),
    Key(KeyEvent),
    Resized,
    Quit,
}

#[derive(Default)]
pub(super) struct App {
    state: Option<Box<LiveState>>,
    /// Time at which `state` was received.
    received_ms: u64,
    map: Option<Map>,
    pool: Option<PoolAnswer>,
    events: Vec<EventReport>,
    lost: Option<ClientError>,
    /// Index into [`VIEWS`].
    view: usize,
    /// Scroll offset, in lines.
    scroll: usize,
    /// Number of visible lines.
    page: usize,
}

impl App {
    /// Handles one input. Returns `Break` to quit.
    pub(super) fn handle(&mut self, input: Input, now_ms: u64) -> ControlFlow<()> {
        match input {
            Input::State(state) => {
                if self.lost.take().is_some() {
                    self.map = None;
                    self.pool = None;
                    self.events = Vec::new();
                }
                self.state = Some(state);
                self.received_ms = now_ms;
            }
            Input::Map(map) => self.map = Some(map),
            Input::Pool(pool) => self.pool = Some(pool),
            Input::Events(events) => self.events = events,
            Input::Lost(error) => self.lost = Some(error),
            Input::Key(key) => return self.press(key),
            Input::Resized => {}
            Input::Quit => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    fn press(&mut self, key: KeyEvent) -> ControlFlow<()> {
        let Self {
            view, scroll, page, ..
        } = *self;
        (self.view, self.scroll) = match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => {
                return ControlFlow::Break(());
            }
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

    /// Renders the status bar, the visible part of the view and the key hints. Clamps the scroll
    /// offset.
    pub(super) fn screen(&mut self, columns: usize, rows: usize, now_ms: u64) -> Vec<Line> {
        if columns < SIZE_MIN.0 || rows < SIZE_MIN.1 {
            return Line::default().paragraph(
                Tone::Plain,
                "The window is too small; press q to quit.",
                columns,
            );
        }

        let age_ms = now_ms.saturating_sub(self.received_ms);
        let is_stale = self.lost.is_some() || age_ms > STALE_MS;
        let mut lines = match &self.state {
            Some(state) if !is_stale => bar(state, self.pool.as_ref(), age_ms).fold(columns),
            _ => self.connection_notice(age_ms, columns),
        };

        self.page = rows.saturating_sub(lines.len() + 1);
        let body = self.body(columns);
        let hidden = body.len().saturating_sub(self.page);
        self.scroll = self.scroll.min(hidden);

        // Dim stale data. The node may be down and must not look healthy.
        for line in body.into_iter().skip(self.scroll).take(self.page) {
            lines.push(if is_stale {
                Tone::Dim.of(line.to_string())
            } else {
                line
            });
        }

        lines.resize(rows - 1, Line::default());
        lines.push(self.keys(hidden - self.scroll, columns));
        lines
    }

    fn body(&self, columns: usize) -> Vec<Line> {
        let (Some(state), Some((_, draw))) = (&self.state, VIEWS.get(self.view)) else {
            return Vec::new();
        };
        let agent_counts = self.map.as_ref().map(Map::agent_counts);
        let summary = Summary {
            state,
            agent_counts,
            events: &self.events,
            members: &[],
            pool: self.pool.as_ref(),
        };
        let canvas = Canvas {
            summary,
            map: self.map.as_ref(),
            columns,
            rows: self.page,
        };
        draw(&canvas)
            .into_iter()
            .flat_map(|line| line.fold(columns))
            .collect()
    }

    fn connection_notice(&self, age_ms: u64, columns: usize) -> Vec<Line> {
        let (verdict, reason) = match &self.lost {
            Some(ClientError::Refused(problem)) if problem.kind == STARTING => {
                (Tone::Neutral.of("Starting"), problem.detail.clone())
            }
            Some(ClientError::Unreachable { url, .. }) => (
                Tone::Bad.of("No answer"),
                format!("no node at {url}; retrying every second"),
            ),
            Some(other) => (Tone::Bad.of("No stream"), other.to_string()),
            None if self.state.is_none() => (
                Tone::Neutral.of("Connecting"),
                "waiting for the first update from the node".to_owned(),
            ),
            None => (
                Tone::Bad.of("No updates"),
                "the node is connected but is not sending updates".to_owned(),
            ),
        };

        let mut lines = verdict
            .and(Tone::Dim, " · ")
            .paragraph(Tone::Plain, &reason, columns);
        if self.state.is_some() {
            lines.push(Tone::Strong.of(format!("The data below is {} old.", SpanMs(age_ms))));
        }
        lines
    }

    fn keys(&self, below: usize, columns: usize) -> Line {
        let more = if below > 0 {
            format!("↓ {below} more")
        } else {
            String::new()
        };
        let keys = |with_names: bool| {
            let views = VIEWS
                .iter()
                .zip(1..)
                .fold(Line::default(), |line, ((name, _), key)| match with_names {
                    _ if key == self.view + 1 => line.and(Tone::Strong, format!("[{key} {name}]")),
                    true => line.and(Tone::Dim, format!(" {key} {name} ")),
                    false => line.and(Tone::Dim, format!(" {key}")),
                });
            views.and(Tone::Dim, " q quit ").and(Tone::Strong, &more)
        };

        // Name the views only if the line fits.
        keys(keys(true).width() <= columns)
    }
}

/// Renders the status bar. The countdown to T uses the local clock, because the node pauses its
/// updates around T.
fn bar(state: &LiveState, pool: Option<&PoolAnswer>, age_ms: u64) -> Line {
    let headline = screen::headline(&state.status, pool);
    let Some(target_us) = state.next_target_us else {
        return headline;
    };
    let left_ms = u64::try_from(target_us.saturating_sub(state.now_us) / 1_000)
        .unwrap_or(0)
        .saturating_sub(age_ms);
    let countdown = if left_ms < 1_000 {
        "T is now".to_owned()
    } else {
        format!("next T in {}", SpanMs(left_ms))
    };
    headline.and(Tone::Dim, " · ").and(Tone::Strong, countdown)
}
