//! `plan simulate`, `approve`, `run` and `revoke`: the steps from a plan file to a running plan.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Uftns;
use mesh30k_plans_core::api::{ApproveRequest, PlanDetail, PlanRow, StartRequest};
use mesh30k_plans_core::parameter::bind;
use mesh30k_plans_core::schedule;
use mesh30k_terminal::utc;

use super::arguments::{RunArguments, required_options};
use super::follower::Follower;
use super::plan_file::{PlanFile, SNAPSHOT_TIMEOUT};
use super::report::{self, Purpose};
use super::select::{Selection, abbreviated};
use crate::cmd::task::request::payer;
use crate::confirm::is_confirmed;
use crate::exit::{RefusedError, UsageError};
use crate::output::note;
use crate::render::{Output, emit};
use crate::session::Session;
use crate::when::Span;

/// Arguments of `plan simulate`.
#[derive(Args)]
pub(crate) struct Simulate {
    /// The plan, as text or JSON.
    file: PathBuf,
    #[command(flatten)]
    schedule: Schedule,
}

/// Arguments of `plan approve`.
#[derive(Args)]
pub(crate) struct Approve {
    /// The plan's file, or the hash that its simulation printed.
    #[arg(value_name = "FILE|HASH")]
    plan: String,
    #[command(flatten)]
    schedule: Schedule,
    /// Spending limit of each run, in FTNS [default: the plan's own budget]
    #[arg(long = "max-cost", value_name = "FTNS", help_heading = "Payment")]
    budget: Option<Uftns>,
    /// No run starts after this time [default: 1d, or 90d for a schedule]
    #[arg(long, value_name = "DURATION")]
    expires: Option<Span>,
    /// Approve the plan without asking.
    #[arg(long, short)]
    yes: bool,
}

/// Arguments of `plan run`.
#[derive(Args)]
pub(crate) struct Start {
    #[command(flatten)]
    approve: Approve,
    #[command(flatten)]
    arguments: RunArguments,
    /// Run the models and confined jobs, but only preview the writes; continue with `plan apply`.
    ///
    /// A trial needs the same approval and budget as a run. It stops before a step that calls an
    /// agent, a tool or an event.
    #[arg(long, conflicts_with = "every")]
    trial: bool,
    /// Print the run's id and return at once.
    #[arg(long)]
    detach: bool,
}

#[derive(Args)]
struct Schedule {
    /// Run on a schedule: a cron expression with five fields, in UTC.
    #[arg(long = "cron", value_name = "CRON", value_parser = cron)]
    every: Option<String>,
}

fn cron(text: &str) -> Result<String, &'static str> {
    schedule::Schedule::parse(text).map(|_| text.to_owned()).map_err(|_| {
        "expected a cron expression that matches a date: minute, hour, day, month and weekday in \
         UTC, such as \"0 * * * *\" (hourly) or \"0 3 * * *\" (daily at 03:00)"
    })
}

impl Simulate {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let detail = PlanFile::read(&self.file)?.store(session, self.schedule.every, false)?;
        let mut out = Output::new(&detail);
        out.lines(report::render(&detail, None, Purpose::Preview).lines());
        out.hint("");
        out.hint(format_args!(
            "Nothing has been changed. Next: {}",
            run_command(&detail)
        ));
        Ok(out)
    }
}

impl Approve {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let client = session.home_node()?;
        let detail = self.load(session, false)?;
        let plan = self.approve(&client, &detail, "Approve", false)?;
        let mut out = Output::new(&plan);
        let hash = abbreviated(&plan.hash);
        if let Some(approval) = &plan.approval {
            out.line(format!(
                "plan {hash} is approved until {}, and a run may spend at most {}",
                utc(approval.expires),
                approval.budget_uftns
            ));
        }
        out.hint(format_args!("Next: {}", run_command(&detail)));
        Ok(out)
    }

    /// Stores the plan's file on the node, or looks up a stored plan by its hash. Names are not
    /// accepted, because any token can propose a plan with any name.
    fn load(&self, session: &Session, is_approval_enough: bool) -> Result<PlanDetail> {
        let target = &self.plan;
        let every = self.schedule.every.clone();
        let is_hash =
            (1..=64).contains(&target.len()) && target.bytes().all(|byte| byte.is_ascii_hexdigit());

        // An argument of 8 or more hex digits is always a hash, even if a file has that name.
        // Otherwise an assistant that can create files could swap its proposal for such a file.
        if !is_hash
            || target.len() < 8 && (Path::new(target).is_file() || similar_file(target).is_some())
        {
            let advice = match similar_file(target) {
                Some(file) => format!("did you mean `{}`?", file.display()),
                None => "see `mesh30k plan list`".to_owned(),
            };
            let advice = format!("`{target}` is not a file or a plan's hash; {advice}");
            ensure!(
                Path::new(target).exists() && !Path::new(target).is_dir(),
                UsageError(advice)
            );
            return PlanFile::read(Path::new(target))?.store(session, every, is_approval_enough);
        }

        ensure!(
            every.is_none(),
            UsageError("a hash already includes the schedule; use --cron with a file".into())
        );
        Ok(session
            .home_node()?
            .call(routes::PLAN.at(&target.to_ascii_lowercase()))?)
    }

    /// Shows the report, and approves the plan if the owner agrees or has passed `--yes`. `verbs`
    /// is the start of the question, such as "Approve and run".
    fn approve(
        &self,
        client: &ApiClient,
        detail: &PlanDetail,
        verbs: &str,
        is_trial: bool,
    ) -> Result<PlanRow> {
        let plan = &detail.plan;
        let mut page = report::render(detail, self.budget, Purpose::Approval);
        if let Some(changes) = changes(client, detail) {
            page.entry("  changed   ", &changes);
        }
        let review = page.lines().iter().map(String::as_str).chain([""]);

        if self.yes {
            let mut out = Output::empty();
            for text in review {
                out.hint(text);
            }
            emit(out)?;
        } else {
            for text in review {
                note(text);
            }
            ensure!(io::stdin().is_terminal(), self.refusal(detail, is_trial));
            if !is_confirmed(&format!("{verbs} this plan?"))? {
                // Revoking deletes only a proposal. The owner's own plan would stay in the list.
                if plan.is_proposal {
                    note(format_args!(
                        "To reject the proposal: mesh30k plan revoke {}",
                        abbreviated(&plan.hash)
                    ));
                }
                bail!(RefusedError(
                    "the plan is not approved, and nothing has run".into()
                ));
            }
        }

        let request = ApproveRequest {
            budget_uftns: self.budget,
            valid_ms: self.expires.map(|span| span.ms),
        };
        Ok(client.call(routes::APPROVE_PLAN.at(&plan.hash).with(&request))?)
    }

    /// Returns whether the plan may already run on the terms that the options ask for.
    fn is_granted(&self, plan: &PlanRow) -> bool {
        let granted = plan
            .approval
            .as_ref()
            .map_or(plan.budget_uftns, |approval| approval.budget_uftns);
        plan.may_run && self.expires.is_none() && self.budget.is_none_or(|budget| budget == granted)
    }

    fn refusal(&self, detail: &PlanDetail, is_trial: bool) -> RefusedError {
        let hash = abbreviated(&detail.plan.hash);
        let run = run_command(detail);
        let trial = if is_trial { " --trial" } else { "" };
        let budget = self
            .budget
            .map(|budget| format!(" --max-cost {budget}").replace(" FTNS", ""))
            .unwrap_or_default();
        let expires = self
            .expires
            .map(|span| format!(" --expires {}s", span.ms.div_ceil(1_000)))
            .unwrap_or_default();

        RefusedError(format!(
            "the plan is not approved, and there is no terminal to ask on. Pass --yes, or run this \
             in a terminal:\n\
             mesh30k plan approve {hash}{budget}{expires}\n\
             {run}{trial}"
        ))
    }
}

/// Returns the command that runs a stored plan.
fn run_command(detail: &PlanDetail) -> String {
    format!(
        "mesh30k plan run {}{}",
        abbreviated(&detail.plan.hash),
        required_options(&detail.parameters)
    )
}

/// Returns the plan file that a name or a directory probably means.
fn similar_file(target: &str) -> Option<PathBuf> {
    let path = Path::new(target);
    let name = format!("{}.plan", path.file_name()?.to_str()?);
    [path.with_file_name(&name), path.join(&name)]
        .into_iter()
        .find(|file| file.is_file())
}

/// Says how a plan without an approval differs from the latest approved plan with the same name and
/// folder.
fn changes(client: &ApiClient, new: &PlanDetail) -> Option<String> {
    let plan = &new.plan;
    if plan.approval.is_some() {
        return None;
    }

    let rows = client.call(routes::PLANS).ok()?;
    let row = rows
        .iter()
        .find(|it| it.approval.is_some() && it.name == plan.name && it.folder == plan.folder)?;
    let old = client.call(routes::PLAN.at(&row.hash)).ok()?;

    let mut changed = Vec::new();
    if old.source != new.source {
        changed.push("the source".to_owned());
    }
    if row.schedule != plan.schedule {
        changed.push("the schedule".to_owned());
    }
    let inputs = new.inputs.iter().filter(|input| !input.is_bound_by_path);
    let inputs = inputs.filter(|input| {
        !old.inputs
            .iter()
            .any(|it| it.path == input.path && it.hash == input.hash)
    });
    changed.extend(inputs.map(|input| format!("the input {}", input.path)));

    let hash = abbreviated(&row.hash);
    (!changed.is_empty())
        .then(|| format!("{} (since the approved version {hash})", changed.join(", ")))
}

impl Start {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let terms = &self.approve;
        let arguments = self.arguments.read()?;
        let detail = terms.load(session, terms.budget.is_none() && terms.expires.is_none())?;
        // The node checks the arguments too, but only after the approval.
        bind(&detail.parameters, &arguments).map_err(|error| UsageError(error.to_string()))?;

        let client = session.home_node()?;
        let plan = &detail.plan;
        if !terms.is_granted(plan) {
            let verbs = if self.trial {
                "Approve and try"
            } else if plan.schedule.is_some() {
                "Approve and schedule"
            } else {
                "Approve and run"
            };
            terms.approve(&client, &detail, verbs, self.trial)?;
        }
        if let Some(purpose) = detail.purpose {
            payer::note_unattested(&client, None, purpose)?;
        }

        let start = routes::RUN_PLAN.at(&plan.hash).with(&StartRequest {
            arguments,
            is_trial: self.trial,
        });
        let started = client.call_within(start, SNAPSHOT_TIMEOUT)?;

        let mut out = Output::new(&started);
        match &started.run {
            Some(run) if !self.detach => return Follower::new(client, run).follow(),
            Some(run) => {
                out.line(run.id.short());
                out.hint(format_args!(
                    "The node runs the plan. Follow it with `mesh30k plan wait {}`.",
                    run.id.short()
                ));
            }
            None => {
                let hash = abbreviated(&plan.hash);
                let next = started.plan.next_run.map(utc);
                out.line(format!(
                    "plan {hash} is scheduled; next run: {}",
                    next.as_deref().unwrap_or("none")
                ));
                out.hint(format_args!(
                    "The node starts each run. Stop the schedule with `mesh30k plan cancel {hash}`."
                ));
            }
        }
        Ok(out)
    }
}

pub(super) fn revoke(session: &Session, target: &str) -> Result<Output> {
    let client = session.home_node()?;
    let plans = Selection::find(&client, Some(target))?.plans;
    let revoked = revoke_all(
        &client,
        plans
            .iter()
            .filter(|it| it.approval.is_some() || it.proposed_by.is_some() || it.may_run),
    )?;

    let mut out = Output::new(&revoked);
    if revoked.is_empty() {
        out.line(format!("{target} has no approval and no schedule"));
    }
    for plan in &revoked {
        let policy = if plan.may_run {
            ", but the node's policy lets it run"
        } else {
            ""
        };
        out.line(format!(
            "plan {} is revoked{policy}",
            abbreviated(&plan.hash)
        ));
    }
    Ok(out)
}

/// Withdraws the approvals of plans, and stops their schedules and runs.
pub(super) fn revoke_all<'a>(
    client: &ApiClient,
    plans: impl Iterator<Item = &'a PlanRow>,
) -> Result<Vec<PlanRow>> {
    plans
        .map(|plan| Ok(client.call(routes::REVOKE_PLAN.at(&plan.hash))?))
        .collect()
}
