//! `mesh30k carbon`: carbon reports, grid intensity, credits, task purposes, savings and climate emergencies.

mod declare;
mod oracle;
mod purpose;
pub(crate) mod report;
mod saving;
mod worker;

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use mesh30k_api::carbon::{IntensityAnswer, LocalIntensity};
use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_ledger::operation::{Operation, RetireCredits, TransferCredits};
use mesh30k_ledger::query::{IntensityBasis, IntensityInForce};
use mesh30k_ledger::types::{AccountId, CarbonMass, Region, TimeMs};
use mesh30k_terminal::bar;

use self::report::Grouping;
use crate::exit::UsageError;
use crate::files::read_json;
use crate::output::{json, line, or_dash, table};
use crate::session::{NODE_KEY, Session};
use crate::units;
use crate::when::{HOUR_MS, MINUTE_MS, Span};

/// Maximum size of a report file.
const FILE_BYTES_MAX: u64 = 256 * 1_024 * 1_024;

/// Report carbon emissions; manage credits and climate emergencies.
#[derive(Subcommand)]
pub(crate) enum Carbon {
    /// Report energy use, emissions and payments, and check that the funds balance.
    #[command(
        after_help = "Examples:\n  mesh30k carbon report\n  mesh30k carbon report --by purpose --last 24h\n  mesh30k \
                            carbon report --account alice --csv > carbon.csv\n  mesh30k carbon report --file day.json"
    )]
    Report(ReportArgs),
    /// Show the carbon intensity of each country's grid and its source.
    #[command(after_help = "Examples:\n  mesh30k carbon intensity\n  mesh30k carbon intensity US --hourly")]
    Intensity {
        /// Country code (ISO 3166 alpha-2) [default: all countries with oracles or hosts]
        region: Option<Region>,
        /// Show hourly values for the last 24 hours of block time.
        #[arg(long = "hourly")]
        hours: bool,
        /// Show all countries in the built-in table.
        #[arg(long, conflicts_with = "region")]
        all: bool,
    },
    /// Show issued, held and retired carbon credits, and the oracles' intensity reports.
    #[command(after_help = "Example: mesh30k carbon credits")]
    Credits,
    /// Permanently retire carbon credits; they count towards the emissions that your node must offset.
    #[command(after_help = "Example: mesh30k carbon retire 2.5g --key keys/account.key")]
    Retire {
        /// Amount of CO2e, with a unit: t, kg, g, mg or ug.
        amount: CarbonMass,
        /// Key of the account that holds the credits.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Transfer carbon credits to another account.
    #[command(after_help = "Example: mesh30k carbon give 2.5g bob --key keys/account.key")]
    Give {
        /// Amount of CO2e, with a unit: t, kg, g, mg or ug.
        amount: CarbonMass,
        /// Recipient: an address (ftns1...), node:N, a key name or a member name.
        to: String,
        /// Key of the account that holds the credits.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Show a node's declared hardware and the credits that its owner must retire.
    #[command(after_help = "Example: mesh30k carbon worker 2")]
    Worker {
        /// A node ID or a member name.
        node: String,
    },
    /// Declare the embodied carbon of your node's hardware; a share of it is attributed to each task.
    #[command(
        after_help = "Example: mesh30k carbon hardware --embodied 350kg --lifetime 4y --slots 4 --key keys/account.key"
    )]
    Hardware(worker::HardwareArgs),
    /// Declare or attest an account's country, which affects discounts, premiums and priority.
    #[command(subcommand)]
    Region(declare::RegionCommand),
    /// Declare or attest a node's share of renewable energy (on-site or contracted).
    #[command(subcommand)]
    Renewable(declare::RenewableCommand),
    /// List active and proposed climate emergencies, and the compute quota that they have reallocated.
    #[command(after_help = "Example: mesh30k carbon emergency")]
    Emergency,
    /// Signal the start or end of a climate emergency (oracles and guardians only).
    ///
    /// The change takes effect when a quorum of matching signals arrives within one hour.
    #[command(
        after_help = "Examples:\n  mesh30k carbon signal BD flood --duration 48h --key keys/account.key\n  mesh30k carbon signal \
                            BD --lift --key keys/account.key"
    )]
    Signal(oracle::SignalArgs),
    /// Report a grid's carbon intensity (oracles only); the median of at least three reports applies.
    #[command(after_help = "Example: mesh30k carbon report-intensity US 395.2 --key keys/account.key")]
    ReportIntensity(oracle::ReportIntensityArgs),
    /// Declare, reclassify or show the purpose of a task.
    #[command(subcommand)]
    Purpose(purpose::PurposeCommand),
    /// Claim or attest carbon savings against a baseline to earn credits.
    #[command(subcommand)]
    Saving(saving::Saving),
}

/// Arguments of `mesh30k carbon report`.
#[derive(Args)]
pub(crate) struct ReportArgs {
    /// Show one full table, grouped by account, agent, class, country, grid, purpose, sector, method or hour.
    #[arg(long, value_name = "WHAT")]
    by: Option<Grouping>,
    /// Include only tasks requested by this account (an address, node:N, a key name or a member name).
    #[arg(long)]
    account: Option<String>,
    /// Include only this much of the most recent block time, such as 24h.
    #[arg(long, value_name = "DURATION", value_parser = Span::within(MINUTE_MS, 87_600 * HOUR_MS))]
    last: Option<Span>,
    /// Print all rows as CSV.
    #[arg(long, conflicts_with = "by")]
    csv: bool,
    /// Read the report from a file written by `testnet replay --out` instead of from a node.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl Carbon {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Report(args) => report(session, &args),
            Self::Intensity { region, hours, all } => intensity(session, region, hours, all),
            Self::Credits => credits(session),
            Self::Retire { amount, key } => {
                let op = RetireCredits { amount_ug: amount.0 };
                session.done(&key, Operation::RetireCredits(op), "credits retired")
            }
            Self::Give { amount, to, key } => {
                let op = TransferCredits { to: session.account(&to)?, amount_ug: amount.0 };
                session.done(&key, Operation::TransferCredits(op), "credits transferred")
            }
            Self::Worker { node } => worker::show(session, session.node(&node)?),
            Self::Hardware(args) => worker::declare(session, &args),
            Self::Region(command) => command.run(session),
            Self::Renewable(command) => command.run(session),
            Self::Emergency => oracle::emergencies(session),
            Self::Signal(args) => oracle::signal(session, &args),
            Self::ReportIntensity(args) => oracle::report_intensity(session, &args),
            Self::Purpose(command) => command.run(session),
            Self::Saving(command) => command.run(session),
        }
    }
}

fn report(session: &Session, args: &ReportArgs) -> Result<()> {
    let whole = match &args.file {
        Some(path) => read_json(path, FILE_BYTES_MAX, "a report written by `testnet replay carbon --out`")?,
        None => CarbonTotals {
            names: session.members().iter().map(|member| (member.account, member.name.to_string())).collect(),
            members: session.members().iter().map(|member| (member.node, member.name.to_string())).collect(),
            ..CarbonTotals::fetch(&session.client()?)?
        },
    };
    // Reconcile the fund balances against the full report, before rows are filtered by account or time.
    let failures = whole.failures();
    let account = args.account.as_deref().map(|text| find_account(session, &whole, text)).transpose()?;
    let from = args.last.map(|last| TimeMs(whole.time.0.saturating_sub(last.ms)));
    let is_part = account.is_some() || from.is_some();
    let wanted = whole
        .report()
        .only(|key| account.is_none_or(|account| account == key.requester) && from.is_none_or(|from| key.hour >= from));
    let shown = CarbonTotals { uses: wanted.rows().collect(), ..whole };
    if session.wants_json() {
        json(&shown)?;
    } else if args.csv {
        csv(&shown)?;
    } else if let Some(by) = args.by {
        report::table_by(&shown, by, usize::MAX).iter().for_each(line);
    } else if is_part {
        report::part_lines(&shown).iter().for_each(line);
    } else {
        report::lines(&shown).iter().for_each(line);
    }
    if !failures.is_empty() {
        bail!("the report does not balance: {}", failures.join("; "));
    }
    Ok(())
}

fn find_account(session: &Session, accounting: &CarbonTotals, text: &str) -> Result<AccountId> {
    let named = accounting.names.iter().find(|(_, name)| *name == text).map(|(account, _)| *account);
    named.map_or_else(|| session.account(text), Ok)
}

fn csv(accounting: &CarbonTotals) -> Result<()> {
    let mut titles: Option<Vec<String>> = None;
    for row in &accounting.uses {
        let value = serde_json::to_value(row)?;
        let Some(fields) = value.as_object() else { continue };
        if titles.is_none() {
            let names: Vec<String> = fields.keys().cloned().collect();
            line(names.join(","));
            titles = Some(names);
        }
        let plain = |value: &serde_json::Value| match value {
            serde_json::Value::String(text) => text.clone(),
            serde_json::Value::Null => String::new(),
            other => other.to_string(),
        };
        line(fields.values().map(plain).collect::<Vec<_>>().join(","));
    }
    Ok(())
}

fn intensity(session: &Session, region: Option<Region>, hours: bool, all: bool) -> Result<()> {
    let client = session.client()?;
    let query = region.map_or_else(String::new, |region| format!("?region={region}"));
    let mut answer: IntensityAnswer = client.get(&format!("/v1/carbon/intensity{query}"))?;
    if hours {
        return intensity_hours(session, region, &answer);
    }
    if region.is_none() && !all {
        let of_hosts = answer.hosts.clone();
        answer.regions.retain(|row| {
            of_hosts.contains(&row.region)
                || !matches!(row.basis, IntensityBasis::AnnualAverage)
                || row.stale_since.is_some()
        });
    }
    if session.wants_json() {
        return json(&answer);
    }
    let row = |row: &IntensityInForce| {
        let table = row.table_mg_per_kwh.map(units::intensity);
        vec![row.region.to_string(), units::intensity(row.mg_per_kwh), or_dash(table), basis(row, answer.time)]
    };
    line(format!("As of the latest block ({}):", units::utc(answer.time)));
    table(&["country", "g/kWh", "table", "source"], &[1, 2], answer.regions.iter().map(row).collect());
    line(format!("Table: {}.", answer.table_source));
    for row in answer.regions.iter().filter(|row| row.basis == IntensityBasis::Fallback) {
        line(format!(
            "WARNING: {} is not in the intensity table; using the mean of all countries as a FALLBACK.",
            row.region
        ));
    }
    answer.local.as_ref().map_or_else(
        || line("This node has no local intensity source (carbon.source); its receipts use the ledger's value."),
        |own| own_lines(own).iter().for_each(line),
    );
    Ok(())
}

fn basis(row: &IntensityInForce, now: TimeMs) -> String {
    let ago = |at: TimeMs| format!("{} min ago", now.since_ms(at) / 60_000);
    let stale = row.stale_since.map(|at| format!("; the oracles' median from {} is stale", ago(at)));
    let source = match row.basis {
        IntensityBasis::Oracles { reports, updated_at } => {
            format!("live: median of {reports} oracles, {}", ago(updated_at))
        }
        IntensityBasis::AnnualAverage => "annual average".to_owned(),
        IntensityBasis::Fallback => "FALLBACK: mean of all countries".to_owned(),
    };
    source + &stale.unwrap_or_default()
}

fn own_lines(own: &LocalIntensity) -> Vec<String> {
    let head = format!("This node's own source, {} (zone {}):", own.source, own.zone);
    let figure = match (own.mg_per_kwh, &own.fallback) {
        (Some(mg), _) => {
            let estimated = if own.is_estimated { ", estimated by the source" } else { "" };
            let at = or_dash(own.measured_at.map(units::utc));
            format!("  hourly: {} g/kWh for {at}{estimated}; {} readings failed", units::intensity(mg), own.failures)
        }
        (None, why) => {
            let why = why.as_deref().unwrap_or("no reading is available");
            format!("  WARNING: FALLBACK to the ledger's value: {why}; {} readings failed", own.failures)
        }
    };
    vec![head, figure]
}

fn intensity_hours(session: &Session, region: Option<Region>, answer: &IntensityAnswer) -> Result<()> {
    let Some(region) = region else { return Err(UsageError("--hourly requires a country, such as US".into()).into()) };
    let accounting = CarbonTotals::fetch(&session.client()?)?;
    let hour_ms = 3_600_000;
    let last = accounting.time.0 / hour_ms;
    let points: Vec<_> = accounting.intensities.iter().filter(|point| point.region == region).copied().collect();
    if session.wants_json() {
        return json(&points);
    }
    let now = answer.regions.iter().find(|row| row.region == region);
    let table = now.and_then(|row| row.table_mg_per_kwh);
    let most = points.iter().map(|point| point.mg_per_kwh).chain(table).max().unwrap_or(0);
    line(format!("{region}: hourly carbon intensity reported by oracles (UTC, g/kWh)"));
    for hour in last.saturating_sub(23)..=last {
        let time = TimeMs(hour * hour_ms);
        let point = points.iter().find(|point| point.hour == time && point.reports > 0);
        let (mg, source) = match (point, table) {
            (Some(point), _) => (Some(point.mg_per_kwh), format!("live, {} oracles", point.reports)),
            (None, Some(mg)) => {
                (Some(mg), "no reports; the last median applies until stale, then the annual average".to_owned())
            }
            (None, None) => (None, "FALLBACK: mean of all countries".to_owned()),
        };
        let bar = bar(mg.unwrap_or(0), most, 30);
        line(format!(" {} │{bar:<30}│ {:>6}  {source}", units::hour(time), or_dash(mg.map(units::intensity))));
    }
    Ok(())
}

fn credits(session: &Session) -> Result<()> {
    let client = session.client()?;
    let answer = client.credits()?;
    if session.wants_json() {
        return json(&answer);
    }
    let totals = answer.totals;
    let sign = if totals.is_conserved() { "=" } else { "IS NOT" };
    line(format!(
        "Credits issued {} {sign} held {} + retired {} (micrograms {} / {} / {})",
        units::carbon(totals.issued_ug),
        units::carbon(totals.held_ug),
        units::carbon(totals.retired_ug),
        totals.issued_ug,
        totals.held_ug,
        totals.retired_ug
    ));
    let rows = answer.accounts.iter();
    let rows: Vec<_> = rows
        .map(|row| vec![row.account.to_string(), units::carbon(row.held_ug), units::carbon(row.retired_ug)])
        .collect();
    if !rows.is_empty() {
        table(&["account", "held", "retired"], &[1, 2], rows);
    }
    if answer.is_truncated {
        line("The list is truncated; more accounts exist.");
    }
    let status = client.status()?;
    let rows: Vec<_> = answer
        .medians
        .iter()
        .map(|row| {
            let reports: Vec<String> = row.reports.iter().map(|mg| units::intensity(*mg)).collect();
            let age = row.updated_at.map(|at| format!("{} min", status.final_time.since_ms(at) / 60_000));
            let state = if row.is_fresh { "in use" } else { "not used: stale or too few reports" };
            vec![
                row.region.to_string(),
                units::intensity(row.mg_per_kwh),
                or_dash(age),
                state.into(),
                reports.join(" "),
            ]
        })
        .collect();
    if rows.is_empty() {
        line("No oracle has reported a grid intensity yet; annual averages apply.");
    } else {
        table(&["country", "median g/kWh", "age", "state", "reports"], &[1, 2], rows);
    }
    Ok(())
}
