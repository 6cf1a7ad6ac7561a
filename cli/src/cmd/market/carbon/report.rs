//! Renders the carbon report as text.

use clap::ValueEnum;
use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_ledger::features::carbon::ESTIMATE_METHOD;
use mesh30k_ledger::query::{CarbonReport, FundCheck, Use, UseKey};
use mesh30k_ledger::types::{Region, TimeMs, Uftns};
use mesh30k_terminal::{bar, columns, grouped, hour, or_dash, percent, table, utc, wrap};

use crate::units::{carbon, energy, intensity};

/// Width of a bar, in columns.
const BAR_COLUMNS: usize = 30;
/// Number of most recent hours in the chart.
const HOURS: usize = 24;
/// Number of accounts listed without `--by`.
const TOP: usize = 8;
/// The tables of the report, each with its title and its maximum number of rows.
const SECTIONS: [(&str, Grouping, usize); 4] = [
    ("By requester's country", Grouping::Country, usize::MAX),
    ("By purpose", Grouping::Purpose, usize::MAX),
    ("By host's grid", Grouping::Grid, usize::MAX),
    ("By account", Grouping::Account, TOP),
];
/// The columns of a table after the first. Those about money are left out if all work was free.
const COLUMNS: [&str; 5] = ["parts", "emitted", "saved", "cost", "waived"];
/// The further columns of a table that `--by` asks for. The last two are left out if all work was
/// free.
const DETAIL_COLUMNS: [&str; 5] = ["energy", "renewable", "live", "credits", "access hosts"];
/// Explains the columns.
pub(super) const TABLE_NOTE: &str = "Emissions are in CO2e, and amounts in FTNS. Saved is the \
    baseline minus the emissions. Renewable and live are shares of the energy: attested \
    renewables, and live grid intensity. Access hosts are the FTNS that went to hosts in \
    vulnerable countries.";
const BASELINE: &str = "the same energy at the annual average intensity of the requester's \
    country, or else of all countries";

/// The dimension by which report rows are grouped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Grouping {
    /// The requesting account.
    Account,
    /// The agent that did the work.
    Agent,
    /// The agent's class.
    Class,
    /// The requester's country.
    Country,
    /// The grid zone that supplied the electricity.
    Grid,
    /// The task's declared purpose.
    Purpose,
    /// The agent's sector.
    Sector,
    /// How the host measured or estimated the energy that it reported.
    Method,
    /// The hour of the payment, in UTC.
    Hour,
    /// The day of the payment, in UTC.
    Day,
    /// The task and its requester.
    Task,
}

impl Grouping {
    fn label(self, accounting: &CarbonTotals, key: &UseKey) -> String {
        match self {
            Self::Account => accounting.name(&key.requester),
            Self::Agent => match accounting.members.get(&key.host) {
                Some(member) => format!("agent {} on {member}", key.agent),
                None => format!(
                    "agent {} ({}, node {}, {})",
                    key.agent, key.class, key.host, key.zone
                ),
            },
            Self::Class => key.class.to_string(),
            Self::Country => region(key.requester_region),
            Self::Grid => key.zone.to_string(),
            Self::Purpose => key.purpose.to_string(),
            Self::Sector => format!("sector {}", key.sector),
            Self::Method => key.method.source().to_owned(),
            Self::Hour => utc(key.hour),
            Self::Day => key.hour.date(),
            Self::Task => {
                let task = match key.task {
                    Some(task) => task.short(),
                    None => "free work".to_owned(),
                };
                format!("{task} of {}", accounting.name(&key.requester))
            }
        }
    }
}

/// States the source and the uncertainty of a total, which may include native jobs.
fn source() -> String {
    format!(
        "{ESTIMATE_METHOD}; native jobs count with the energy that their hosts reported, uncertain \
         by a factor of 1.5 to 10"
    )
}

/// Returns [`source`] as a sentence, for output that has no summary.
pub(super) fn source_note() -> String {
    format!("Energy and emissions are {}.", source())
}

fn region(region: Option<Region>) -> String {
    match region {
        Some(region) if region != Region::UNKNOWN => region.to_string(),
        _ => "unknown".to_owned(),
    }
}

/// Renders the full table of totals by `grouping`.
pub(super) fn table_by(accounting: &CarbonTotals, grouping: Grouping) -> Vec<String> {
    let is_free = is_free(accounting);
    let headings = [
        &COLUMNS[..shown_columns(is_free)],
        &DETAIL_COLUMNS[..shown_columns(is_free)],
    ]
    .concat();
    grouped_table(accounting, grouping, usize::MAX, &headings, |sum| {
        [cells(sum, is_free), detail_cells(sum, is_free)].concat()
    })
}

/// Renders at most `limit` rows. Times are sorted chronologically. Other groupings are sorted by
/// emissions, largest first.
fn grouped_table(
    accounting: &CarbonTotals,
    grouping: Grouping,
    limit: usize,
    headings: &[&str],
    cells: impl Fn(&Use) -> Vec<String>,
) -> Vec<String> {
    let mut sums: Vec<(String, Use)> = accounting
        .report()
        .by(|key| grouping.label(accounting, key))
        .into_iter()
        .collect();
    if !matches!(grouping, Grouping::Hour | Grouping::Day) {
        sums.sort_by(|(a, one), (b, two)| two.carbon_ug.cmp(&one.carbon_ug).then(a.cmp(b)));
    }

    let all = sums.len();
    let rows = sums
        .into_iter()
        .take(limit)
        .map(|(label, sum)| [vec![label], cells(&sum)].concat())
        .collect();

    let name = format!("{grouping:?}").to_lowercase();
    let numbers: Vec<usize> = (1..=headings.len()).collect();
    let mut lines = table(&[&[name.as_str()], headings].concat(), &numbers, rows);
    if all > limit {
        lines.push(format!(" and {} more; see --by {name}", all - limit));
    }
    lines
}

/// Returns whether the report is about a private mesh in which no work was paid.
fn is_free(accounting: &CarbonTotals) -> bool {
    !accounting.members.is_empty()
        && accounting
            .uses
            .iter()
            .all(|row| row.figures.total_uftns == 0)
}

const fn shown_columns(is_free: bool) -> usize {
    if is_free { 3 } else { 5 }
}

fn amount(uftns: u64) -> String {
    Uftns(uftns).to_string().replace(" FTNS", "")
}

/// Returns the values of [`COLUMNS`].
fn cells(sum: &Use, is_free: bool) -> Vec<String> {
    let unmetered = if sum.unmetered_parts > 0 {
        format!(" ({} unmetered)", grouped(sum.unmetered_parts))
    } else {
        String::new()
    };
    let cells = [
        grouped(sum.parts) + &unmetered,
        estimate(sum, carbon(sum.carbon_ug)),
        estimate(sum, saved(sum)),
        amount(sum.total_uftns),
        amount(sum.waived_premium_uftns),
    ];
    cells[..shown_columns(is_free)].to_vec()
}

/// Returns the values of [`DETAIL_COLUMNS`].
fn detail_cells(sum: &Use, is_free: bool) -> Vec<String> {
    let cells = [
        estimate(sum, energy(sum.energy_mj)),
        percent(sum.renewable_mj, sum.energy_mj),
        percent(sum.live_mj, sum.energy_mj),
        carbon(sum.credits_ug),
        amount(sum.access_hosts_uftns),
    ];
    cells[..shown_columns(is_free)].to_vec()
}

/// Returns `text`, unless no part was metered. A zero would then claim that the work emitted
/// nothing.
fn estimate(sum: &Use, text: String) -> String {
    if sum.unmetered_parts == sum.parts {
        "unknown".to_owned()
    } else {
        text
    }
}

fn saved(sum: &Use) -> String {
    format!(
        "{}{}",
        if sum.avoided_ug() < 0 { "-" } else { "" },
        carbon(sum.baseline_ug.abs_diff(sum.carbon_ug))
    )
}

/// Renders the full report, including the balance of the carbon pool.
pub(super) fn lines(accounting: &CarbonTotals) -> Vec<String> {
    let mut lines = part_lines(accounting, None);
    let failures = accounting.failures();
    // A private mesh does not use the funds.
    if failures.is_empty() && !accounting.members.is_empty() {
        return lines;
    }

    let uncovered_uftns = accounting.report().total().uncovered_uftns;
    section(
        &mut lines,
        "Carbon pool (uFTNS)",
        carbon_pool(accounting.carbon_pool(), uncovered_uftns),
    );

    if failures.is_empty() {
        lines.push("The carbon pool, all prices and the total supply balance exactly.".to_owned());
    }
    lines.extend(
        failures
            .into_iter()
            .map(|failure| format!("DOES NOT BALANCE: {failure}")),
    );
    lines
}

fn counted(count: u64, what: &str) -> String {
    format!(
        "{} {what}{}",
        grouped(count),
        if count == 1 { "" } else { "s" }
    )
}

/// Renders the report without the fund balances, which cannot be filtered. The totals come first,
/// and their sources last. A report on one task has no tables. `since` is the start of the period,
/// unless that is the genesis.
pub(super) fn part_lines(accounting: &CarbonTotals, since: Option<TimeMs>) -> Vec<String> {
    let report = accounting.report();
    let total = report.total();
    let is_free = is_free(accounting);

    let parts = counted(total.parts, "part");
    let accounts = counted(report.by(|key| key.requester).len() as u64, "account");
    let since = since.map_or_else(|| "the genesis".to_owned(), utc);
    let head = format!(
        "{parts} for {accounts}, from {since} to {} (block {}).",
        utc(accounting.time),
        accounting.height
    );
    let mut lines = wrap(&head, "", columns());

    if report.is_empty() {
        lines.push(format!(
            "No {}tasks found; run one with `mesh30k run`.",
            if is_free { "" } else { "paid " }
        ));
        return lines;
    }

    lines.extend(facts(totals(&total, is_free)));
    if report.rows().all(|row| row.key.task.is_none()) {
        let headings = &COLUMNS[..shown_columns(is_free)];
        for (title, grouping, limit) in SECTIONS {
            section(
                &mut lines,
                title,
                grouped_table(accounting, grouping, limit, headings, |sum| {
                    cells(sum, is_free)
                }),
            );
        }
        section(
            &mut lines,
            "By hour (UTC): emitted, saved, mean grid intensity",
            hours(accounting),
        );
    }

    section(
        &mut lines,
        "Sources and uncertainty",
        facts(details(&report, is_free)),
    );
    lines
}

/// Returns what the work cost and emitted.
fn totals(sum: &Use, is_free: bool) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    if !is_free {
        rows.push((
            "cost",
            format!("{}, without transaction fees", Uftns(sum.total_uftns)),
        ));
    }

    if sum.unmetered_parts < sum.parts {
        rows.push(("emitted", emitted(sum)));
        rows.push(("saved", format!("{} CO2e by clean placement", saved(sum))));
    }
    if !is_free {
        rows.push((
            "waived",
            format!(
                "{} for vulnerable countries",
                Uftns(sum.waived_premium_uftns)
            ),
        ));
    }

    if sum.unmetered_parts > 0 {
        let parts = counted(sum.unmetered_parts, "part");
        rows.push((
            "unmetered",
            format!(
                "{parts} without fuel, tokens or CPU time; their emissions are unknown and not \
                 included"
            ),
        ));
    }
    rows
}

fn emitted(sum: &Use) -> String {
    let total = format!("an estimated {} CO2e", carbon(sum.carbon_ug));
    if sum.extra_carbon_ug == 0 {
        return total;
    }
    format!(
        "{total}, of which {} to verify, retry or hedge parts",
        carbon(sum.extra_carbon_ug)
    )
}

/// Says where the figures come from.
fn details(report: &CarbonReport, is_free: bool) -> Vec<(&'static str, String)> {
    let sum = &report.total();
    let share = |mj| percent(mj, sum.energy_mj);
    let mut rows = Vec::new();

    if let Some(sci_ug) = sum.sci_ug_per_part() {
        let annual_mj = sum
            .energy_mj
            .saturating_sub(sum.live_mj)
            .saturating_sub(sum.fallback_mj);
        let [live, annual, fallback] = [sum.live_mj, annual_mj, sum.fallback_mj].map(share);
        let embodied = if sum.embodied_ug > 0 {
            "includes declared hardware"
        } else {
            "no host has declared its hardware"
        };

        rows = vec![
            ("energy", format!("{}, {}", energy(sum.energy_mj), source())),
            (
                "baseline",
                format!(
                    "{} CO2e: {BASELINE}; saved is the baseline minus the emissions",
                    carbon(sum.baseline_ug)
                ),
            ),
            (
                "parts",
                "calls to another node's model are recorded in batches, and each batch counts as \
                 one part"
                    .to_owned(),
            ),
            (
                "omitted",
                "runs that ended after their task's last result; `mesh30k task show` counts them"
                    .to_owned(),
            ),
            (
                "intensity",
                format!("{live} live, {annual} annual average, {fallback} fallback"),
            ),
            (
                "renewable",
                format!(
                    "{} of the energy is attested as on-site or contracted",
                    share(sum.renewable_mj)
                ),
            ),
            (
                "location",
                format!(
                    "{} of the energy was used in an attested location",
                    share(sum.attested_mj)
                ),
            ),
            (
                "SCI",
                format!(
                    "{} CO2e per part (Software Carbon Intensity); {embodied}",
                    carbon(sci_ug)
                ),
            ),
        ];
    }

    for (method, part) in report.by(|key| key.method) {
        rows.push((
            "by hosts",
            format!(
                "{} {}; unverified",
                energy(part.reported_mj),
                method.describe()
            ),
        ));
    }

    if !is_free {
        let credits = format!(
            "{} issued, {} offset by retired credits",
            carbon(sum.credits_ug),
            carbon(sum.offset_ug)
        );
        let vulnerable = format!(
            "the countries on the access list; the waived premiums use the current rate, and their \
             hosts earned {}",
            Uftns(sum.access_hosts_uftns)
        );
        rows.extend([("credits", credits), ("vulnerable", vulnerable)]);
    }
    rows
}

/// Renders names and values. Long values wrap below the value.
fn facts(rows: Vec<(&str, String)>) -> Vec<String> {
    let fact = |(name, value): (&str, String)| {
        let wrapped = wrap(&value, "", columns().saturating_sub(13));
        let names = std::iter::once(name).chain(std::iter::repeat(""));
        names
            .zip(wrapped)
            .map(|(name, text)| format!(" {name:<12}{text}"))
            .collect::<Vec<_>>()
    };
    rows.into_iter().flat_map(fact).collect()
}

fn section(lines: &mut Vec<String>, title: &str, content: Vec<String>) {
    lines.push(String::new());
    lines.push(title.to_owned());
    lines.extend(content);
}

fn hours(accounting: &CarbonTotals) -> Vec<String> {
    let by_hour: Vec<(TimeMs, Use)> = accounting.report().by(|key| key.hour).into_iter().collect();
    let shown = by_hour
        .get(by_hour.len().saturating_sub(HOURS)..)
        .unwrap_or_default();
    let most = shown
        .iter()
        .map(|(_, sum)| sum.carbon_ug)
        .max()
        .unwrap_or(0);

    let lines = shown.iter().map(|(time, sum)| {
        format!(
            " {} │{:<width$}│ {:>9} {:>10} {:>6} g/kWh",
            hour(*time),
            bar(sum.carbon_ug, most, BAR_COLUMNS),
            estimate(sum, carbon(sum.carbon_ug)),
            estimate(sum, saved(sum)),
            or_dash(sum.mean_mg_per_kwh().map(intensity)),
            width = BAR_COLUMNS
        )
    });
    lines.collect()
}

fn carbon_pool(pool: FundCheck, uncovered_uftns: u64) -> Vec<String> {
    let FundCheck {
        opening_uftns,
        in_uftns,
        out_uftns,
        held_uftns,
    } = pool;
    let sign = if pool.balances() { "=" } else { "IS NOT" };
    let most_uftns = in_uftns.max(out_uftns);

    let mut lines = vec![format!(
        " carbon pool: {} + {} (carbon charges) - {} (climate awards) {sign} {}",
        grouped(opening_uftns),
        grouped(in_uftns),
        grouped(out_uftns),
        grouped(held_uftns)
    )];

    if in_uftns > 0 {
        lines.push(format!("   in  {}", bar(in_uftns, most_uftns, BAR_COLUMNS)));
        lines.push(format!(
            "   out {} {} of inflow",
            bar(out_uftns, most_uftns, BAR_COLUMNS),
            percent(out_uftns, in_uftns)
        ));
    }

    if uncovered_uftns > 0 {
        lines.push(format!(
            " Charges not covered by a reserve: {} uFTNS.",
            grouped(uncovered_uftns)
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmetered_work_is_unknown_not_zero() {
        let sum = Use {
            parts: 2,
            unmetered_parts: 2,
            reported_mj: 900,
            ..Use::default()
        };
        assert_eq!(cells(&sum, true), ["2 (2 unmetered)", "unknown", "unknown"]);
        assert_eq!(detail_cells(&sum, true), ["unknown", "-", "-"]);
        assert_eq!(
            totals(&sum, true)
                .iter()
                .map(|(name, _)| *name)
                .collect::<Vec<_>>(),
            ["unmetered"]
        );
    }

    #[test]
    fn verification_can_outweigh_a_cleaner_grid() {
        let sum = Use {
            parts: 1,
            energy_mj: 8_000,
            carbon_ug: 4_500,
            extra_carbon_ug: 2_500,
            baseline_ug: 2_500,
            ..Use::default()
        };
        let rows = std::collections::BTreeMap::from_iter(totals(&sum, true));
        assert_eq!(
            rows["emitted"],
            "an estimated 4.5 mg CO2e, of which 2.5 mg to verify, retry or hedge parts"
        );
        assert_eq!(rows["saved"], "-2.0 mg CO2e by clean placement");
    }

    #[test]
    fn pool_has_a_chart_only_after_an_inflow() {
        let pool = |in_uftns| {
            carbon_pool(
                FundCheck {
                    opening_uftns: 0,
                    in_uftns,
                    out_uftns: 0,
                    held_uftns: in_uftns,
                },
                0,
            )
        };
        assert_eq!(
            pool(0),
            [" carbon pool: 0 + 0 (carbon charges) - 0 (climate awards) = 0"]
        );
        assert!(pool(5)[2].ends_with("0.0 % of inflow"), "{:?}", pool(5));
    }

    #[test]
    fn dirtier_grid_saves_a_negative_amount() {
        let sum = Use {
            parts: 1,
            energy_mj: 8_000,
            renewable_mj: 2_000,
            carbon_ug: 3_000,
            baseline_ug: 500,
            ..Use::default()
        };
        assert_eq!(cells(&sum, true)[1..], ["3.0 mg", "-2.5 mg"]);
        assert_eq!(detail_cells(&sum, true)[..2], ["8.0 J", "25.0 %"]);
    }
}
