//! An SVG chart of a replay: emissions, income and fund balances over time, and income by zone.

use super::{ReplaySummary, Totals};
use crate::svg::{Anchor, Svg};

/// Light and dark styles. The colour shows the placement. Dashed lines and pale bars show deferral.
const STYLE: &str = "\
.page{fill:#ffffff;stroke:#dfe3ea}.ink{fill:#1b2230}.soft{fill:#5a6475}.rule{stroke:#dfe3ea}.bold{font-weight:bold}
.default,.deferral{color:#c8701a}.green,.both{color:#0b8a68}
.curve{fill:none;stroke:currentColor;stroke-width:1.6}.curve.deferral,.curve.both{stroke-width:3;stroke-dasharray:3 5}
.bar{fill:currentColor}.bar.deferral,.bar.both{opacity:.5}
@media (prefers-color-scheme: dark){
.page{fill:#12161d;stroke:#2a313c}.ink{fill:#e8ecf2}.soft{fill:#9aa5b5}.rule{stroke:#2a313c}
.default,.deferral{color:#e3a04a}.green,.both{color:#3cc49b}
}
";
const LEGEND: [&str; 4] = [
    "Default placement",
    "With deferral",
    "Green placement",
    "Green with deferral",
];
const HEIGHT: f64 = 170.0;
const WIDTH: f64 = 360.0;
/// The distance between the left edges of two panels.
const COLUMN: f64 = 440.0;
const LEFT: f64 = 70.0;

/// Selects a value from the totals, in 10^-9 of the unit that is drawn.
type Measure = fn(&Totals) -> u64;

const CURVES: [(&str, Measure); 4] = [
    ("Cumulative emissions, kg CO2e", |totals| totals.carbon_ug),
    ("Cumulative income of all hosts, thousand FTNS", |totals| {
        totals.income_uftns
    }),
    ("Carbon pool, thousand FTNS", |totals| totals.funds_uftns[0]),
    ("Treasury, thousand FTNS", |totals| totals.funds_uftns[1]),
];

/// Returns the chart as an SVG document that follows the reader's light or dark theme.
pub fn plot(summary: &ReplaySummary) -> String {
    let title = format!(
        "Replay of {}: {} tasks in four scenarios",
        summary.month, summary.tasks
    );
    let mut svg = Svg::new(
        900.0,
        860.0,
        STYLE,
        &title,
        "Emissions, hosts' income and fund balances per scenario.",
    );
    svg.rect("page", (0.5, 0.5), (899.0, 859.0), 8.0);
    svg.text("ink bold", (24.0, 34.0), 18.0, Anchor::Start, &title);

    for ((scenario, label), x) in summary
        .scenarios
        .iter()
        .zip(LEGEND)
        .zip([24.0, 240.0, 456.0, 672.0])
    {
        svg.rect(
            &format!("bar {}", scenario.name),
            (x, 53.0),
            (12.0, 12.0),
            2.0,
        );
        svg.line(
            &format!("curve {}", scenario.name),
            (x + 18.0, 59.0),
            (x + 45.0, 59.0),
        );
        svg.text("ink", (x + 52.0, 63.5), 13.0, Anchor::Start, label);
    }

    let corners = [
        (LEFT, 290.0),
        (LEFT + COLUMN, 290.0),
        (LEFT, 550.0),
        (LEFT + COLUMN, 550.0),
    ];
    for (curve, corner) in CURVES.into_iter().zip(corners) {
        curves(&mut svg, summary, curve, corner);
    }
    bars(&mut svg, summary, (LEFT, 810.0));
    svg.finish()
}

/// Draws a panel's title and its y axis from zero to at least `most`. Returns the height of one
/// unit of `most`.
fn axis(svg: &mut Svg, title: &str, most: u64, (left, bottom): (f64, f64), width: f64) -> f64 {
    svg.text(
        "ink bold",
        (left - 46.0, bottom - HEIGHT - 16.0),
        14.0,
        Anchor::Start,
        title,
    );

    let steps = (0..11).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    let step = steps
        .into_iter()
        .find(|step| step * 5 >= most.div_ceil(1_000_000_000))
        .unwrap_or(1);
    let ticks = most.div_ceil(1_000_000_000).div_ceil(step).max(1);

    for tick in 0..=ticks {
        let y = bottom - HEIGHT * tick as f64 / ticks as f64;
        svg.line("rule", (left, y), (left + width, y));
        svg.text(
            "soft",
            (left - 8.0, y + 4.0),
            12.0,
            Anchor::End,
            &(tick * step).to_string(),
        );
    }
    HEIGHT / ((ticks * step) as f64 * 1e9)
}

fn curves(
    svg: &mut Svg,
    summary: &ReplaySummary,
    (title, measure): (&str, Measure),
    (left, bottom): (f64, f64),
) {
    let all = || summary.scenarios.iter();
    let most = all()
        .flat_map(|scenario| &scenario.daily)
        .map(measure)
        .max()
        .unwrap_or(0);
    let scale = axis(svg, title, most, (left, bottom), WIDTH);

    let days = summary.days as usize;
    let x = |day: usize| left + WIDTH * day as f64 / days as f64;
    for day in (0..=days).step_by(days.div_ceil(7).max(1)) {
        svg.text(
            "soft",
            (x(day), bottom + 18.0),
            12.0,
            Anchor::Middle,
            &day.to_string(),
        );
    }
    svg.text(
        "soft",
        (left + WIDTH / 2.0, bottom + 36.0),
        12.0,
        Anchor::Middle,
        "days",
    );

    for scenario in all() {
        let point = |(day, totals)| (x(day), bottom - measure(totals) as f64 * scale);
        let points: Vec<_> = (0..=days).zip(&scenario.daily).map(point).collect();
        svg.path(&format!("curve {}", scenario.name), &points, false);
    }
}

fn bars(svg: &mut Svg, summary: &ReplaySummary, (left, bottom): (f64, f64)) {
    let most = summary
        .scenarios
        .iter()
        .flat_map(|scenario| scenario.income_uftns.values())
        .max()
        .unwrap_or(&0);
    let scale = axis(
        svg,
        "Income of each zone's host, thousand FTNS",
        *most,
        (left, bottom),
        COLUMN + WIDTH,
    );

    for (position, scenario) in (1..).zip(&summary.scenarios) {
        // A zone takes the width of six bars: one for each scenario, and a gap on each side.
        let width = (COLUMN + WIDTH) / (6 * scenario.income_uftns.len()) as f64;
        for (group, (zone, income)) in (0..).zip(&scenario.income_uftns) {
            let x = left + width * f64::from(6 * group + position);
            let height = *income as f64 * scale;
            svg.rect(
                &format!("bar {}", scenario.name),
                (x + 1.0, bottom - height),
                (width - 2.0, height),
                1.0,
            );
            if position == 3 {
                svg.text(
                    "soft",
                    (x, bottom + 18.0),
                    12.0,
                    Anchor::Middle,
                    zone.as_str(),
                );
            }
        }
    }
}
