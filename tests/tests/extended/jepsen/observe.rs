//! Reads the state after a run. A fault may stop a task or a plan, so this first continues them as
//! their owner would.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_api::members::MemberList;
use mesh30k_api::routes;
use mesh30k_api::tasks::{RetryRequest, TaskState, TaskStatus};
use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_client::{ApiClient, ClientError, in_parallel};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::operation::{Effect, Operation};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::types::{AccountId, Hash, Height, NodeId};
use mesh30k_plans_core::api::{AnswerRequest, ResumeRequest, RunDetail, RunRow, RunState};
use mesh30k_tests::chain::Chain;
use mesh30k_tests::wait::OUTCOME_TIMEOUT;

use super::cluster::{Cluster, FOUNDER, RECIPIENT};
use super::history::{
    History, JobPayment, Money, Observations, PARTS, Request, TaskAccount, Workload,
};
use super::site::{Deadline, Site};

/// The time for all remaining work and payments.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn all(cluster: &Cluster, history: &History, awaits_payments: bool) -> Observations {
    let deadline = Deadline::after(DRAIN_TIMEOUT);
    let results = in_parallel(&cluster.sites, |site| {
        let own = history
            .acknowledged()
            .filter(|(request, _)| request.node == site.number);
        let read = |(request, answer): (&Request, &str)| {
            let result =
                result_of(cluster, request, answer, deadline).map_err(|error| format!("{error:#}"));
            (request.tag.clone(), result)
        };
        own.map(read).collect::<Vec<_>>()
    });
    let mut observed = Observations {
        results: results.into_iter().flatten().collect(),
        ..Observations::default()
    };
    let mut tasks = Vec::new();
    for site in &cluster.sites {
        let settled = if awaits_payments {
            wait_settled(site, deadline)
        } else {
            Ok(())
        };
        let listed =
            tasks_of(site).map(|own| tasks.extend(own.into_iter().map(|task| (site.number, task))));
        observed.incidents.extend(site.crashes());
        observed.incidents.extend(
            listed
                .and(settled)
                .err()
                .map(|error| format!("node {}: {error:#}", site.number)),
        );
    }
    // The ledger is read last, so it has every payment of a task that was settled above.
    if let Err(error) = read_ledger(cluster, &tasks, &mut observed) {
        observed
            .incidents
            .push(format!("cannot read the ledger: {error:#}"));
    }
    observed.effects.extend(cluster.witnessed());
    observed
}

fn result_of(
    cluster: &Cluster,
    request: &Request,
    answer: &str,
    deadline: Deadline<'_>,
) -> Result<String> {
    let Request {
        tag,
        node,
        workload,
        ..
    } = request;
    let site = cluster.site(*node);
    let api = site.api();
    match workload {
        Workload::Wasi | Workload::Native => finish_task(&api, request, answer, deadline),
        Workload::Plan => {
            finish_plan(cluster, request, answer, deadline)?;
            Ok(fs::read_to_string(site.file(&format!("{tag}.out")))?)
        }
        Workload::Model => site.run(
            &format!("chat transcript {tag}"),
            Deadline::after(OUTCOME_TIMEOUT),
        ),
        Workload::Blob => site.run(
            &format!("node blob get {answer}"),
            Deadline::after(OUTCOME_TIMEOUT),
        ),
        Workload::Registration => {
            let (id, _) = answer.split_once(' ').context("no node id")?;
            let node = NodeId(id.parse()?);
            let account = deadline.retry(|| Ok(api.node_account(node)?))?;
            Ok(format!("{id} {account}"))
        }
        Workload::Membership => {
            let members = api.get::<MemberList>("/v1/members")?.members;
            let stays = members
                .iter()
                .any(|member| member.name.as_str() == tag && !member.is_leaving);
            Ok(if stays { "a member" } else { "removed" }.to_owned())
        }
        Workload::Transfer | Workload::Vote | Workload::Election => Ok(String::new()),
    }
}

/// Returns a task's output. A task that has failed gets one retry, unless a client has seen it
/// succeed.
fn finish_task(
    api: &ApiClient,
    request: &Request,
    id: &str,
    deadline: Deadline<'_>,
) -> Result<String> {
    let id = api.find_task(id)?.id;
    let wait = || {
        deadline.retry(|| {
            let task = api.task(&id)?;
            ensure!(
                task.state.has_ended(),
                "the task is still {}: {:?}",
                task.state,
                task.reason
            );
            Ok(task)
        })
    };
    let mut task = wait()?;
    if task.state == TaskState::Failed && !request.is_complete() {
        // The node refuses a retry until the task is settled.
        deadline.retry(|| {
            ensure!(
                api.task(&id)?.is_settled,
                "the task has failed and does not settle"
            );
            Ok(())
        })?;
        api.retry_task(&id, &RetryRequest::default())?;
        task = wait()?;
    }
    ensure!(
        task.state == TaskState::Done,
        "the task is {}: {:?}",
        task.state,
        task.reason
    );
    let outputs = (0..PARTS)
        .map(|part| api.part_stdout(&id, part))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(String::from_utf8_lossy(&outputs.concat()).into_owned())
}

/// Resumes a run at most once, and tells it truthfully whether an interrupted call has had its
/// effect.
fn finish_plan(
    cluster: &Cluster,
    request: &Request,
    id: &str,
    deadline: Deadline<'_>,
) -> Result<()> {
    let api = cluster.site(request.node).api();
    let path = format!("/v1/runs/{id}");
    // An unknown run must not use up the time of the others.
    api.get::<RunDetail>(&path)?;
    let mut may_resume = !request.is_complete();
    let run = deadline.retry(|| {
        let RunDetail { run, questions, .. } = api.get(&path)?;
        match run.state {
            RunState::Running | RunState::Waiting
                if questions.iter().all(|question| question.step == "effect") => {}
            RunState::Failed | RunState::Paused if may_resume => {
                may_resume = false;
                api.post::<_, RunRow>(&format!("{path}/resume"), &ResumeRequest::default())?;
            }
            _ => return Ok(run),
        }
        for question in &questions {
            let answer = if cluster.witnessed().contains(&request.tag) {
                "skip"
            } else {
                "retry"
            };
            let body = AnswerRequest {
                question: question.id.clone(),
                answer: answer.to_owned(),
            };
            api.post::<_, RunRow>(&format!("{path}/answer"), &body)?;
        }
        bail!(
            "the run is still {}: {:?} {questions:?}",
            run.state,
            run.reason
        )
    })?;
    ensure!(
        run.state == RunState::Done,
        "the run is {}: {:?}",
        run.state,
        run.reason
    );
    Ok(())
}

/// Leaves out model calls, whose history is not an account statement, and damaged tasks, which have
/// no bill.
fn tasks_of(site: &Site) -> Result<Vec<TaskStatus>> {
    let has_bill =
        |task: &TaskStatus| task.model_call.is_none() && task.state != TaskState::Damaged;
    Ok(site.api().tasks()?.into_iter().filter(has_bill).collect())
}

fn wait_settled(site: &Site, deadline: Deadline<'_>) -> Result<()> {
    let api = site.api();
    for id in tasks_of(site)?
        .iter()
        .filter(|task| !task.is_settled)
        .map(|task| task.id)
    {
        deadline.retry(|| {
            let task = api.task(&id)?;
            ensure!(task.is_settled, "a task does not settle: {task:?}");
            Ok(())
        })?;
    }
    Ok(())
}

fn read_ledger(
    cluster: &Cluster,
    tasks: &[(usize, TaskStatus)],
    observed: &mut Observations,
) -> Result<()> {
    let receipts = read_blocks(cluster, observed);
    let tip = receipts
        .keys()
        .next_back()
        .copied()
        .context("no node has a block")?;
    let mut escrows = Vec::new();
    let mut hosts = BTreeSet::new();
    for receipt in receipts.values().flatten() {
        let Outcome::Executed { effect, .. } = &receipt.outcome else {
            continue;
        };
        match (&receipt.transaction.tx.op, effect) {
            (Operation::Transfer(transfer), _) => observed.effects.push(transfer.memo.clone()),
            (Operation::Vote(vote), _) => observed.effects.push(vote.reason.clone()),
            (_, Effect::MemberAdmitted(member)) => observed.effects.push(member.name.to_string()),
            (_, Effect::EscrowOpened(opened)) => escrows.push(opened.escrow),
            (Operation::EscrowRelease(release), Effect::PartReleased(part)) => {
                let report = release.receipt.report;
                let price_uftns = part.price.total.0;
                // A sum of runs names no job, so only its repetition can be detected.
                let job = if report.input == Hash::ZERO {
                    Hash::of(&encode(&report))
                } else {
                    report.input
                };
                observed.payments.push(JobPayment {
                    task: report.task,
                    job,
                    price_uftns,
                });
                hosts.insert(part.worker);
            }
            _ => {}
        }
    }
    let api = cluster.site(FOUNDER).api();
    observed.money = Deadline::after(OUTCOME_TIMEOUT).retry(|| read_money(&api, tip, &hosts))?;
    observed.validator_changes = api.validators()?.epoch.0;
    let mut locked: BTreeMap<Hash, u64> = BTreeMap::new();
    for id in &escrows {
        let escrow = api.call(routes::ESCROW.at(id))?.escrow;
        *locked.entry(escrow.task).or_default() += escrow.locked.0;
    }
    observed
        .tasks
        .extend(tasks.iter().map(|(node, task)| TaskAccount {
            task: task.id,
            node: *node,
            is_settled: task.is_settled,
            billed_uftns: task.bill.cost_uftns.0,
            locked_uftns: locked.get(&task.id).copied().unwrap_or(0),
            accused_hosts: task.liars.len(),
        }));
    Ok(())
}

/// Returns the receipts of each block from the first node that has it. A node that used a snapshot
/// lacks some blocks.
fn read_blocks(cluster: &Cluster, observed: &mut Observations) -> BTreeMap<Height, Vec<Receipt>> {
    let mut receipts = BTreeMap::new();
    for site in &cluster.sites {
        let api = site.api();
        let blocks = match Chain::fetch(&api) {
            Ok(chain) => chain.blocks,
            Err(error) => {
                observed.incidents.push(format!(
                    "cannot read the blocks of node {}: {error}",
                    site.number
                ));
                continue;
            }
        };
        for (height, block) in blocks {
            observed.blocks.entry(height).or_default().insert(block.id);
            if let Entry::Vacant(entry) = receipts.entry(height)
                && let Ok(all) = block
                    .transactions
                    .iter()
                    .map(|id| api.receipt(id))
                    .collect::<Result<Vec<_>, _>>()
            {
                entry.insert(all);
            }
        }
    }
    let unread = observed
        .blocks
        .keys()
        .find(|height| !receipts.contains_key(*height));
    observed
        .incidents
        .extend(unread.map(|height| format!("no node has the receipts of block {height}")));
    receipts
}

/// `hosts` are the accounts that were paid. Fails if the node is behind `tip`,
/// or if a new block arrives meanwhile.
fn read_money(api: &ApiClient, tip: Height, hosts: &BTreeSet<AccountId>) -> Result<Money> {
    let genesis = api.genesis()?;
    let mut accounts: BTreeSet<AccountId> = genesis
        .accounts
        .iter()
        .map(|it| it.policy.account())
        .collect();
    accounts.insert(RECIPIENT);
    accounts.extend(hosts);
    let CarbonTotals { height, totals, .. } = CarbonTotals::fetch(api)?;
    ensure!(
        height >= tip,
        "node {FOUNDER} is at block {height} of {tip}"
    );
    let mut money = Money {
        totals,
        ..Money::default()
    };
    for account in accounts {
        let row = match api.account(&account) {
            // The first transfer creates the recipient's account, and a private mesh has no
            // transfers.
            Err(ClientError::Refused(problem)) if problem.status == 404 && account == RECIPIENT => {
                continue;
            }
            row => row?,
        };
        ensure!(row.height == height, "the ledger keeps changing");
        money.balances_uftns += row.balance_uftns.0;
        if account == RECIPIENT {
            money.received_uftns = row.balance_uftns.0;
        }
    }
    Ok(money)
}
