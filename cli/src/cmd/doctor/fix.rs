//! `mesh30k doctor --fix`: runs the node's automatic repairs and prints the result of each step.

use std::time::Duration;

use anyhow::{Result, anyhow};
use mesh30k_api::heal::{HealAction, HealCommand, HealOutcome, HealReport, HealStep, is_within};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Scope;
use mesh30k_membership_core::health::BreakerCommand;
use mesh30k_terminal::wrap;

use crate::render::Output;
use crate::session::Session;

/// Request timeout. It is longer than the node's timeouts for all repair steps combined.
const TIMEOUT: Duration = Duration::from_secs(240);
const COLUMNS: usize = 80;
/// Character position at which the detail column starts.
const DETAIL_COLUMN: usize = 34;

/// A request for automatic repairs.
pub(super) struct Repair {
    pub(super) target: Scope,
    pub(super) dry_run: bool,
    /// The operator key that signs the request.
    pub(super) key: String,
}

impl Repair {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let client = session.client()?.with_new_timeout(TIMEOUT);
        let mut report: HealReport = if self.dry_run {
            client.call(routes::PREVIEW_HEAL.at(&self.target))?
        } else {
            self.order(session, &client)?
        };
        report.steps.sort_by_key(|step| step.action);
        let mut out = Output::new(&report);
        self.show(&mut out, &report);
        if !self.dry_run && report.count(HealOutcome::Failed) > 0 {
            out.fail(anyhow!(
                "{} was not fully repaired; see the failed steps",
                self.target
            ));
        }
        Ok(out)
    }

    fn order(&self, session: &Session, client: &ApiClient) -> Result<HealReport> {
        let wallet = session.operator_wallet(&self.key)?;
        let nonce = getrandom::u64().map_err(|error| {
            anyhow!("cannot get random bytes from the operating system: {error}")
        })?;
        let mut report = client.call(routes::HEAL.with(&wallet.order(HealCommand {
            scope: self.target,
            nonce,
        })?))?;

        // The node suggests which circuit breakers to close, but is not trusted. Sign commands only
        // for breakers within the requested scope.
        for scope in std::mem::take(&mut report.closable)
            .into_iter()
            .filter(|scope| is_within(*scope, self.target))
        {
            let order = BreakerCommand {
                scope,
                reason: "closed by `doctor --fix`: its hosts are responding".to_owned(),
                open_for_ms: 0,
            };
            let step = match client.call(routes::COMMAND_BREAKER.with(&wallet.order(order)?)) {
                Ok(_) => HealStep::new(
                    HealAction::Reset,
                    scope,
                    HealOutcome::Repaired,
                    "most hosts respond; closed",
                ),
                Err(error) => HealStep::new(
                    HealAction::Reset,
                    scope,
                    HealOutcome::Failed,
                    error.to_string(),
                ),
            };

            // The outcome replaces the step that the node had planned.
            report.steps.retain(|planned| {
                (planned.action, &planned.subject) != (step.action, &step.subject)
            });
            report.steps.push(step);
        }
        Ok(report)
    }

    /// Adds the report, collapsing the healthy steps of each action into one line.
    fn show(&self, out: &mut Output, report: &HealReport) {
        for steps in report
            .steps
            .chunk_by(|one, other| one.action == other.action)
        {
            let (healthy, others): (Vec<_>, Vec<_>) = steps
                .iter()
                .partition(|step| step.outcome == HealOutcome::Healthy);
            match healthy[..] {
                [] => {}
                [only] => row(out, only),
                [first, ..] => {
                    let (subjects, detail) = healthy_summary(first.action);
                    row(
                        out,
                        &HealStep::new(
                            first.action,
                            format!("{} {subjects}", healthy.len()),
                            first.outcome,
                            detail,
                        ),
                    );
                }
            }

            for step in others {
                row(out, step);
            }
        }

        out.line("");
        out.line(format!(
            "{}: {report}.{}",
            self.target,
            if self.dry_run {
                " Nothing was changed."
            } else {
                ""
            }
        ));
        if report.unchecked > 0 {
            out.line(format!(
                "{} hosts or agents were not checked; give --fix a smaller scope.",
                report.unchecked
            ));
        }
    }
}

const fn healthy_summary(action: HealAction) -> (&'static str, &'static str) {
    match action {
        HealAction::Probe => ("nodes", "respond"),
        HealAction::Checkpoint => ("agents", "are intact on their hosts"),
        HealAction::Restart => ("agents", "are online"),
        HealAction::Replace => ("sectors", "have a coordinator"),
        HealAction::Move => ("clusters", "have a cluster lead"),
        HealAction::Sync => ("agents", "have the current context"),
        HealAction::Reset => ("breakers", "are closed"),
    }
}

fn row(
    out: &mut Output,
    HealStep {
        action,
        subject,
        outcome,
        detail,
    }: &HealStep,
) {
    let [outcome, action] =
        [format!("{outcome:?}"), format!("{action:?}")].map(|word| word.to_lowercase());
    let mut head = format!("{outcome:<7} {action:<10} {subject} ");
    for part in wrap(detail, "", COLUMNS - DETAIL_COLUMN) {
        out.line(format!(
            "{:<DETAIL_COLUMN$}{part}",
            std::mem::take(&mut head)
        ));
    }
}
