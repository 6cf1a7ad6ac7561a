//! `mesh30k mesh report`: compares service-level indicators (SLIs) with their objectives (SLOs).

use anyhow::Result;
use clap::{Args, ValueEnum};
use mesh30k_api::report::{SliParams, SliPeriod, SliRow};
use mesh30k_api::routes;
use mesh30k_ledger::types::{SectorId, SpanMs};
use mesh30k_membership_core::sli::{Granularity, Sli};
use mesh30k_membership_core::work::WorkCounts;
use mesh30k_terminal::{count, grouped, hour, millis, or_dash};

use crate::render::Output;
use crate::session::Session;

#[derive(Args)]
#[command(
    after_help = "Examples:\n  mesh30k mesh report\n  mesh30k mesh report --by day --sector 0"
)]
pub(crate) struct Report {
    /// Report by hour for the last 24 hours, or by day for the last 30 days.
    #[arg(long, value_enum, default_value_t = By::Hour)]
    by: By,
    /// Report only on this sector.
    #[arg(long)]
    sector: Option<SectorId>,
}

#[derive(Clone, Copy, ValueEnum)]
enum By {
    Hour,
    Day,
}

impl Report {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let (by, span) = match self.by {
            By::Hour => (Granularity::Hour, "24 hours"),
            By::Day => (Granularity::Day, "30 days"),
        };
        let query = SliParams {
            by,
            sector: self.sector,
        };
        let report = session.client()?.call(routes::REPORT.query(&query))?;

        let mut out = Output::new(&report);
        let scope = match self.sector {
            Some(sector) => format!("Sector {sector}"),
            None => "The mesh".to_owned(),
        };
        out.line(format!("{scope} in the last {span}"));
        if !report.total.unresponsive.is_empty() {
            let nodes: Vec<String> = report
                .total
                .unresponsive
                .iter()
                .map(ToString::to_string)
                .collect();
            out.line(format!(
                "Incomplete: no response from node {}; its data is missing.",
                nodes.join(", ")
            ));
        }

        out.line("");
        out.table(
            &["work", "started", "failed", "mean wait on the host"],
            &[1, 2, 3],
            vec![
                work("jobs", report.total.jobs),
                work("model calls", report.total.model_calls),
            ],
        );

        out.line("");
        out.table(
            &["SLI", "value", "SLO", "result", "samples"],
            &[1],
            report.total.rows.iter().map(sli_cells).collect(),
        );
        out.line("Only events that reached a coordinator count. A silent agent counts as a miss.");
        if report.total.has_coordinator_outage() {
            out.line(
                "A coordinator failed over or restarted. Any events in that time are missing.",
            );
        }
        if report.total.emulated > 0 {
            out.line(format!(
                "Arrival samples from emulated agents: {}.",
                grouped(report.total.emulated)
            ));
        }

        if let Some(own) = report.own_actions {
            out.line("");
            out.line(format!(
                "This node started {}. From dispatch until it knew, at p95:",
                count(own.actions as usize, "event")
            ));
            out.line(format!(
                "95 % ready: {}  95 % acted: {}",
                time_to_milestone(own.ready_after_p95_us),
                time_to_milestone(own.acted_after_p95_us)
            ));
        }

        if !report.periods.is_empty() {
            out.line("");
            let headings = [
                "UTC",
                "quorum",
                "arrival",
                "predicted",
                "conflict",
                "avail.",
                "cascade",
                "host",
                "sector",
            ];
            let rows = report.periods.iter().map(|period| self.period(period));
            out.table(&headings, &[1, 2, 3, 4, 5, 6, 7, 8], rows.collect());
            out.line("");
            out.line("Shares in %; host, sector: recovery time; ! SLO missed; - no data.");
        }
        Ok(out)
    }

    fn period(&self, period: &SliPeriod) -> Vec<String> {
        let name = match self.by {
            By::Hour => format!("{}:00", hour(period.start)),
            By::Day => period.start.date().chars().skip("2026-".len()).collect(),
        };
        let cell = |row: &SliRow| {
            let mark = if row.met == Some(false) { "!" } else { "" };
            format!(
                "{mark}{}",
                row.value_text().replace("min", "m").replace([' ', '%'], "")
            )
        };
        std::iter::once(name)
            .chain(period.rows.iter().map(cell))
            .collect()
    }
}

fn time_to_milestone(after_us: Option<u64>) -> String {
    match after_us {
        Some(after_us) => millis(after_us),
        None => "not reached".to_owned(),
    }
}

fn work(kind: &str, counts: WorkCounts) -> Vec<String> {
    vec![
        kind.to_owned(),
        grouped(counts.started),
        grouped(counts.failed),
        or_dash(counts.mean_wait_ms().map(SpanMs)),
    ]
}

fn sli_cells(row: &SliRow) -> Vec<String> {
    let sample = match row.sli {
        Sli::Quorum | Sli::Cascade => "sector-event",
        Sli::Arrival | Sli::Predicted | Sli::Conflicts => "agent",
        Sli::Availability => "agent-minute",
        Sli::HostRecovery => "recovery case",
        Sli::SectorRecovery => "takeover",
    };
    let basis = match row.samples {
        0 => "no data yet".to_owned(),
        1 => format!("1 {sample}"),
        samples => format!("{} {sample}s", grouped(samples)),
    };
    let verdict = match row.met {
        Some(true) => "met",
        Some(false) => "MISSED",
        None => "-",
    };

    vec![
        row.label.clone(),
        row.value_text(),
        row.target_text(),
        verdict.to_owned(),
        basis,
    ]
}
