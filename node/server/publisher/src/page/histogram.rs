//! SVG histogram of the last event's release times relative to T.

use mesh30k_api::report::LastEventRow;
use mesh30k_terminal::{grouped, percent, utc};

use super::html::{Html, html};

/// Bin edges, in milliseconds from T. They align with the bucket edges of the nodes' histograms, so
/// each bucket falls into exactly one bin.
const EDGES_MS: [i64; 13] = [-50, -10, -8, -6, -4, -2, 0, 2, 4, 6, 8, 10, 50];
/// Indices of the bars that are within 10 ms of T.
const WINDOW: std::ops::Range<usize> = 2..12;
/// Number of bars: one per bin (including underflow and overflow), plus one for agents without a
/// start time.
const BARS: usize = EDGES_MS.len() + 2;
const FLOOR_PX: u64 = 170;
const TALLEST_PX: u64 = 145;

pub(super) fn render(event: &LastEventRow) -> Html {
    let counts = counts(event);
    let within = counts[WINDOW].iter().sum();
    let most = counts.into_iter().fold(1, u64::max);
    let x = |bars: f64| format!("{:.2}%", bars * 100.0 / BARS as f64);

    let bars = counts
        .into_iter()
        .enumerate()
        .filter(|(_, count)| *count > 0)
        .map(|(bar, count)| {
            let kind = if WINDOW.contains(&bar) {
                "good"
            } else if bar + 1 < BARS {
                "warn"
            } else {
                "bad"
            };
            let height = (count.saturating_mul(TALLEST_PX) / most).max(2);
            let left = bar as f64;
            let top = FLOOR_PX - height;
            let rect = html!(
                r#"<rect class="{}" x="{}" y="{}" width="6%" height="{}" rx="2"/>"#,
                kind,
                x(left + 0.05),
                top,
                height
            );
            html!(
                r#"{}<text x="{}" y="{}">{}</text>"#,
                rect,
                x(left + 0.5),
                top - 5,
                grouped(count)
            )
        });

    let ticks = EDGES_MS.into_iter().zip(1_u8..).map(|(ms, bar)| {
        let label = if ms == 0 {
            "T".to_owned()
        } else {
            format!("{ms:+}").replace('-', "−")
        };
        html!(
            r#"<text class="quiet" x="{}" y="188">{}</text>"#,
            x(bar.into()),
            label
        )
    });

    let emulated = match event.emulated {
        0 => String::new(),
        agents => format!(" Emulated agents: {}.", grouped(agents)),
    };
    html!(
        r#"<p class="headline"><b>{}</b><span>{} of {} agents acted within 10 ms of T, by the mesh's own estimate.
<small>T was {}.{}</small></span></p>
<svg class="histogram" aria-hidden="true"><rect class="band" x="{}" width="{}" height="170" rx="4"/>{}{}
<line x2="100%" y1="170" y2="170"/><text class="quiet" x="8" y="188">ms</text><text class="quiet" x="96.5%" y="188">none</text></svg>"#,
        percent(within, event.enrolled),
        grouped(within),
        grouped(event.enrolled),
        utc(event.at),
        emulated,
        x(WINDOW.start as f64),
        x(WINDOW.len() as f64),
        bars.collect::<Html>(),
        ticks.collect::<Html>(),
    )
}

fn counts(event: &LastEventRow) -> [u64; BARS] {
    let mut counts = [0; BARS];
    for row in &event.errors {
        counts[EDGES_MS.partition_point(|ms| Some(ms * 1_000) <= row.from_us)] += row.count;
    }
    counts[BARS - 1] = event.enrolled.saturating_sub(counts.iter().sum());
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_enrolled_agent_is_counted_once() {
        let row = |from_us| mesh30k_api::events::ReleaseErrorRow {
            from_us,
            to_us: None,
            count: 1,
        };
        let errors = [
            None,
            Some(-10_000),
            Some(-50),
            Some(0),
            Some(8_000),
            Some(10_000),
            Some(50_000),
        ]
        .map(row)
        .into();
        let event = mesh30k_arrival_core::event::EventId([0; 16]);
        let at = mesh30k_ledger::types::TimeMs(0);
        assert_eq!(
            counts(&LastEventRow {
                event,
                at,
                enrolled: 10,
                emulated: 0,
                errors
            }),
            [1, 0, 1, 0, 0, 0, 1, 1, 0, 0, 0, 1, 1, 1, 3]
        );
    }
}
