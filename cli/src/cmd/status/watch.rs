//! `mesh30k status --watch`: a live terminal UI.
//!
//! This module owns the terminal and the connection, `app` holds the state, and `views` renders it.

mod app;
mod histogram;
mod map;
#[cfg(test)]
mod tests;
mod views;

use std::io::{self, IsTerminal as _};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::live::LiveMessage;
use mesh30k_api::mesh::MeshLayout;
use mesh30k_api::routes;
use mesh30k_client::{ApiClient, ClientError, Liveness};
use mesh30k_runtime::clock::monotonic;
use mesh30k_terminal::{Line, Tone};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event;
use ratatui::style::Style;
use ratatui::text::{self, Span, Text};

use self::app::{App, Input};
use crate::exit::UsageError;
use crate::render::{Output, require_text};
use crate::session::Session;
use crate::signal::on_signal;

/// Capacity of the input queue. The bound provides backpressure: if the terminal blocks, this
/// process stops reading and the node skips updates.
const INPUTS_MAX: usize = 16;
/// Interval for redrawing while idle, and for reconnecting to the node.
const TICK: Duration = Duration::from_secs(1);
/// Pause between two requests for the pool. Each makes the node ask all members.
const POOL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn run(session: &Session) -> Result<Output> {
    let refusal = "--watch requires a terminal; for text or JSON use `mesh30k status`";
    require_text(refusal)?;
    ensure!(io::stdout().is_terminal(), UsageError(refusal.into()));

    let client = session.client()?;
    let session = session.clone();
    let (sender, inputs) = sync_channel(INPUTS_MAX);
    on_signal(sender.clone(), Input::Quit)?;

    // This also installs a panic hook that restores the terminal.
    let mut terminal = ratatui::try_init().context("initialising the terminal")?;
    let keys = sender.clone();
    thread::spawn(move || read_keys(&keys));
    thread::spawn(move || follow(&session, client, &sender));

    let shown = show(&mut terminal, &inputs);
    shown
        .and(ratatui::try_restore())
        .context("drawing on the terminal")?;
    Ok(Output::empty())
}

fn show(terminal: &mut DefaultTerminal, inputs: &Receiver<Input>) -> io::Result<()> {
    let mut app = App::default();
    loop {
        terminal.draw(|frame| {
            let area = frame.area();
            let lines = app.screen(area.width.into(), area.height.into(), monotonic().0);
            frame.render_widget(lines.iter().map(styled).collect::<Text<'_>>(), area);
        })?;
        for input in inputs
            .recv_timeout(TICK)
            .into_iter()
            .chain(inputs.try_iter().take(INPUTS_MAX))
        {
            if app.handle(input, monotonic().0).is_break() {
                return Ok(());
            }
        }
    }
}

fn styled(line: &Line) -> text::Line<'_> {
    let style = |tone| match tone {
        Tone::Plain => Style::new(),
        Tone::Strong => Style::new().bold(),
        Tone::Dim => Style::new().dim(),
        Tone::Good => Style::new().green(),
        Tone::Warn => Style::new().yellow(),
        Tone::Bad => Style::new().red().bold(),
        Tone::Neutral => Style::new().cyan(),
    };
    line.pieces()
        .iter()
        .map(|(tone, text)| Span::styled(text.as_str(), style(*tone)))
        .collect()
}

fn read_keys(inputs: &SyncSender<Input>) {
    while let Ok(event) = event::read() {
        let input = event
            .as_key_press_event()
            .map_or(Input::Resized, Input::Key);
        // Sending fails once the UI has exited.
        if inputs.send(input).is_err() {
            return;
        }
    }
    let _ = inputs.send(Input::Quit);
}

/// Follows the node's live stream, reconnecting for as long as the process runs.
fn follow(session: &Session, mut client: ApiClient, inputs: &SyncSender<Input>) {
    let send = |input| drop(inputs.send(input));
    loop {
        thread::scope(|scope| {
            let client = &client;
            let (_listening, ended) = sync_channel(0);
            scope.spawn(move || poll_pool(client, &ended, send));
            if let Err(error) = listen(client, send) {
                send(Input::Lost(error));
            }
        });

        thread::sleep(TICK);
        // The node may have restarted on another port.
        let reconnected = session
            .reopened()
            .home_client()
            .ok()
            .filter(|reconnected| reconnected.probe(TICK) == Liveness::Up);
        client = reconnected.unwrap_or(client);
    }
}

/// Polls the pool, which is not part of the live stream, until `ended` disconnects.
fn poll_pool(client: &ApiClient, ended: &Receiver<()>, send: impl Fn(Input)) {
    loop {
        send(Input::Pool(client.call(routes::POOL)));
        if ended.recv_timeout(POOL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

fn listen(client: &ApiClient, send: impl Fn(Input)) -> Result<(), ClientError> {
    let mut layout = MeshLayout::default();
    for message in client.live()? {
        match message? {
            LiveMessage::State(state) => send(Input::State(state)),
            LiveMessage::Events(events) => send(Input::Events(events)),
            LiveMessage::Mesh(mesh) => {
                if mesh.layout != layout.version {
                    layout = client.call(routes::MESH_LAYOUT)?;
                }
                // If the versions still differ, the layout has changed again. Skip this update and
                // wait for the next one.
                if mesh.layout == layout.version {
                    send(Input::Map(map::Map::new(&layout, &mesh)));
                }
            }
        }
    }
    Ok(())
}
