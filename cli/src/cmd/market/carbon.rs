//! `mesh30k market carbon`: carbon reports, grid intensity, credits and declarations.

pub(crate) mod declare;
mod intensity;
mod report;

use anyhow::{Result, anyhow, bail};
use clap::{Args, Subcommand};
use mesh30k_api::routes;
use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_ledger::operation::{Operation, RetireCredits, TransferCredits};
use mesh30k_ledger::types::{CarbonMass, TimeMs};
use serde::Serialize;
use serde_json::{Map, Value};

use self::report::Grouping;
use crate::cmd::task::pending_payments;
use crate::output::note;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::units;
use crate::when::{HOUR_MS, MINUTE_MS, Span};

/// Report carbon emissions; manage credits and declarations.
#[derive(Subcommand)]
pub(crate) enum Carbon {
    /// Report what tasks cost and emitted, by country, purpose and grid, and check that the funds
    /// balance.
    #[command(after_help = "Examples:\n  \
        mesh30k market carbon report\n  \
        mesh30k market carbon report --by day --last 4w\n  \
        mesh30k market carbon report --task 5f0c9a1e\n  \
        mesh30k market carbon report --account alice --csv > carbon.csv")]
    Report(ReportArgs),
    /// Show the carbon intensity of each grid zone, its source, and the state of this node's feeds.
    #[command(after_help = "Examples:\n  \
        mesh30k market carbon intensity\n  \
        mesh30k market carbon intensity US-CAL-CISO --hourly")]
    Intensity(intensity::IntensityArgs),
    /// Permanently retire carbon credits; they offset the carbon charges of your later tasks.
    #[command(after_help = "Example: mesh30k market carbon retire 2.5g --key keys/account.key")]
    Retire {
        /// Amount of CO2e, with a unit: t, kg, g, mg or ug.
        amount: CarbonMass,
        /// Key of the account that holds the credits.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Transfer carbon credits to another account.
    #[command(after_help = "Example: mesh30k market carbon send 2.5g bob --key keys/account.key")]
    Send {
        /// Amount of CO2e, with a unit: t, kg, g, mg or ug.
        amount: CarbonMass,
        /// Recipient: an address (ftns1...), node:N, a key name or a member name.
        to: String,
        /// Key of the account that holds the credits.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Declare your country or task purpose, or your node's grid zone, renewable share or hardware.
    ///
    /// A declaration that gives an advantage takes effect once a majority of the reviewers has
    /// attested it. Hardware and a lower renewable share apply at once, as does every declaration
    /// in a private mesh. Declaring a new country invalidates the attested one.
    #[command(after_help = "Examples:\n  \
        mesh30k market carbon declare region KE --evidence bill.pdf --key alice\n  \
        mesh30k market carbon declare renewable 70% --evidence contract.pdf\n  \
        mesh30k market carbon declare hardware 350kg --lifetime 4y --slots 4")]
    Declare(declare::DeclareArgs),
    /// Show an account's effective and pending declarations, and its carbon credits.
    #[command(after_help = "Example: mesh30k market carbon show alice")]
    Show {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
    /// Show the issued, held and retired carbon credits of all accounts.
    #[command(after_help = "Example: mesh30k market carbon credits")]
    Credits,
}

/// Arguments of `mesh30k market carbon report`.
#[derive(Args)]
pub(crate) struct ReportArgs {
    /// Show one full table, grouped in this way.
    #[arg(long, value_name = "WHAT")]
    by: Option<Grouping>,
    /// Include only tasks requested by this account (an address, node:N, a key name or a member
    /// name).
    #[arg(long)]
    account: Option<String>,
    /// Include only this task; the ID may be abbreviated.
    #[arg(long, value_name = "ID")]
    task: Option<String>,
    /// Include only this much of the most recent block time, such as 24h; it is extended to a whole
    /// hour.
    #[arg(long, value_name = "DURATION", value_parser = Span::within(MINUTE_MS, 87_600 * HOUR_MS))]
    last: Option<Span>,
    /// Print all rows as CSV.
    #[arg(long, conflicts_with = "by")]
    csv: bool,
}

impl Carbon {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Report(args) => report(session, &args),
            Self::Intensity(args) => intensity::intensity(session, &args),
            Self::Retire { amount, key } => {
                let op = RetireCredits {
                    amount_ug: amount.0,
                };
                session.execute(&key, Operation::RetireCredits(op))
            }
            Self::Send { amount, to, key } => {
                let op = TransferCredits {
                    to: session.account(&to)?,
                    amount_ug: amount.0,
                };
                session.execute(&key, Operation::TransferCredits(op))
            }
            Self::Declare(args) => declare::declare(session, &args),
            Self::Show { account } => {
                pending_payments::wait(session);
                declare::show(session, &account)
            }
            Self::Credits => credits(session),
        }
    }
}

/// Loads the report. It has a row per task only for the tasks that `args` asks about.
fn load(session: &Session, args: &ReportArgs) -> Result<CarbonTotals> {
    let prefix = match args.task.as_deref() {
        None if args.by == Some(Grouping::Task) => Some(""),
        given => given,
    };

    pending_payments::wait(session);
    let client = session.client()?;
    let mut totals = match prefix.map(str::to_ascii_lowercase) {
        Some(prefix) => {
            CarbonTotals::fetch_tasks(&client, |id| id.to_string().starts_with(&prefix))?
        }
        None => CarbonTotals::fetch(&client)?,
    };

    if let Some(id) = &args.task {
        match totals
            .report()
            .by(|key| key.task)
            .into_keys()
            .flatten()
            .count()
        {
            0 => bail!(
                "no paid part belongs to task `{id}`; for local or cached parts, see \
                 `mesh30k task show {id}`"
            ),
            1 => {}
            count => bail!("`{id}` is the start of {count} task IDs; give more digits"),
        }
    }

    // A member of a private mesh need not declare a country. Its node's country applies.
    let members = session.members();
    for row in totals
        .uses
        .iter_mut()
        .filter(|row| row.key.requester_region.is_none())
    {
        let member = members
            .iter()
            .find(|member| member.account == row.key.requester);
        row.key.requester_region = member.map(|member| member.region);
    }

    totals.members = members
        .iter()
        .map(|member| (member.node, member.name.to_string()))
        .collect();
    totals.names = session.names().into_map();
    Ok(totals)
}

fn report(session: &Session, args: &ReportArgs) -> Result<Output> {
    let whole = load(session, args)?;
    if whole.is_partial_private_mesh() {
        note(format_args!(
            "The report leaves out all or part of {} blocks that this node lacks. Run it on a \
             member that stays online, or see `mesh30k mesh member list` for the totals of each \
             member.",
            whole.missing_blocks
        ));
    }

    // Reconcile the fund balances against the full report, before rows are filtered.
    let failures = whole.failures();

    let account = args
        .account
        .as_deref()
        .map(|text| session.account(text))
        .transpose()?;
    let from = args
        .last
        .map(|last| TimeMs(whole.time.0.saturating_sub(last.ms) / HOUR_MS * HOUR_MS));
    let is_filtered = account.is_some() || from.is_some() || args.task.is_some();
    let wanted = whole.report().only(|key| {
        account.is_none_or(|account| account == key.requester)
            && from.is_none_or(|from| key.hour >= from)
            && (args.task.is_none() || key.task.is_some())
    });
    let shown = CarbonTotals {
        uses: wanted.rows().collect(),
        ..whole
    };

    let mut out = Output::new(&shown);
    if args.csv {
        out.lines(csv_text(&shown.uses)?.lines());
        out.note(report::source_note());
    } else if let Some(by) = args.by {
        out.lines(report::table_by(&shown, by));
        let explanation = format!("{} {}", report::source_note(), report::TABLE_NOTE);
        out.lines(mesh30k_terminal::wrap(
            &explanation,
            "",
            mesh30k_terminal::columns(),
        ));
    } else if is_filtered {
        out.lines(report::part_lines(&shown, from));
    } else {
        out.lines(report::lines(&shown));
    }

    if !failures.is_empty() {
        out.fail(anyhow!(
            "the report does not balance: {}",
            failures.join("; ")
        ));
    }
    Ok(out)
}

/// Writes one line for each row, below a header. No cell has free text, which a spreadsheet could
/// take for a formula. The `csv` crate cannot serialize flattened structs itself.
fn csv_text(rows: &[impl Serialize]) -> Result<String> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for (index, row) in rows.iter().enumerate() {
        let fields: Map<String, Value> = serde_json::from_value(serde_json::to_value(row)?)?;
        if index == 0 {
            writer.write_record(fields.keys())?;
        }
        writer.write_record(fields.into_values().map(|value| match value {
            Value::String(text) => text,
            Value::Null => String::new(),
            other => other.to_string(),
        }))?;
    }
    Ok(String::from_utf8(writer.into_inner()?)?)
}

fn credits(session: &Session) -> Result<Output> {
    let client = session.client()?;
    let answer = client.call(routes::CARBON_CREDITS)?;
    let mut out = Output::new(&answer);

    let totals = answer.totals;
    let sign = if totals.is_conserved() { "=" } else { "IS NOT" };
    out.line(format!(
        "Credits issued {} {sign} held {} + retired {}",
        units::carbon(totals.issued_ug),
        units::carbon(totals.held_ug),
        units::carbon(totals.retired_ug),
    ));

    let rows = answer.accounts.iter();
    let rows: Vec<_> = rows
        .map(|row| {
            vec![
                row.account.to_string(),
                units::carbon(row.held_ug),
                units::carbon(row.retired_ug),
            ]
        })
        .collect();
    if !rows.is_empty() {
        out.table(&["account", "held", "retired"], &[1, 2], rows);
    }
    if answer.is_truncated {
        out.line("The list is truncated; more accounts exist.");
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn csv_keeps_each_value_in_its_cell() {
        let rows = [json!({"a": "x,\"y\"", "b": null, "c": u64::MAX})];
        assert_eq!(
            csv_text(&rows).unwrap(),
            "a,b,c\n\"x,\"\"y\"\"\",,18446744073709551615\n"
        );
    }
}
