//! `mesh30k gov suggest`: the metrics that the node watches, and its draft proposal if one has
//! worsened.

use anyhow::{Result, bail};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::tuning::{DayRow, Draft, WatchedMetric};
use mesh30k_ledger::features::governance::{Canary, ProposalKind};
use mesh30k_terminal::{count, or_dash};
use mesh30k_text::CommandLine;

use super::proposing::Details;
use crate::exit::RefusedError;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Number of days in the table of evidence: the longest regression, and a week before it.
const DAYS_SHOWN: usize = 14;

/// Arguments of `mesh30k gov suggest`.
#[derive(Args)]
pub(crate) struct SuggestArgs {
    /// Submit the draft as a proposal.
    #[arg(long)]
    submit: bool,
    /// Key that submits the proposal and pays the deposit.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

impl SuggestArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let suggestions = session.client()?.call(routes::SUGGESTIONS)?;
        if self.submit {
            return submit(session, suggestions.draft, self.key);
        }

        let mut out = Output::new(&suggestions);
        let rows = suggestions
            .metrics
            .iter()
            .map(|watched| metric_row(watched, suggestions.days_needed));
        out.table(&["metric", "last day", "state"], &[1], rows.collect());
        out.line("");

        let Some(draft) = &suggestions.draft else {
            let has_worsened = suggestions
                .metrics
                .iter()
                .any(|watched| watched.regression.is_some());
            out.line(format!(
                "no suggestion{}",
                if has_worsened {
                    ": the tunable parameters are at their limits"
                } else {
                    ""
                }
            ));
            return Ok(out);
        };

        for watched in suggestions
            .metrics
            .iter()
            .filter(|watched| watched.metric == draft.metric)
        {
            write_days(&mut out, watched);
        }
        out.line("");
        out.line(&draft.description);
        out.line(format!("Suggestion: {}", draft.title));

        if let Some(id) = draft.proposed_as {
            out.line(format!(
                "Proposal {id} already tries this; see `mesh30k gov show {id}`."
            ));
            return Ok(out);
        }

        out.line("");
        out.lines(command(draft, &self.key));
        out.hint(
            "To submit this draft unchanged, add --submit. First check `mesh30k status` for failed \
             hosts.",
        );
        Ok(out)
    }
}

fn submit(session: &Session, draft: Option<Draft>, key: String) -> Result<Output> {
    match draft {
        None => bail!(RefusedError(
            "the node has no suggestion; run `mesh30k gov suggest` to see its metrics".into()
        )),
        Some(Draft {
            proposed_as: Some(id),
            ..
        }) => {
            bail!(RefusedError(format!(
                "proposal {id} already tries this change; see `mesh30k gov show {id}`"
            )))
        }
        Some(Draft {
            title,
            description,
            kind,
            ..
        }) => Details::described(description, key).open(session, title, kind),
    }
}

fn metric_row(
    WatchedMetric {
        metric,
        days,
        regression,
    }: &WatchedMetric,
    days_needed: usize,
) -> Vec<String> {
    let state = match regression {
        Some(worse) => {
            format!(
                "worse for {}; it was {}",
                count(worse.recent_days, "day"),
                metric.format_value(worse.baseline)
            )
        }
        None if days.len() < days_needed => format!(
            "has {} of the {days_needed} days of data needed",
            days.len()
        ),
        None => format!("no significant regression in {}", count(days.len(), "day")),
    };

    vec![
        metric.to_string(),
        or_dash(
            days.last()
                .map(|day| metric.format_value(day.measurement.value)),
        ),
        state,
    ]
}

fn write_days(
    out: &mut Output,
    WatchedMetric {
        metric,
        days,
        regression,
    }: &WatchedMetric,
) {
    let first_worse = days
        .len()
        .saturating_sub(regression.as_ref().map_or(0, |worse| worse.recent_days));
    let shown = days
        .iter()
        .enumerate()
        .skip(days.len().saturating_sub(DAYS_SHOWN));

    let rows = shown.map(|(at, DayRow { start, measurement })| {
        let window = if at < first_worse {
            "baseline"
        } else {
            "worse"
        };
        vec![
            start.date(),
            metric.format_value(measurement.value),
            measurement.samples.to_string(),
            window.to_owned(),
        ]
    });

    out.table(
        &["day", metric.name(), "samples", "window"],
        &[1, 2],
        rows.collect(),
    );
}

/// Returns the `gov propose` command for a draft, or `None` if the draft changes no parameter.
fn command(draft: &Draft, key: &str) -> Option<String> {
    let (changes, options) = match &draft.kind {
        ProposalKind::Parameter(changes) => (changes, CommandLine::default()),
        ProposalKind::Canary(Canary {
            changes,
            sectors,
            metric,
            bound,
            duration_ms,
        }) => {
            let sectors = sectors
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(",");
            let hours = duration_ms.div_ceil(3_600_000);
            let options = CommandLine::new("--canary")
                .arg(sectors)
                .words("--metric")
                .arg(metric.to_string())
                .words("--bound")
                .arg(bound.to_string())
                .words("--duration")
                .arg(format!("{hours}h"));
            (changes, options)
        }
        _ => return None,
    };

    let changes = changes
        .iter()
        .map(|change| format!("{}={}", change.parameter, change.value));
    let command = CommandLine::new("mesh30k gov propose parameters")
        .arg(&draft.title)
        .args(changes)
        .append(&options)
        .words("--description")
        .arg(&draft.description)
        .words("--key")
        .arg(key);
    Some(command.to_string())
}
