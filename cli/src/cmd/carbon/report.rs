//! Renders the carbon report as text.

use std::str::FromStr;

use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::query::{FundCheck, Use, UseKey};
use mesh30k_ledger::types::{Region, TimeMs};
use mesh30k_terminal::{bar, columns, grouped, percent, table, wrap};

use crate::units::{carbon, energy, ftns, hour, intensity, utc};

/// Width of a bar, in columns.
const BAR_COLUMNS: usize = 40;
/// Number of most recent hours in the chart.
const HOURS: usize = 24;
/// Number of accounts and agents listed without `--by`.
const TOP: usize = 8;
/// The tables of the report, each with its title and its maximum number of rows.
const SECTIONS: [(&str, Grouping, usize); 7] = [
    ("By requester's country (amounts in FTNS)", Grouping::Country, usize::MAX),
    ("Accounts", Grouping::Account, TOP),
    ("By purpose", Grouping::Purpose, usize::MAX),
    ("By grid", Grouping::Grid, usize::MAX),
    ("By agent class", Grouping::Class, usize::MAX),
    ("Agents", Grouping::Agent, TOP),
    ("By energy measurement method, as stated in receipts", Grouping::Method, usize::MAX),
];

/// The dimension by which report rows are grouped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grouping {
    /// The requesting account.
    Account,
    /// The agent that did the work.
    Agent,
    /// The agent's class.
    Class,
    /// The requester's country.
    Country,
    /// The country whose grid supplied the electricity.
    Grid,
    Purpose,
    /// The agent's sector.
    Sector,
    /// The method used to measure energy.
    Method,
    Hour,
}

impl Grouping {
    const ALL: [(Self, &str); 9] = [
        (Self::Account, "account"),
        (Self::Agent, "agent"),
        (Self::Class, "class"),
        (Self::Country, "country"),
        (Self::Grid, "grid"),
        (Self::Purpose, "purpose"),
        (Self::Sector, "sector"),
        (Self::Method, "method"),
        (Self::Hour, "hour"),
    ];

    fn heading(self) -> &'static str {
        Self::ALL.iter().find(|(grouping, _)| *grouping == self).map_or("", |(_, name)| name)
    }

    fn label(self, accounting: &CarbonTotals, key: &UseKey) -> String {
        match self {
            Self::Account => accounting.name(&key.requester),
            Self::Agent => match accounting.members.get(&key.host) {
                Some(member) => format!("agent {} on {member}", key.agent),
                None => format!("agent {} ({}, node {}, {})", key.agent, key.class, key.host, region(key.host_region)),
            },
            Self::Class => key.class.to_string(),
            Self::Country => region(key.requester_region),
            Self::Grid => region(key.host_region),
            Self::Purpose => key.purpose.to_string(),
            Self::Sector => format!("sector {}", key.sector),
            Self::Method => method(key.method).to_owned(),
            Self::Hour => utc(key.hour),
        }
    }
}

impl FromStr for Grouping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = || Self::ALL.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(", ");
        let found = Self::ALL.iter().find(|(_, name)| *name == text).map(|(grouping, _)| *grouping);
        found.ok_or_else(|| format!("`{text}` is not one of {}", names()))
    }
}

fn region(region: Option<Region>) -> String {
    region.map_or_else(|| "unknown".to_owned(), |region| region.to_string())
}

const fn method(method: EnergyMethod) -> &'static str {
    match method {
        EnergyMethod::Rapl => "CPU energy counter (RAPL)",
        EnergyMethod::Fuel => "metered fuel, calibrated",
        EnergyMethod::ClassDefault => "default power of the class",
    }
}

/// Renders a table of totals by `grouping`, with at most `limit` rows. Hours are sorted chronologically. Other
/// groupings are sorted by carbon footprint, largest first.
pub(crate) fn table_by(accounting: &CarbonTotals, grouping: Grouping, limit: usize) -> Vec<String> {
    let mut sums: Vec<(String, Use)> =
        accounting.report().by(|key| grouping.label(accounting, key)).into_iter().collect();
    if grouping != Grouping::Hour {
        sums.sort_by(|(a, one), (b, two)| two.carbon_ug.cmp(&one.carbon_ug).then(a.cmp(b)));
    }
    let all = sums.len();
    // The last five columns are amounts of money.
    let width = if sums.iter().all(|(_, sum)| sum.base_uftns == 0 && sum.total_uftns == 0) { 5 } else { 10 };
    let rows = sums.into_iter().take(limit).map(|(label, sum)| row(label, &sum)[..width].to_vec()).collect();
    let headings =
        [grouping.heading(), "parts", "energy", "CO2e", "SCI", "carbon", "premium", "discount", "green", "paid"];
    let mut lines = table(&headings[..width], &[1, 2, 3, 4, 5, 6, 7, 8, 9][..width - 1], rows);
    if all > limit {
        lines.push(format!(" and {} more; see --by {}", all - limit, grouping.heading()));
    }
    lines
}

fn row(label: String, sum: &Use) -> Vec<String> {
    vec![
        label,
        grouped(sum.parts),
        energy(sum.energy_mj),
        carbon(sum.carbon_ug),
        sum.sci_ug_per_part().map_or_else(|| "-".to_owned(), carbon),
        ftns(sum.carbon_uftns),
        ftns(sum.premium_uftns),
        ftns(sum.discount_uftns),
        ftns(sum.green_uftns),
        ftns(sum.total_uftns),
    ]
}

/// Renders the full report, including the balances of the carbon pool and the access fund.
pub(crate) fn lines(accounting: &CarbonTotals) -> Vec<String> {
    let mut lines = part_lines(accounting);
    let failures = accounting.failures();
    // A private mesh does not use the funds.
    if failures.is_empty() && !accounting.members.is_empty() {
        return lines;
    }
    section(&mut lines, "Fund balances (uFTNS)", funds(accounting));
    if failures.is_empty() {
        lines.push("Both funds, all prices and the total supply balance exactly.".to_owned());
    }
    lines.extend(failures.into_iter().map(|failure| format!("DOES NOT BALANCE: {failure}")));
    lines
}

fn counted(count: u64, what: &str) -> String {
    format!("{} {what}{}", grouped(count), if count == 1 { "" } else { "s" })
}

/// Renders the report without the fund balances, which cannot be filtered by account or time.
pub(crate) fn part_lines(accounting: &CarbonTotals) -> Vec<String> {
    let report = accounting.report();
    let total = report.total();
    let mut lines = Vec::new();
    let (agents, requesters) = (report.by(|key| key.agent).len(), report.by(|key| key.requester).len());
    let is_private = !accounting.members.is_empty();
    let is_free = is_private && total.total_uftns == 0;
    let paid = if is_free { String::new() } else { format!(", paid {} FTNS", ftns(total.total_uftns)) };
    lines.extend(wrap(
        &format!(
            "Up to block {} ({}): {} of tasks by {} for {}. Energy {}, footprint {} CO2e{paid}.",
            accounting.height,
            utc(accounting.time),
            counted(total.parts, "part"),
            counted(agents as u64, "agent"),
            counted(requesters as u64, "account"),
            energy(total.energy_mj),
            carbon(total.carbon_ug)
        ),
        "",
        columns(),
    ));
    if total.avoided_ug > 0 {
        lines.push(format!("On-site and contracted renewable energy avoided {} CO2e.", carbon(total.avoided_ug)));
    }
    if report.is_empty() {
        lines.push(format!("No {}tasks yet; run one with `mesh30k task run`.", if is_private { "" } else { "paid " }));
    } else {
        section(&mut lines, "By hour: footprint, energy, mean grid intensity", hours(accounting));
        for (title, grouping, limit) in SECTIONS {
            if !is_private || matches!(grouping, Grouping::Account | Grouping::Grid | Grouping::Agent) {
                section(&mut lines, title, table_by(accounting, grouping, limit));
            }
        }
        let sci = total.sci_ug_per_part().map_or_else(|| "-".to_owned(), carbon);
        let text = format!(
            "Software Carbon Intensity, SCI = (E x I + M) per R, where R is one task part: {sci} CO2e. E is \
             the energy used, and I is the location-based carbon intensity. The result is a lower bound: it \
             omits embodied carbon (M), which no host has declared."
        );
        lines.push(String::new());
        lines.extend(wrap(&text, "", columns()));
    }
    lines
}

fn section(lines: &mut Vec<String>, title: &str, content: Vec<String>) {
    lines.push(String::new());
    lines.push(title.to_owned());
    lines.extend(content);
}

fn hours(accounting: &CarbonTotals) -> Vec<String> {
    let by: Vec<(TimeMs, Use)> = accounting.report().by(|key| key.hour).into_iter().collect();
    let shown = by.get(by.len().saturating_sub(HOURS)..).unwrap_or_default();
    let most = shown.iter().map(|(_, sum)| sum.carbon_ug).max().unwrap_or(0);
    let line = |(time, sum): &(TimeMs, Use)| {
        format!(
            " {} │{:<width$}│ {:>9} {:>10} {:>6} g/kWh",
            hour(*time),
            bar(sum.carbon_ug, most, BAR_COLUMNS),
            carbon(sum.carbon_ug),
            energy(sum.energy_mj),
            sum.mean_mg_per_kwh().map_or_else(|| "-".to_owned(), intensity),
            width = BAR_COLUMNS
        )
    };
    shown.iter().map(line).collect()
}

fn funds(accounting: &CarbonTotals) -> Vec<String> {
    let (pool, access) = accounting.funds();
    let row = |name: &str, from: &str, to: &str, fund: FundCheck| {
        let FundCheck { opening_uftns, in_uftns, out_uftns, held_uftns } = fund;
        let sign = if fund.balances() { "=" } else { "IS NOT" };
        vec![
            format!(
                " {name}: {} + {} ({from}) - {} ({to}) {sign} {}",
                grouped(opening_uftns),
                grouped(in_uftns),
                grouped(out_uftns),
                grouped(held_uftns)
            ),
            format!("   in  {}", bar(in_uftns, in_uftns.max(out_uftns), BAR_COLUMNS)),
            format!(
                "   out {} {} of inflow",
                bar(out_uftns, in_uftns.max(out_uftns), BAR_COLUMNS),
                percent(out_uftns, in_uftns)
            ),
        ]
    };
    let mut lines = row("carbon pool", "carbon charges, credits owed", "green discounts", pool);
    lines.extend(row("access fund", "premiums", "access discounts", access));
    let total = accounting.report().total();
    if total.unfunded_uftns > 0 {
        lines.push(format!(" Discounts the funds could not pay: {} uFTNS.", grouped(total.unfunded_uftns)));
    }
    if total.uncovered_uftns > 0 {
        lines.push(format!(" Charges not covered by a reserve: {} uFTNS.", grouped(total.uncovered_uftns)));
    }
    lines
}
