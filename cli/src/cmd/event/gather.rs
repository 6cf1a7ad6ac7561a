//! `mesh30k event gather`: measures the share of enrolled agents that are ready within a time window.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use mesh30k_api::events::{GatherAnswer, PlanAnswer};
use mesh30k_arrival_core::event::{Advice, EventKind, QuestionKind};
use mesh30k_client::events::EventRequest;
use mesh30k_client::operations::{self, GatherSpec};
use serde::Serialize;

use super::{EventOptions, parse_question, write_answers, write_report};
use crate::output::percent;
use crate::render::Output;
use crate::session::Session;
use crate::when::{MINUTE_MS, Span, duration_us};

/// Arguments of `mesh30k event gather`.
#[derive(Args)]
pub(crate) struct Gather {
    /// Question to ask: context_hash, class, state, or digest (of --text). Omit it to check only readiness.
    #[arg(value_parser = parse_question)]
    question: Option<QuestionKind>,
    /// Input for the question.
    #[arg(long, requires = "question", default_value = "")]
    text: String,
    #[command(flatten)]
    criteria: GatherCriteria,
    #[command(flatten)]
    options: EventOptions,
}

/// Success criteria of a gather.
#[derive(Args, Clone, Copy)]
struct GatherCriteria {
    /// Count an agent as on time if it answers within this time of T.
    #[arg(long = "window", default_value = "10ms", value_name = "DURATION", value_parser = microseconds)]
    window_us: i64,
    /// Minimum share of enrolled agents that must be within the window, up to 1.
    #[arg(long = "min-ready", default_value = "0.95", value_name = "SHARE", value_parser = share)]
    ready_ppm: u32,
    /// Time to wait for answers after T.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = Span::within(50, 10 * MINUTE_MS))]
    timeout: Span,
}

impl GatherCriteria {
    /// Builds a gather request for `event` with these criteria.
    fn order(self, event: EventRequest) -> GatherSpec {
        let event = EventRequest { summary_after: Duration::from_millis(self.timeout.ms), ..event };
        GatherSpec { event, window_us: self.window_us, ready_ppm: self.ready_ppm }
    }
}

/// The `--json` output.
#[derive(Serialize)]
struct GatherJson<'a> {
    plan: PlanAnswer,
    gather: &'a GatherAnswer,
}

impl Gather {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let payload = match &self.question {
            Some(question) => format!("{question}\n{}", self.text),
            None => String::new(),
        };
        let wallet = self.options.wallet(session)?;
        let order = self.criteria.order(self.options.order(EventKind::Gather, payload.into_bytes()));
        let (started, judged) = operations::gather(&wallet, &order)?;
        let mut out = Output::new(&GatherJson { plan: started.plan, gather: &judged });
        out.line(format!("event {}: {} agents", started.id, judged.report.enrolled));
        out.line(verdict(&judged));
        judged.advice.iter().for_each(|advice| out.line(format!("  {}", sentence(advice))));
        write_report(&mut out, &judged.report);
        write_answers(&mut out, &judged.report, None);
        Ok(out)
    }
}

/// Formats the outcome as one line.
fn verdict(judged: &GatherAnswer) -> String {
    format!(
        "{}: {} of {} enrolled within ±{} ms of T, {} ({} required)",
        judged.outcome,
        judged.in_window,
        judged.report.enrolled,
        decimal(judged.window_us),
        percent(judged.ready_ppm),
        percent(judged.wanted_ppm)
    )
}

/// Formats microseconds as milliseconds.
fn decimal(us: i64) -> String {
    let text = format!("{}.{:03}", us / 1_000, us.rem_euclid(1_000));
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a piece of advice as a sentence.
fn sentence(advice: &Advice) -> String {
    match advice {
        Advice::Wait { ms, agents } => format!("wait {ms} ms and check again: {agents} agents are still in transit"),
        Advice::LargerWindow { window_us } => {
            format!("a window of ±{} ms would be enough: --window {0}ms", decimal(*window_us))
        }
        Advice::ResolveConflicts { agents } => format!("resolve the conflicts of {agents} agents first"),
        Advice::OtherAgents { agents } => format!("ask {agents} other agents to replace those that will not arrive"),
    }
}

/// Parses a decimal with at most `digits` decimal places into an integer scaled by `10^digits`.
pub(super) fn fixed(text: &str, digits: u32) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !are_digits(whole) || !are_digits(part) || part.len() > digits as usize {
        return None;
    }
    let padded = format!("{whole}{part:0<width$}", width = digits as usize);
    padded.parse().ok()
}

fn microseconds(text: &str) -> Result<i64, &'static str> {
    let us = duration_us(text).and_then(|us| i64::try_from(us).ok()).filter(|us| (50..=60_000_000).contains(us));
    us.ok_or("the window must be a duration from 0.05ms to 60s")
}

fn share(text: &str) -> Result<u32, &'static str> {
    let ppm = fixed(text, 6).and_then(|ppm| u32::try_from(ppm).ok()).filter(|ppm| (1..=1_000_000).contains(ppm));
    ppm.ok_or("the share must be greater than 0 and at most 1, with at most six decimal places")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_windows_are_exact_and_bounded() {
        assert_eq!((share("0.95"), share("1"), share("0.000001")), (Ok(950_000), Ok(1_000_000), Ok(1)));
        for wrong in ["0", "1.000001", "-0.5", "95%", ".5", "0.1234567", ""] {
            assert!(share(wrong).is_err(), "{wrong}");
        }
        assert_eq!((microseconds("10ms"), microseconds("0.05ms")), (Ok(10_000), Ok(50)));
        for wrong in ["10", "0ms", "0.049ms", "60000.001ms", "1e3ms"] {
            assert!(microseconds(wrong).is_err(), "{wrong}");
        }
        assert_eq!((decimal(10_000), decimal(1_500), decimal(50)), ("10".into(), "1.5".into(), "0.05".into()));
    }

    #[test]
    fn advice_includes_suggested_flag() {
        let said = sentence(&Advice::LargerWindow { window_us: 40_000 });
        assert!(said.contains("--window 40ms"), "{said}");
    }
}
