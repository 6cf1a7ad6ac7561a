//! Diagnosis for `doctor unpaid`: why this node has not received task payments.

use axum::Json;
use axum::extract::State;
use mesh30k_api::diagnosis::{Diagnosis, FindingKind};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Scope, TimeMs};
use mesh30k_tasks::HostedWork;

use super::{DiagnosisBuilder, blocks_readiness, count};
use crate::http::problem::ApiError;
use crate::ledger::blocking;
use crate::state::ApiState;
use crate::status::current_status;

/// Maximum number of debts listed, largest first.
const LISTED_MAX: usize = 3;

pub(super) async fn answer(State(state): State<ApiState>) -> Result<Json<Diagnosis>, ApiError> {
    let status = current_status(&state);
    let mut why = DiagnosisBuilder::from_alerts(FindingKind::Unpaid, &status, |alert| {
        blocks_readiness(alert) || alert.scope == Some(Scope::Global)
    });
    if let (Ok(member), Some(account)) = (state.member(), state.account()) {
        let ledger = state.ledger().clone();
        let jail =
            blocking(move || ledger.reader().read(|state| jailed_until(state, &account))).await?;
        let jailed_until = jail.map_err(|error| ApiError::internal(&error))?;
        let hosted = member.tasks.hosted();

        explain_debts(&mut why, &hosted);
        if status.kind.is_work_paid() {
            explain_public(&mut why, &hosted, jailed_until);
        } else {
            why.note(
                "Tasks are free in a private mesh, and only agents that have a price earn FTNS. The \
                 member list shows how much work each member has done.",
                Some("mesh30k mesh member list"),
            );
        }
    }
    Ok(Json(why.build()))
}

fn jailed_until(state: &dyn StateRead, account: &AccountId) -> Result<Option<TimeMs>, StateError> {
    let now = query::tip(state)?.time;
    let until = query::jail(state, account)?.map(|jail| jail.until);
    Ok(until.filter(|until| *until > now))
}

fn explain_debts(why: &mut DiagnosisBuilder, hosted: &HostedWork) {
    let mut debts = hosted.debts.clone();
    debts.sort_by_key(|(_, owed)| std::cmp::Reverse(*owed));
    for (account, owed) in debts.into_iter().take(LISTED_MAX) {
        let text = format!(
            "Account {account} has not paid {owed} for what this node has delivered. A requester \
             usually pays within a minute, but not for a result that it rejects or no longer needs."
        );
        why.cause(text, None);
    }
}

fn explain_public(why: &mut DiagnosisBuilder, hosted: &HostedWork, jailed_until: Option<TimeMs>) {
    if let Some(until) = jailed_until {
        why.cause(
            format!("Requesters do not use this node until {until}, because of a proven offence."),
            Some("mesh30k wallet stake evidence"),
        );
    }

    if hosted.priced_runs > 0 {
        let runs = count(hosted.priced_runs, "part");
        let text = format!("This node has completed {runs} with a price since it started.");
        why.note(text, Some("mesh30k wallet history node"));
    } else if hosted.debts.is_empty() {
        why.cause(
            "This node has completed no task with a price since it started. Native jobs and its own \
             tasks are free, and uptime alone earns nothing.",
            Some("mesh30k doctor no-work"),
        );
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Uftns;

    use super::super::causes;
    use super::*;

    #[test]
    fn distinguishes_paid_work_debts_and_no_work() {
        let output = |priced_runs, debts| {
            let hosted = HostedWork {
                runs: 5,
                priced_runs,
                debts,
            };
            causes(|why| {
                explain_debts(why, &hosted);
                explain_public(why, &hosted, None);
            })
        };
        let debt = (AccountId([1; 20]), Uftns(7));
        assert_eq!(output(1, Vec::new()), "");
        assert!(output(0, Vec::new()).contains("uptime alone earns nothing"));
        assert!(output(1, vec![debt]).contains("has not paid 0.000007 FTNS"));
    }
}
