//! Draws a chart of a run through the operating modes.

use mesh30k_api::health::HealthReport;

/// A node's health report at one point in time.
pub(super) struct Sample {
    pub(super) at_s: f64,
    pub(super) seen: HealthReport,
}

const MODES: [(&str, &str); 5] = [
    ("full", "#dff0e3"),
    ("light", "#f6f2c8"),
    ("moderate", "#fbdfb4"),
    ("severe", "#f7bfa6"),
    ("emergency", "#e99c9c"),
];

/// Returns an SVG chart. Bands show the modes, and two lines show the actual and the observed
/// number of running agents.
pub(super) fn draw(alive: &[(f64, u32)], samples: &[Sample]) -> String {
    let end_s = samples.last().unwrap().at_s;
    let x = |at_s: f64| 60 + (at_s / end_s * 880.0) as u32;
    let y = |percent: u32| 300 - percent * 2;
    let text = |x: u32, y: u32, anchor: &str, words: &str| {
        format!("<text x='{x}' y='{y}' text-anchor='{anchor}'>{words}</text>")
    };
    let mut parts = vec![
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 960 335' font-family='sans-serif' \
         font-size='12'>"
            .to_owned(),
        "<rect width='960' height='335' fill='#fff'/>".to_owned(),
        "<text x='60' y='26' font-size='16' font-weight='bold'>Six sectors lose 80 % of their \
         agents, and get them back</text>"
            .to_owned(),
        text(
            60,
            46,
            "start",
            "Dashed: agents whose node runs. Solid: agents that node 1 counts. Bands: its mode.",
        ),
    ];
    for band in samples.chunk_by(|a, b| a.seen.mode == b.seen.mode) {
        let (name, colour) = MODES[band[0].seen.mode.unwrap() as usize];
        let from = x(band[0].at_s);
        let to = x(band[band.len() - 1].at_s);
        parts.push(format!(
            "<path d='M{from} 84H{to}V300H{from}z' fill='{colour}'/>"
        ));
        parts.push(text(from.midpoint(to), 77, "middle", name));
    }
    for percent in [0, 30, 60, 80, 95] {
        parts.push(format!(
            "<path d='M60 {}H940' stroke='#000' opacity='.15'/>",
            y(percent)
        ));
        parts.push(text(52, y(percent) + 4, "end", &format!("{percent} %")));
    }
    parts.extend(
        (0..end_s as u32)
            .step_by(30)
            .map(|s| text(x(s.into()), 320, "middle", &format!("{s} s"))),
    );
    let mut counted: Vec<_> = samples
        .iter()
        .map(|it| (it.at_s, it.seen.active * 100 / it.seen.counted))
        .collect();
    counted.dedup_by_key(|(_, percent)| *percent);
    for (line, style) in [
        (alive, "stroke-dasharray='4 3'"),
        (&counted[..], "stroke-width='2'"),
    ] {
        let steps: Vec<_> = line
            .iter()
            .map(|(at_s, percent)| format!("H{}V{}", x(*at_s), y(*percent)))
            .collect();
        parts.push(format!(
            "<path d='M60 100{}H940' fill='none' stroke='#1d2b3a' {style}/>",
            steps.concat()
        ));
    }
    parts.join("\n") + "\n</svg>\n"
}
