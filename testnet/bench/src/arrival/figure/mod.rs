//! SVG chart of release times for all strategies on a common scale, with sample sizes and the
//! command that reproduces it.

mod axis;
mod bins;
mod promises;
mod ridges;
mod style;
mod zoom;

use crate::svg::{Anchor, Svg};
use mesh30k_sim::Scenario;

use super::markdown::{runs, span};
use super::report::{ArrivalReport, Row};

const WIDTH: f64 = 1_000.0;
const SIDE_X: f64 = 792.0;
const SIDE_WIDTH: f64 = 172.0;
/// Space for ticks and the axis label between the last row and the footnote.
const FOOT: f64 = 66.0;
const LINE: f64 = 17.0;
const MARGIN: f64 = 18.0;
/// Maximum length of a footnote line, in characters.
const COLUMNS: usize = 130;

/// Renders the chart of one scenario as SVG.
pub fn figure(report: &ArrivalReport, scenario: Scenario) -> String {
    let rows: Vec<&Row> = report
        .rows
        .iter()
        .filter(|row| row.scenario == scenario)
        .collect();
    let least: f64 = if rows.len() < 4 { 530.0 } else { 0.0 };
    let print = footnote(report, &rows);
    let height =
        ridges::ground(rows.len()).max(least) + FOOT + LINE * (print.len() - 1) as f64 + MARGIN;

    let title = format!(
        "{} emulated agents, one target time T",
        grouped(u64::from(report.agents))
    );
    let description =
        format!("Histogram of release errors by strategy in the {scenario} scenario.");
    let mut svg = Svg::new(WIDTH, height, style::STYLE, &title, &description);

    svg.rect("page", (0.5, 0.5), (WIDTH - 1.0, height - 1.0), 10.0);
    svg.text("ink bold", (36.0, 44.0), 24.0, Anchor::Start, &title);
    let what = format!(
        "Simulated, measured in true time ({}): {}.",
        if scenario.is_replayed() {
            "recorded city delays and jitter"
        } else {
            "recorded city delays"
        },
        means(scenario)
    );
    svg.text("soft", (36.0, 66.0), 13.0, Anchor::Start, &what);

    let ground = ridges::draw(&mut svg, &rows).max(least);
    if let Some(best) = rows.last() {
        zoom::draw(&mut svg, best, (SIDE_X, 104.0), (SIDE_WIDTH, 150.0));
    }
    if !report.calibration.is_empty() {
        promises::draw(
            &mut svg,
            &report.calibration,
            (SIDE_X, 336.0),
            (SIDE_WIDTH, ground - 336.0),
        );
    }

    for (index, line) in print.iter().enumerate() {
        let class = if index > 0 { "soft code" } else { "soft" };
        svg.text(
            class,
            (36.0, ground + FOOT + LINE * index as f64),
            12.0,
            Anchor::Start,
            line,
        );
    }
    svg.finish()
}

fn footnote(report: &ArrivalReport, rows: &[&Row]) -> Vec<String> {
    let enrolled = rows.iter().map(|row| row.enrolled()).max().unwrap_or(0);
    let mut lines = vec![format!(
        "{} emulated agents × {} events, {} ({}): {} samples per strategy, same events for each. \
         Enrolled agents that are dead or never release count as misses.",
        grouped(u64::from(report.agents)),
        report.waves,
        runs(report.seeds.len()),
        span(&report.seeds),
        grouped(enrolled),
    )];
    lines.extend(wrapped(&report.command));
    lines
}

fn wrapped(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS - 20 => {
                line.push_str(&format!(" {word}"))
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

const fn means(scenario: Scenario) -> &'static str {
    match scenario {
        Scenario::Mixed | Scenario::Replayed => {
            "loss, congestion, cold starts, pauses, dead agents, stalled leads, clock steps"
        }
        Scenario::Liars => "10 % of cluster leads report a time that is off by 200 ms",
        Scenario::Slowdown => "half of the agents suddenly become 1.5 times slower",
        Scenario::CoordinatorKilled => "a coordinator crashes 150 ms before each T",
        Scenario::LeadStalled => "5 % of cluster leads stall for two seconds before each T",
        Scenario::Hubs => "one agent per host, and mesh time through hubs",
        Scenario::HubsTimeService => {
            "one agent per host, mesh time through hubs, and NTP on most hosts"
        }
        Scenario::TimingAttack => "a third of the agents inflate their reported processing times",
    }
}

/// Formats an integer with thousands separators.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}
