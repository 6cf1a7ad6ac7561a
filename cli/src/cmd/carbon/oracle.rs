//! `mesh30k carbon signal | report-intensity | emergency`: reports from oracles and guardians, and the resulting
//! emergencies.

use mesh30k_api::carbon::{DrawRow, EmergencyRow, SignalRow};
use mesh30k_ledger::operation::{
    MAX_EMERGENCY_MS, MAX_INTENSITY_MG_PER_KWH, Operation, ReportIntensity, SignalEmergency,
};
use mesh30k_ledger::types::{Region, decimal};

use crate::exit::UsageError;
use crate::output::{from_now, json, line, or_dash};
use crate::session::{NODE_KEY, Names, Session};
use crate::units;
use crate::when::{MINUTE_MS, Span};
use anyhow::Result;
use clap::Args;

/// Placeholder emergency kind for `--lift`. Used when the user gives no kind and the region has no signalled emergency.
const UNNAMED: &str = "unnamed";

/// Arguments of `mesh30k carbon signal`.
#[derive(Args)]
pub(crate) struct SignalArgs {
    /// Country code (ISO 3166 alpha-2).
    region: Region,
    /// Kind of emergency, such as flood or heat (at most 64 bytes). Signals are counted separately for each kind. With
    /// --lift, you can omit this if the country has only one kind of emergency.
    #[arg(required_unless_present = "lift")]
    kind: Option<String>,
    /// Duration of the emergency, at most one week.
    #[arg(long, default_value = "24h", value_parser = Span::within(MINUTE_MS, MAX_EMERGENCY_MS))]
    duration: Span,
    /// Signal that the emergency is over.
    #[arg(long, conflicts_with = "duration")]
    lift: bool,
    /// Key of an oracle or a guardian.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// Submits an emergency signal, then prints the current and required numbers of matching signals.
pub(super) fn signal(session: &Session, args: &SignalArgs) -> Result<()> {
    let client = session.client()?;
    let now = client.status()?.final_time;
    let of_region = || -> Result<Vec<EmergencyRow>> {
        let rows = client.emergencies()?;
        Ok(rows.into_iter().filter(|row| row.region == args.region).collect())
    };
    let kind = match &args.kind {
        Some(kind) => kind.clone(),
        None => only_kind(args.region, of_region()?)?,
    };
    let until = (!args.lift).then(|| now.plus_ms(args.duration.ms));
    let op = SignalEmergency { region: args.region, kind: kind.clone(), until };
    let Some(row) = session.submit(&args.key, Operation::SignalEmergency(op))? else { return Ok(()) };
    if session.wants_json() {
        return json(&row);
    }
    let word = if args.lift { "the end of an emergency" } else { "an emergency" };
    line(format!("signalled {word} in {}: final in block {}", args.region, or_dash(row.height)));
    match of_region()?.into_iter().find(|row| row.kind == kind) {
        Some(row) if !row.waiting.is_empty() => {
            let alike = row.waiting.iter().filter(|signal| signal.until.is_some() != args.lift).count();
            line(format!("  {alike} of {} matching signals; the rest must arrive within one hour", row.needed));
        }
        Some(row) => match row.until {
            Some(until) => line(format!("  in force until {}", units::utc(until))),
            None => line("  no emergency is in force"),
        },
        None => line("  no emergency is in force"),
    }
    Ok(())
}

/// Infers the emergency kind for `--lift` from the region's signalled and active emergencies. Fails if there are
/// several kinds.
fn only_kind(region: Region, rows: Vec<EmergencyRow>) -> Result<String> {
    let kinds: Vec<String> = rows.into_iter().map(|row| row.kind).collect();
    match kinds.as_slice() {
        [] => Ok(UNNAMED.to_owned()),
        [one] => Ok(one.clone()),
        several => Err(UsageError(format!(
            "several kinds of emergency are signalled in {region}; specify one of: {}",
            several.join(", ")
        ))
        .into()),
    }
}

/// Arguments of `mesh30k carbon report-intensity`.
#[derive(Args)]
pub(crate) struct ReportIntensityArgs {
    /// Country code (ISO 3166 alpha-2).
    region: Region,
    /// Carbon intensity in grams of CO2e per kWh, with at most three decimal places.
    g_per_kwh: String,
    /// Key of an oracle.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

pub(super) fn report_intensity(session: &Session, args: &ReportIntensityArgs) -> Result<()> {
    let mg_per_kwh =
        decimal(&args.g_per_kwh, 3).ok().filter(|mg| *mg <= MAX_INTENSITY_MG_PER_KWH).ok_or_else(|| {
            let most = MAX_INTENSITY_MG_PER_KWH / 1_000;
            UsageError(format!(
                "invalid intensity `{}`: expected 0 to {most} g/kWh with at most three decimal places",
                args.g_per_kwh
            ))
        })?;
    session
        .execute_and_print(&args.key, Operation::ReportIntensity(ReportIntensity { region: args.region, mg_per_kwh }))
}

/// Prints active emergencies, their reallocated compute quota, and pending signals.
pub(super) fn emergencies(session: &Session) -> Result<()> {
    let client = session.client()?;
    let rows = client.emergencies()?;
    if session.wants_json() {
        return json(&rows);
    }
    let now = client.status()?.final_time;
    if rows.iter().all(|row| row.until.is_none()) {
        line("No climate emergency is in force.");
    }
    let names = session.names();
    for row in rows {
        match row.until {
            Some(until) => line(format!(
                "{}: {} in force until {} ({}); disaster response there has five times the priority",
                row.region,
                row.kind,
                units::utc(until),
                from_now(now, until)
            )),
            None => line(format!("{}: not in force; {} of {} signals", row.region, row.signals, row.needed)),
        }
        for SignalRow { account, until, at } in &row.waiting {
            let word = until.map_or_else(|| "over".to_owned(), |until| format!("until {}", units::utc(until)));
            line(format!("  {} signalled: {word} ({})", names.of(account), from_now(now, *at)));
        }
        row.draws.iter().flat_map(|draw| draw_lines(draw, &names)).for_each(line);
    }
    Ok(())
}

fn draw_lines(DrawRow { escrow, draw }: &DrawRow, names: &Names) -> Vec<String> {
    let head = format!("  {} units of quota lent to task {escrow} of {}", draw.units(), names.of(&draw.opener));
    let taken = draw.taken.iter();
    let taken =
        taken.map(|taken| format!("    {} from task {} of {}", taken.units, taken.escrow, names.of(&taken.owner)));
    std::iter::once(head).chain(taken).collect()
}
