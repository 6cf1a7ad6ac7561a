//! `mesh30k report`: the key figures against their targets.

use anyhow::Result;
use clap::{Args, ValueEnum};
use mesh30k_api::report::{FigurePeriod, FigureReport, FigureRow};
use mesh30k_core::figures::KeyFigure;
use mesh30k_ledger::types::SectorId;
use mesh30k_terminal::grouped;

use crate::output::{json, line, table};
use crate::session::Session;
use crate::units::hour;

#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k report\n  mesh30k report --by day --sector 0")]
pub(crate) struct Report {
    /// The last 24 hours, or the last 30 days.
    #[arg(long, value_enum, default_value_t = By::Hour)]
    by: By,
    /// Only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
}

#[derive(Clone, Copy, ValueEnum)]
enum By {
    Hour,
    Day,
}

impl Report {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (by, span) = match self.by {
            By::Hour => ("hour", "24 hours"),
            By::Day => ("day", "30 days"),
        };
        let mut path = format!("/v1/report?by={by}");
        path.extend(self.sector.map(|sector| format!("&sector={sector}")));
        let report: FigureReport = session.client()?.get(&path)?;
        if session.wants_json() {
            return json(&report);
        }
        let scope = self.sector.map_or_else(|| "The mesh".to_owned(), |sector| format!("Sector {sector}"));
        line(format!("{scope} in the last {span}"));
        if !report.total.silent.is_empty() {
            let nodes: Vec<String> = report.total.silent.iter().map(ToString::to_string).collect();
            line(format!("Incomplete: no answer from node {}; what was counted there is missing.", nodes.join(", ")));
        }
        line("");
        table(&["figure", "is", "target", "verdict", "rests on"], &[1], report.total.rows.iter().map(judged).collect());
        if !report.periods.is_empty() {
            line("");
            let headings = ["UTC", "quorum", "arrival", "foretold", "conflict", "avail.", "cascade", "host", "sector"];
            let rows = report.periods.iter().map(|period| self.period(period));
            table(&headings, &[1, 2, 3, 4, 5, 6, 7, 8], rows.collect());
            line("");
            line("Shares in %; host and sector: their recovery. ! missed, - nothing counted.");
        }
        Ok(())
    }

    fn period(&self, period: &FigurePeriod) -> Vec<String> {
        let name = match self.by {
            By::Hour => format!("{}:00", hour(period.start)),
            By::Day => period.start.date().chars().skip("2026-".len()).collect(),
        };
        let cell = |row: &FigureRow| {
            let mark = if row.met == Some(false) { "!" } else { "" };
            format!("{mark}{}", row.value_text().replace("min", "m").replace([' ', '%'], ""))
        };
        std::iter::once(name).chain(period.rows.iter().map(cell)).collect()
    }
}

fn judged(row: &FigureRow) -> Vec<String> {
    let sample = match row.figure {
        KeyFigure::Quorum | KeyFigure::Cascade => "sector-event",
        KeyFigure::Arrival | KeyFigure::Foretold | KeyFigure::Conflicts => "agent",
        KeyFigure::Availability => "agent-minute",
        KeyFigure::HostRecovery => "return",
        KeyFigure::SectorRecovery => "takeover",
    };
    let basis = match row.samples {
        0 => "nothing counted yet".to_owned(),
        1 => format!("1 {sample}"),
        samples => format!("{} {sample}s", grouped(samples)),
    };
    let verdict = row.met.map_or("-", |is_met| if is_met { "met" } else { "MISSED" });
    vec![row.label.clone(), row.value_text(), row.target_text(), verdict.to_owned(), basis]
}
