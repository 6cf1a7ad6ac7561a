//! `mesh30k market carbon intensity`: the grid intensities on the ledger, and this node's feeds.

use anyhow::Result;
use clap::Args;
use mesh30k_api::feeds::{IntensityFeed, ZoneFilter, ZoneIntensity};
use mesh30k_api::routes;
use mesh30k_ledger::features::carbon::IntensitySource;
use mesh30k_ledger::types::{TimeMs, Zone};
use mesh30k_terminal::{bar, from_now, utc};

use crate::render::Output;
use crate::session::Session;
use crate::units;

/// Arguments of `mesh30k market carbon intensity`.
#[derive(Args)]
pub(crate) struct IntensityArgs {
    /// A country code or an Electricity Maps zone, such as DE or US-CAL-CISO
    /// [default: all zones with hosts or reports]
    zone: Option<Zone>,
    /// Show the oracles' hourly values for the last day.
    #[arg(long, requires = "zone")]
    hourly: bool,
    /// Also show all countries in the table of annual averages.
    #[arg(long, conflicts_with = "zone")]
    all: bool,
}

/// Returns the ledger's intensities with their sources, and the state of the node's feeds.
pub(super) fn intensity(session: &Session, args: &IntensityArgs) -> Result<Output> {
    let query = ZoneFilter { zone: args.zone };
    let mut answer = session
        .client()?
        .call(routes::CARBON_INTENSITY.query(&query))?;
    if args.zone.is_none() && !args.all {
        answer.zones.retain(|row| {
            let is_followed = answer.feeds.iter().any(|feed| feed.zone == row.zone);
            let is_reported = row.updated_at.is_some() || !row.reports_mg_per_kwh.is_empty();
            is_followed || is_reported || answer.hosts.contains(&row.zone)
        });
    }

    let mut out = Output::new(&answer);
    if args.hourly {
        for zone in &answer.zones {
            write_history(&mut out, zone);
        }
        return Ok(out);
    }

    let rows = answer.zones.iter().map(|row| {
        let [applied, table] = [row.mg_per_kwh, row.table_mg_per_kwh].map(units::intensity);
        let reports: Vec<String> = row
            .reports_mg_per_kwh
            .iter()
            .copied()
            .map(units::intensity)
            .collect();
        vec![
            row.zone.to_string(),
            applied,
            table,
            source(row, answer.time),
            reports.join(" "),
        ]
    });

    out.line(format!("The ledger's values at {}:", utc(answer.time)));
    out.table(
        &["zone", "g/kWh", "table", "source", "reports"],
        &[1, 2],
        rows.collect(),
    );
    out.line(format!("Table: {}.", answer.table_source));

    if answer.feeds.is_empty() {
        out.line("This node has no live feed. To add one, set carbon.zone and carbon.key_file.");
    }
    for feed in &answer.feeds {
        write_feed(&mut out, feed);
    }
    Ok(out)
}

fn source(row: &ZoneIntensity, now: TimeMs) -> String {
    let source = match row.source {
        IntensitySource::Oracles | IntensitySource::Host => {
            return "live: oracles' median".to_owned();
        }
        IntensitySource::AnnualAverage => "estimated: annual average",
        IntensitySource::Fallback => "FALLBACK: mean of all countries",
    };
    let stale = row
        .updated_at
        .map(|at| format!("; the median from {} is stale", from_now(now, at)));
    format!("{source}{}", stale.unwrap_or_default())
}

fn write_feed(out: &mut Output, feed: &IntensityFeed) {
    out.line(format!(
        "This node's feed for {} ({}):",
        feed.zone, feed.source
    ));
    match feed.reading {
        Some(reading) => {
            let method = if reading.is_estimated {
                "estimated"
            } else {
                "measured"
            };
            let intensity = units::intensity(reading.mg_per_kwh);
            out.line(format!(
                "  {intensity} g/kWh, {method}, for {}",
                utc(reading.at)
            ));
        }
        None => out.line("  FALLBACK to the ledger's value"),
    }
    if let Some(error) = &feed.error {
        out.line(format!(
            "  WARNING: {error} (failed polls: {})",
            feed.failures
        ));
    }
}

fn write_history(out: &mut Output, row: &ZoneIntensity) {
    let Some(most) = row.history.iter().map(|hour| hour.mg_per_kwh).max() else {
        return out.line(format!(
            "{} has no hourly values, because too few oracles have reported on it.",
            row.zone
        ));
    };
    out.line(format!(
        "{}: the oracles' median for each hour, in g/kWh",
        row.zone
    ));
    for hour in &row.history {
        let bar = bar(hour.mg_per_kwh, most, 30);
        let grams = units::intensity(hour.mg_per_kwh);
        out.line(format!(" {} │{bar:<30}│ {grams:>6}", utc(hour.hour)));
    }
}
