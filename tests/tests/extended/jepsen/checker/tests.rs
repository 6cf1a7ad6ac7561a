//! Each test changes one thing in a correct run.

use std::time::Duration;

use mesh30k_ledger::records::Totals;
use mesh30k_ledger::types::{Hash, Height, Uftns};

use super::{Anomaly, check};
use crate::jepsen::history::{
    History, Injection, JobPayment, Money, Observations, Request, TaskAccount, Workload,
};
use crate::jepsen::schedule::FaultKind;

const TASK: Hash = Hash([1; 32]);
const PAYMENT: JobPayment = JobPayment {
    task: TASK,
    job: Hash([2; 32]),
    price_uftns: 7,
};

struct Run {
    history: History,
    observed: Observations,
}

impl Run {
    /// Node 1 is down from second 10 to second 20.
    fn correct() -> Self {
        let began = Duration::from_secs(10);
        let kill = Injection {
            kind: FaultKind::Kill,
            victims: vec![1],
            began,
            ended: 2 * began,
            detail: String::new(),
            damaged: None,
        };
        let supply = Uftns(5_000);
        let totals = Totals {
            minted: supply,
            balances: supply,
            ..Totals::default()
        };
        let account = TaskAccount {
            task: TASK,
            node: 1,
            is_settled: true,
            billed_uftns: 7,
            locked_uftns: 0,
            accused_hosts: 0,
        };
        let observed = Observations {
            effects: vec!["transfer".to_owned(), "plan".to_owned()],
            blocks: (1..=3)
                .map(|height| (Height(height), [Hash::ZERO].into()))
                .collect(),
            payments: vec![PAYMENT],
            tasks: vec![account],
            money: Money {
                totals,
                balances_uftns: supply.0,
                received_uftns: 1_000,
            },
            ..Observations::default()
        };
        let mut run = Self {
            history: History {
                requests: Vec::new(),
                injections: vec![kill],
            },
            observed,
        };
        run.add("task", Workload::Wasi, 1, "task.0\ntask.1\n");
        run.add("transfer", Workload::Transfer, 2, "");
        run.add("plan", Workload::Plan, 3, "PLAN");
        run.add(
            "model",
            Workload::Model,
            4,
            "[with echo]\nuser: model\necho: model",
        );
        run.add("vote", Workload::Vote, 11, "").answer = Err("timeout".to_owned());
        run.add("probe", Workload::Blob, 49, "probe").completion = Some(Ok(()));
        run
    }

    /// Adds an acknowledged request that takes one second.
    fn add(&mut self, tag: &str, workload: Workload, began_s: u64, result: &str) -> &mut Request {
        self.history.requests.push(Request {
            tag: tag.to_owned(),
            workload,
            node: 1,
            began: Duration::from_secs(began_s),
            ended: Duration::from_secs(began_s + 1),
            answer: Ok(tag.to_owned()),
            completion: None,
        });
        self.reads(tag, Ok(result));
        self.request(tag)
    }

    fn request(&mut self, tag: &str) -> &mut Request {
        self.history
            .requests
            .iter_mut()
            .find(|request| request.tag == tag)
            .unwrap()
    }

    fn reads(&mut self, tag: &str, result: Result<&str, &str>) {
        self.observed.results.insert(
            tag.to_owned(),
            result.map(str::to_owned).map_err(str::to_owned),
        );
    }

    fn takes_effect(&mut self, tag: &str, times: usize) {
        self.observed.effects.retain(|other| other != tag);
        self.observed.effects.extend(vec![tag.to_owned(); times]);
    }
}

#[track_caller]
fn finds(expected: &[Anomaly], change: impl FnOnce(&mut Run)) {
    let mut run = Run::correct();
    change(&mut run);
    let violations = check(&run.history, &run.observed);
    let found: Vec<Anomaly> = violations.iter().map(|violation| violation.0).collect();
    assert_eq!(found, expected, "{violations:?}");
}

#[test]
fn unacknowledged_request_takes_effect_at_most_once() {
    finds(&[], |run| run.takes_effect("vote", 0));
    finds(&[], |run| run.takes_effect("vote", 1));
    finds(&[Anomaly::Repeated], |run| run.takes_effect("vote", 2));
}

#[test]
fn acknowledged_request_has_one_effect_and_its_result() {
    finds(&[Anomaly::Lost], |run| run.takes_effect("plan", 0));
    finds(&[Anomaly::Repeated], |run| run.takes_effect("plan", 2));
    finds(&[Anomaly::Lost], |run| {
        run.reads("task", Err("no such task"))
    });
    finds(&[Anomaly::Lost], |run| {
        run.observed.results.retain(|tag, _| tag != "task")
    });
    finds(&[Anomaly::WrongResult], |run| {
        run.reads("task", Ok("task.0\n"))
    });
    finds(&[Anomaly::WrongResult], |run| {
        run.reads("plan", Ok("PLANPLAN"))
    });
    finds(&[Anomaly::WrongResult], |run| {
        run.request("model").answer = Ok("other".to_owned())
    });
}

#[test]
fn money_is_conserved_and_jobs_are_paid_once() {
    finds(&[Anomaly::Repeated, Anomaly::Money], |run| {
        run.observed.payments.push(PAYMENT)
    });
    finds(&[Anomaly::Money], |run| run.observed.payments.clear());
    finds(&[Anomaly::Money], |run| {
        run.observed.tasks[0].locked_uftns = 1
    });
    finds(&[Anomaly::Money], |run| {
        run.observed.money.balances_uftns += 1
    });
    finds(&[Anomaly::Money], |run| {
        run.observed.money.totals.treasury = Uftns(1)
    });
    finds(&[Anomaly::Money], |run| {
        run.observed.money.received_uftns = 2_000
    });
    finds(&[Anomaly::FalseAccusation], |run| {
        run.observed.tasks[0].accused_hosts = 1
    });
}

#[test]
fn chain_has_no_fork_and_no_gap() {
    finds(&[Anomaly::Fork], |run| {
        run.observed
            .blocks
            .entry(Height(2))
            .or_default()
            .extend([TASK])
    });
    finds(&[Anomaly::Lost], |run| {
        run.observed.blocks.retain(|height, _| *height != Height(2))
    });
}

#[test]
fn service_resumes_in_time() {
    finds(&[Anomaly::Unavailable], |run| {
        run.request("probe").ended += Duration::from_millis(1)
    });
    finds(&[Anomaly::Unavailable], |run| {
        run.request("probe").began = Duration::from_secs(19)
    });
    finds(&[Anomaly::Unavailable], |run| {
        run.request("probe").completion = Some(Err("queued".to_owned()))
    });
}

#[test]
fn wrong_clock_may_do_harm_for_a_minute() {
    for (ended_s, expected) in [(80, [].as_slice()), (81, [Anomaly::Unavailable].as_slice())] {
        finds(expected, |run| {
            run.history.injections[0].kind = FaultKind::Clock;
            run.request("probe").ended = Duration::from_secs(ended_s);
        });
    }
}

#[test]
fn damage_excuses_only_the_loss_of_what_the_file_held() {
    let after_damage =
        |expected: &[Anomaly], node: usize, file: &str, result: Result<&str, &str>| {
            finds(expected, |run| {
                run.history.injections[0].victims = vec![node];
                run.history.injections[0].damaged = Some(file.into());
                run.request("task").answer = Ok("5f0c".to_owned());
                run.reads("task", result);
            });
        };
    after_damage(&[], 1, "store/000012.log", Err("damaged"));
    after_damage(
        &[Anomaly::WrongResult],
        1,
        "store/000012.log",
        Ok("task.0\n"),
    );
    after_damage(&[Anomaly::Lost], 1, "db/000012.log", Err("damaged"));
    after_damage(&[Anomaly::Lost], 2, "store/000012.log", Err("damaged"));
}

#[test]
fn crash_or_missing_load_fails_the_run() {
    finds(&[Anomaly::Incident], |run| {
        run.observed.incidents.push("node 1 exited".to_owned())
    });
    finds(&[Anomaly::NoLoad], |run| {
        for request in &mut run.history.requests[..4] {
            request.answer = Err("refused".to_owned());
        }
    });
}
