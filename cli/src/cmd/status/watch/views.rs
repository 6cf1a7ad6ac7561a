//! The views of `status --watch`. Each renders to a list of lines.

use mesh30k_terminal::{Line, Tone};

use super::histogram::histogram;
use super::map::Map;
use crate::screen::{self, Summary, Topic, label};

type View = fn(&Canvas<'_>) -> Vec<Line>;

/// The views, in the order of their number keys.
pub(super) const VIEWS: [(&str, View); 5] = [
    ("overview", overview),
    ("status", status),
    ("agents", agents),
    ("events", events),
    ("changes", changes),
];
/// Maximum number of alerts in the overview.
const ALERTS_SHOWN: usize = 2;

/// The data to render and the available space.
pub(super) struct Canvas<'a> {
    pub(super) summary: Summary<'a>,
    pub(super) map: Option<&'a Map>,
    pub(super) columns: usize,
    pub(super) rows: usize,
}

fn overview(canvas: &Canvas<'_>) -> Vec<Line> {
    let Canvas {
        summary,
        map,
        columns,
        rows,
    } = canvas;

    let alerts = &summary.state.status.alerts;
    let mut alert_lines: Vec<Line> = alerts
        .iter()
        .take(ALERTS_SHOWN)
        .flat_map(|one| screen::alert_lines(one, *columns))
        .collect();
    if !alerts.is_empty() {
        let more = alerts.len().saturating_sub(ALERTS_SHOWN);
        let more = if more > 0 {
            format!("And {more} more. ")
        } else {
            String::new()
        };
        alert_lines.push(
            label(Tone::Dim, "").and(Tone::Dim, format!("{more}Press 2 for suggested fixes.")),
        );
    }

    let mut facts = summary.of(
        &[
            Topic::Health,
            Topic::Targets,
            Topic::Ledger,
            Topic::Earned,
            Topic::Votes,
        ],
        *columns,
    );
    if !summary.state.status.replay.is_empty() {
        facts.extend(label(Tone::Dim, "note").paragraph(
            Tone::Dim,
            "delays are replayed; press 2 for details",
            *columns,
        ));
    }

    if let Some(pool) = summary.private_pool(*columns) {
        return [alert_lines, pool, facts].join(&Line::default());
    }

    // Reserve six rows for three blank lines, two headings and an axis. The two charts share the
    // remaining rows.
    let room = rows.saturating_sub(alert_lines.len() + facts.len() + 6);
    let event = last_event(canvas, (room / 2).clamp(2, 8));
    let sectors = (room + 2).saturating_sub(event.len()).max(3);
    let mesh = match map {
        Some(map) => map.sectors(*columns, sectors),
        None => summary.of(&[Topic::Mesh], *columns),
    };
    [alert_lines, mesh, event, facts].join(&Line::default())
}

fn status(
    Canvas {
        summary, columns, ..
    }: &Canvas<'_>,
) -> Vec<Line> {
    [
        screen::alerts(&summary.state.status.alerts, *columns),
        summary.lines(*columns),
    ]
    .join(&Line::default())
}

fn agents(
    Canvas {
        summary,
        map,
        columns,
        ..
    }: &Canvas<'_>,
) -> Vec<Line> {
    let mesh = match map {
        Some(map) => map.clusters(*columns),
        None => summary.of(&[Topic::Mesh], *columns),
    };
    [Vec::new(), mesh].join(&Line::default())
}

fn events(canvas: &Canvas<'_>) -> Vec<Line> {
    let Canvas {
        summary,
        columns,
        rows,
        ..
    } = canvas;
    let list =
        summary.events.iter().flat_map(|event| {
            let description =
                label(Tone::Dim, "").paragraph(Tone::Plain, &summary.event(event), *columns);
            description.into_iter().chain([label(Tone::Dim, "")
                .and(Tone::Dim, format!("$ mesh30k doctor late {}", event.event))])
        });
    [Vec::new(), last_event(canvas, rows / 3), list.collect()].join(&Line::default())
}

fn changes(
    Canvas {
        summary, columns, ..
    }: &Canvas<'_>,
) -> Vec<Line> {
    let list = summary.state.event_log.iter().flat_map(|change| {
        let head = if change.is_warning {
            label(Tone::Warn, "warn")
        } else {
            label(Tone::Dim, "info")
        };
        head.paragraph(Tone::Plain, &summary.change(change), *columns)
    });
    let older = Line::default().paragraph(
        Tone::Dim,
        "Recent state changes; run `mesh30k node logs` for more.",
        *columns,
    );
    [Vec::new(), older, list.collect()].join(&Line::default())
}

fn last_event(
    Canvas {
        summary, columns, ..
    }: &Canvas<'_>,
    height: usize,
) -> Vec<Line> {
    match summary.last_event() {
        Some(event) => [
            summary.of(&[Topic::Event], *columns),
            histogram(event, *columns, height),
        ]
        .concat(),
        None if !summary.state.status.not_ready.is_empty() => Vec::new(),
        None => label(Tone::Dim, "event").paragraph(
            Tone::Plain,
            "none from this node yet; try `mesh30k event cascade`",
            *columns,
        ),
    }
}
