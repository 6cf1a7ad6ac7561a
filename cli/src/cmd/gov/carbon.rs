//! `mesh30k gov carbon`: the carbon duties of reviewers and oracles.

use anyhow::Result;
use clap::{Args, Subcommand};
use mesh30k_api::routes;
use mesh30k_ledger::operation::{
    MAX_EMERGENCY_MS, MAX_INTENSITY_MG_PER_KWH, Operation, ReportIntensity, SignalEmergency,
};
use mesh30k_ledger::types::{Disaster, Region, Zone, decimal};
use mesh30k_terminal::{from_now, utc};

use crate::cmd::market::carbon::declare::{AttestArgs, attest};
use crate::exit::UsageError;
use crate::render::Output;
use crate::screen::duties::Duty;
use crate::session::{NODE_KEY, Session};
use crate::when::{MINUTE_MS, Span};

#[derive(Subcommand)]
pub(crate) enum Carbon {
    /// Attest an account's pending declaration (reviewers only).
    #[command(after_help = "Example: mesh30k gov carbon attest alice purpose climate-science")]
    Attest(AttestArgs),
    /// Signal an emergency in a country, or withdraw your signal (oracles only).
    ///
    /// An emergency is in force while a majority of the oracles signal the same kind. It takes at
    /// least two, unless one party runs the network.
    #[command(after_help = "Examples:\n  \
        mesh30k gov carbon signal BD flood --duration 48h --key keys/account.key\n  \
        mesh30k gov carbon signal BD flood --remove --key keys/account.key")]
    Signal(SignalArgs),
    /// Report a grid's carbon intensity (oracles only); the median applies once a majority has
    /// reported.
    #[command(
        after_help = "Example: mesh30k gov carbon report-intensity US 395.2 --key keys/account.key"
    )]
    ReportIntensity(ReportIntensityArgs),
}

impl Carbon {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Attest(args) => attest(session, &args),
            Self::Signal(args) => signal(session, &args),
            Self::ReportIntensity(args) => report_intensity(session, &args),
        }
    }
}

/// Arguments of `mesh30k gov carbon report-intensity`.
#[derive(Args)]
pub(crate) struct ReportIntensityArgs {
    /// A country code or an Electricity Maps zone, such as DE or US-CAL-CISO.
    zone: Zone,
    /// Carbon intensity in grams of CO2e per kWh, with at most three decimal places.
    g_per_kwh: String,
    /// Key of an oracle.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

fn report_intensity(session: &Session, args: &ReportIntensityArgs) -> Result<Output> {
    let mg_per_kwh = decimal(&args.g_per_kwh, 3)
        .ok()
        .filter(|mg| *mg <= MAX_INTENSITY_MG_PER_KWH)
        .ok_or_else(|| {
            let most = MAX_INTENSITY_MG_PER_KWH / 1_000;
            UsageError(format!(
                "invalid intensity `{}`: expected 0 to {most} g/kWh with at most three decimal \
                 places",
                args.g_per_kwh
            ))
        })?;
    session.execute(
        &args.key,
        Operation::ReportIntensity(ReportIntensity {
            zone: args.zone,
            mg_per_kwh,
        }),
    )
}

/// Arguments of `mesh30k gov carbon signal`.
#[derive(Args)]
pub(crate) struct SignalArgs {
    /// Country code (ISO 3166 alpha-2).
    region: Region,
    /// Kind of emergency: earthquake, flood, fire, storm, drought, heat or other.
    kind: Disaster,
    /// Duration of the emergency, at most one week.
    #[arg(long, default_value = "24h", value_parser = Span::within(MINUTE_MS, MAX_EMERGENCY_MS))]
    duration: Span,
    /// Withdraw your signal.
    #[arg(long, conflicts_with = "duration")]
    remove: bool,
    /// Key of an oracle.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

fn signal(session: &Session, args: &SignalArgs) -> Result<Output> {
    let now = session.client()?.head()?.time;
    let until = (!args.remove).then(|| now.plus_ms(args.duration.ms));
    let op = SignalEmergency {
        region: args.region,
        kind: args.kind,
        until,
    };
    session.execute(&args.key, Operation::SignalEmergency(op))
}

/// Returns the declarations that wait for the reviewers, each with the command that attests it.
pub(super) fn declarations(session: &Session) -> Result<Output> {
    let rows = session.client()?.call(routes::DECLARATIONS)?;
    let mut out = Output::new(&rows);
    if rows.is_empty() {
        out.line("No declaration waits for the reviewers.");
    }

    let names = session.names();
    for row in &rows {
        let duty = Duty::attest(row, &names.of(&row.account));
        out.line(duty.text);
        out.line(format!("  {}", duty.command));
    }
    Ok(out)
}

/// Returns the active emergencies, and all unexpired signals.
pub(super) fn emergencies(session: &Session) -> Result<Output> {
    let client = session.client()?;
    let rows = client.call(routes::EMERGENCIES)?;
    let mut out = Output::new(&rows);
    let now = client.head()?.time;
    let names = session.names();

    if rows.iter().all(|row| row.until.is_none()) {
        out.line("No emergency is in force.");
    }

    for row in rows {
        let state = match row.until {
            Some(until) => format!("in force until {} ({})", utc(until), from_now(now, until)),
            None => format!(
                "not in force; {} of {} signals",
                row.signals.len(),
                row.needed
            ),
        };
        out.line(format!("{}: {} {state}", row.region, row.kind));
        for (account, until) in &row.signals {
            out.line(format!(
                "  {} signalled it until {}",
                names.of(account),
                utc(*until)
            ));
        }
    }
    Ok(out)
}
