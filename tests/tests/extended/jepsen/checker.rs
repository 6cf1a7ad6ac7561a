//! Compares the history of a run with the state after it. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::history::{
    History, Money, Observations, Request, TRANSFER_UFTNS, TaskAccount, Workload, task_output,
};

mod tests;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Anomaly {
    Lost,
    Repeated,
    WrongResult,
    Fork,
    Money,
    FalseAccusation,
    Unavailable,
    Incident,
    /// The run has tested nothing.
    NoLoad,
}

#[derive(Debug)]
pub(super) struct Violation(Anomaly, String);

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}: {}", self.0, self.1)
    }
}

pub(super) fn check(history: &History, observed: &Observations) -> Vec<Violation> {
    let mut checker = Checker {
        history,
        observed,
        violations: Vec::new(),
    };
    for incident in &observed.incidents {
        checker.report(Anomaly::Incident, incident.clone());
    }
    checker.chain();
    for request in &history.requests {
        checker.request(request);
    }
    for account in &observed.tasks {
        checker.task(account);
    }
    checker.money();
    checker.recovery();
    checker.load();
    checker.violations
}

struct Checker<'a> {
    history: &'a History,
    observed: &'a Observations,
    violations: Vec<Violation>,
}

impl Checker<'_> {
    fn report(&mut self, anomaly: Anomaly, detail: String) {
        self.violations.push(Violation(anomaly, detail));
    }

    fn effects_of(&self, request: &Request) -> usize {
        self.observed
            .effects
            .iter()
            .filter(|tag| **tag == request.tag)
            .count()
    }

    /// Returns whether the nemesis damaged a matching file of `node` after `since`.
    fn was_damaged(&self, node: usize, since: Duration, is_match: impl Fn(&str) -> bool) -> bool {
        let later = self
            .history
            .injections
            .iter()
            .filter(|it| it.victims.contains(&node) && it.ended > since);
        later
            .filter_map(|injection| injection.damaged.as_deref()?.to_str())
            .any(is_match)
    }

    /// The nodes have one chain, without gaps.
    fn chain(&mut self) {
        let blocks = &self.observed.blocks;
        if let Some((height, ids)) = blocks.iter().find(|(_, ids)| ids.len() > 1) {
            self.report(
                Anomaly::Fork,
                format!("height {height} has the blocks {ids:?}"),
            );
        }
        if let Some((missing, _)) = (1_u64..)
            .zip(blocks.keys())
            .find(|(wanted, found)| *wanted != found.0)
        {
            self.report(Anomaly::Lost, format!("no node has block {missing}"));
        }
    }

    /// A request takes effect at most once. If it was acknowledged, it has its effect and the
    /// correct result.
    fn request(&mut self, request: &Request) {
        let Request {
            tag,
            node,
            began,
            workload,
            ..
        } = request;
        let name = format!("{tag} (node {node}, at {began:.1?})");
        let effects = self.effects_of(request);
        if effects > 1 {
            self.report(
                Anomaly::Repeated,
                format!("{name} took effect {effects} times"),
            );
        }
        let Ok(answer) = &request.answer else { return };
        if *workload == Workload::Model && answer != tag {
            self.report(
                Anomaly::WrongResult,
                format!("{name} got the answer {answer:?}"),
            );
        }
        let expected = expected_result(request, answer);
        let may_be_lost = self.was_damaged(*node, *began, |file| may_hold(file, *workload, answer));
        let loss = match self.observed.results.get(tag) {
            Some(Err(_)) if may_be_lost => return,
            Some(Ok(found))
                if may_be_lost && *workload == Workload::Model && expected.starts_with(found) =>
            {
                return;
            }
            Some(Ok(found)) if *found != expected => {
                return self.report(
                    Anomaly::WrongResult,
                    format!("{name} has {found:?} instead of {expected:?}"),
                );
            }
            Some(Ok(_)) if workload.has_effect() && effects == 0 => "it has no effect",
            Some(Ok(_)) => return,
            Some(Err(error)) => error.as_str(),
            None => "its result was not read",
        };
        self.report(
            Anomaly::Lost,
            format!("{name} was acknowledged with {answer:?}, but: {loss}"),
        );
    }

    /// A task pays once for each job, reports what it paid, and gets the rest back. All hosts are
    /// honest.
    fn task(&mut self, account: &TaskAccount) {
        let TaskAccount {
            task,
            node,
            is_settled,
            billed_uftns,
            locked_uftns,
            accused_hosts,
        } = *account;
        let name = format!("task {task} of node {node}");
        let mut jobs = BTreeSet::new();
        let mut paid_uftns = 0;
        for payment in self
            .observed
            .payments
            .iter()
            .filter(|payment| payment.task == task)
        {
            paid_uftns += payment.price_uftns;
            if !jobs.insert(payment.job) {
                self.report(
                    Anomaly::Repeated,
                    format!("{name} paid again for job {}", payment.job),
                );
            }
        }
        if accused_hosts > 0 {
            self.report(
                Anomaly::FalseAccusation,
                format!("{name} says that {accused_hosts} hosts lied"),
            );
        }
        // A truncated journal may have forgotten a payment or an escrow.
        let has_journal = !self.was_damaged(node, Duration::ZERO, is_in_store);
        if is_settled && has_journal && (billed_uftns != paid_uftns || locked_uftns > 0) {
            let amounts =
                format!("{billed_uftns} uFTNS billed, {paid_uftns} paid and {locked_uftns} locked");
            self.report(Anomaly::Money, format!("{name} is settled with {amounts}"));
        }
    }

    /// The supply is conserved, and each transfer on the ledger has arrived.
    fn money(&mut self) {
        let Money {
            totals,
            balances_uftns,
            received_uftns,
        } = self.observed.money;
        if !totals.is_conserved() || totals.balances.0 != balances_uftns {
            self.report(
                Anomaly::Money,
                format!("the accounts hold {balances_uftns} uFTNS, with {totals:?}"),
            );
        }
        let transfers = self
            .history
            .requests
            .iter()
            .filter(|request| request.workload == Workload::Transfer);
        let sent_uftns: u64 = transfers
            .map(|request| self.effects_of(request) as u64 * TRANSFER_UFTNS)
            .sum();
        if sent_uftns != received_uftns {
            self.report(
                Anomaly::Money,
                format!("{sent_uftns} uFTNS were sent, but {received_uftns} arrived"),
            );
        }
    }

    /// Soon after the last fault, each node completes a new request of each workload that was
    /// probed on it.
    fn recovery(&mut self) {
        let history = self.history;
        let healed_at = history.healed_at();
        let deadlines = history
            .injections
            .iter()
            .map(|injection| injection.ended + injection.kind.recovery_max());
        let Some(deadline) = deadlines.max() else {
            return;
        };
        let mut services: BTreeMap<(usize, Workload), Vec<&Request>> = BTreeMap::new();
        for probe in history
            .requests
            .iter()
            .filter(|request| request.completion.is_some())
        {
            services
                .entry((probe.node, probe.workload))
                .or_default()
                .push(probe);
        }
        for ((node, workload), mut probes) in services {
            probes.retain(|probe| probe.began >= healed_at);
            let resumed_at = probes
                .iter()
                .filter(|probe| probe.is_complete())
                .map(|probe| probe.ended)
                .min();
            let outcome = match resumed_at {
                Some(at) if at <= deadline => continue,
                Some(at) => format!(
                    "resumed after {:.1?} (limit: {:.1?})",
                    at - healed_at,
                    deadline - healed_at
                ),
                None => "did not resume".to_owned(),
            };
            let error = probes
                .iter()
                .rev()
                .find_map(|probe| probe.completion.clone()?.err());
            self.report(
                Anomaly::Unavailable,
                format!("{workload:?} on node {node} {outcome}; last error: {error:?}"),
            );
        }
    }

    fn load(&mut self) {
        if self
            .history
            .acknowledged()
            .all(|(request, _)| request.completion.is_some())
        {
            self.report(
                Anomaly::NoLoad,
                "no request was acknowledged during the faults".to_owned(),
            );
        }
    }
}

/// Returns whether a file may have the only copy of a request's data. The ledger is replicated, so
/// it never counts.
fn may_hold(file: &str, workload: Workload, id: &str) -> bool {
    match workload {
        Workload::Wasi | Workload::Native | Workload::Plan => {
            is_in_store(file) || file.starts_with("blobs/")
        }
        Workload::Model => is_in_store(file),
        Workload::Blob => file.contains(id),
        _ => false,
    }
}

fn is_in_store(file: &str) -> bool {
    file.starts_with("store/")
}

fn expected_result(request: &Request, answer: &str) -> String {
    let tag = &request.tag;
    match request.workload {
        Workload::Wasi | Workload::Native => task_output(tag),
        Workload::Plan => tag.to_uppercase(),
        Workload::Model => format!("[with echo]\nuser: {tag}\necho: {tag}"),
        Workload::Blob => tag.clone(),
        Workload::Registration => answer.to_owned(),
        Workload::Membership => "removed".to_owned(),
        Workload::Transfer | Workload::Vote | Workload::Election => String::new(),
    }
}
