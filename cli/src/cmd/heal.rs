//! `mesh30k heal`.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use mesh30k_api::client::ApiClient;
use mesh30k_api::heal::{HealAction, HealOrder, HealOutcome, HealReport, HealStep, is_within};
use mesh30k_core::health::BreakerOrder;
use mesh30k_ledger::types::Scope;
use mesh30k_terminal::wrap;

use crate::output::{json, line};
use crate::session::Session;

/// Longer than all that a node waits for.
const TIMEOUT: Duration = Duration::from_secs(240);
const COLUMNS: usize = 80;
/// Where the last column begins.
const DETAIL_COLUMN: usize = 34;

/// Mend what can be mended now, and name what needs a person.
#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k heal sector:7 --dry-run\n  mesh30k heal agent:17\n  mesh30k heal global")]
pub(crate) struct Heal {
    /// What: global, sector:N, cluster:N-M or agent:N.
    target: Scope,
    /// Only look, and say what would be done; needs no key.
    #[arg(long)]
    dry_run: bool,
    /// The operator key that signs.
    #[arg(long, default_value = "operator")]
    key: String,
}

impl Heal {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let client = ApiClient::with_timeout(session.client()?.base(), TIMEOUT);
        let mut report: HealReport = if self.dry_run {
            client.get(&format!("/v1/heal/{}", self.target))?
        } else {
            self.order(session, &client)?
        };
        report.steps.sort_by_key(|step| step.action);
        if session.wants_json() {
            json(&report)?;
        } else {
            self.show(&report);
        }
        ensure!(
            self.dry_run || report.count(HealOutcome::Failed) == 0,
            "{} is not whole; see what failed",
            self.target
        );
        Ok(())
    }

    fn order(&self, session: &Session, client: &ApiClient) -> Result<HealReport> {
        let wallet = session.wallet(&self.key)?;
        let nonce = getrandom::u64().map_err(|error| anyhow!("the operating system gave no random bytes: {error}"))?;
        let mut report: HealReport = client.post("/v1/heal", &wallet.order(HealOrder { scope: self.target, nonce }))?;
        // The node proposes; nothing is signed beyond what the operator named.
        for scope in std::mem::take(&mut report.closable).into_iter().filter(|scope| is_within(*scope, self.target)) {
            let order = BreakerOrder { scope, reason: "heal found that its hosts answer".to_owned(), open_for_ms: 0 };
            let step = match client.order_breaker(&wallet.order(order)) {
                Ok(_) => HealStep::new(HealAction::Reset, scope, HealOutcome::Mended, "most hosts answer; closed"),
                Err(error) => HealStep::new(HealAction::Reset, scope, HealOutcome::Failed, error.to_string()),
            };
            report.steps.retain(|planned| (planned.action, &planned.subject) != (step.action, &step.subject));
            report.steps.push(step);
        }
        Ok(report)
    }

    /// What is well takes one line of each kind.
    fn show(&self, report: &HealReport) {
        for steps in report.steps.chunk_by(|one, other| one.action == other.action) {
            let (well, others): (Vec<_>, Vec<_>) = steps.iter().partition(|step| step.outcome == HealOutcome::Well);
            match well[..] {
                [] => {}
                [only] => row(only),
                [first, ..] => {
                    let (subjects, detail) = all_well(first.action);
                    row(&HealStep::new(first.action, format!("{} {subjects}", well.len()), first.outcome, detail));
                }
            }
            others.into_iter().for_each(row);
        }
        line("");
        line(format!("{}: {report}.{}", self.target, if self.dry_run { " Nothing was changed." } else { "" }));
        if report.unasked > 0 {
            line(format!("{} hosts or agents were not asked: heal a smaller part at a time.", report.unasked));
        }
    }
}

const fn all_well(action: HealAction) -> (&'static str, &'static str) {
    match action {
        HealAction::Probe => ("nodes", "answer"),
        HealAction::Checkpoint => ("agents", "verified, with their copies"),
        HealAction::Restart => ("agents", "are there"),
        HealAction::Replace => ("sectors", "have a coordinator"),
        HealAction::Move => ("clusters", "have a lead"),
        HealAction::Sync => ("agents", "have their context"),
        HealAction::Reset => ("breakers", "are closed"),
    }
}

fn row(HealStep { action, subject, outcome, detail }: &HealStep) {
    let [outcome, action] = [format!("{outcome:?}"), format!("{action:?}")].map(|word| word.to_lowercase());
    let mut head = format!("{outcome:<7} {action:<10} {subject} ");
    for part in wrap(detail, "", COLUMNS - DETAIL_COLUMN) {
        line(format!("{:<DETAIL_COLUMN$}{part}", std::mem::take(&mut head)));
    }
}
