//! SIGKILL at random stages of a task changes neither its output nor its cost.

use std::collections::BTreeSet;
use std::fs;

use mesh30k_api::tasks::{RetryRequest, TaskState};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_tests::audit::Audit;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::store::write_ahead_log;
use mesh30k_tests::tasks::{sandbox_workers, submit, toolbox_task};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_closely, wait_until};
use rustix::process::{Signal, kill_process};

use super::four_nodes;

const REQUESTER: u32 = 1;
const HOSTS: [u32; 2] = [2, 3];
const PARTS: u32 = 6;
/// A kill comes after fewer entries than this. Each part is at least placed, fetched and run, so the
/// last quarter of the range mostly hits the last payments.
const TIMELINE_ENTRIES_MAX: u32 = 4 * PARTS;

#[derive(Clone, Copy, Debug)]
enum Victim {
    Host,
    Worker,
    Requester,
    /// The ledger's leader. If that is the requester, the one validator that has no part in the
    /// task.
    Validator,
}

#[test]
#[ignore = "takes minutes: make soak"]
fn each_part_is_paid_once_despite_100_kills() {
    survive(100);
}

#[test]
fn task_with_a_truncated_journal_does_not_pay_again() {
    let mut mesh = four_nodes();
    let audit = Audit::begin(&mesh, REQUESTER, "alice");
    let task = start(&mesh, &["once".to_owned()]);
    assert_eq!(
        owner(&mesh).wait_task(&task).unwrap().state,
        TaskState::Done
    );
    assert!(mesh.stop(REQUESTER));
    let log = write_ahead_log(&mesh.node(REQUESTER).data_dir);
    let bytes = fs::read(&log).unwrap();
    let charged = br#"{"charged":"#;
    fs::write(
        &log,
        &bytes[..bytes
            .windows(charged.len())
            .position(|it| it == charged)
            .unwrap()],
    )
    .unwrap();
    mesh.restart(REQUESTER);
    mesh.wait_caught_up(REQUESTER, HOSTS[0]);

    let api = owner(&mesh);
    let resumed = api.wait_task(&task).unwrap();
    api.retry_task(&task, &RetryRequest::default()).unwrap();
    for status in [resumed, api.wait_task(&task).unwrap()] {
        let is_explained = status
            .reason
            .as_ref()
            .is_some_and(|reason| reason.contains("may be paid already"));
        assert!(
            status.state == TaskState::Failed && is_explained,
            "{status:?}"
        );
    }
    assert_eq!(audit.finish().payments.len(), 1);
}

fn survive(kills: u32) {
    let mut mesh = four_nodes();
    let victims = [
        Victim::Host,
        Victim::Worker,
        Victim::Requester,
        Victim::Validator,
    ];
    for (round, victim) in (0..kills).zip(victims.into_iter().cycle()) {
        let audit = Audit::begin(&mesh, REQUESTER, "alice");
        let inputs: Vec<String> = (0..PARTS)
            .map(|part| format!("part {part} of round {round}"))
            .collect();
        let task = start(&mesh, &inputs);
        let [stage, host, ..] = Hash::of(&round.to_le_bytes()).0.map(u32::from);
        wait_for_entries(&owner(&mesh), &task, stage % TIMELINE_ENTRIES_MAX);
        kill(&mut mesh, victim, HOSTS[host as usize % HOSTS.len()], &task);

        let api = owner(&mesh);
        let status = api.wait_task(&task).unwrap();
        let timeline = api.task_timeline(&task).unwrap();
        let context = format!("round {round}, {victim:?}: {status:?}\n{timeline:#?}");
        assert!(
            status.state == TaskState::Done && status.liars.is_empty(),
            "{context}"
        );
        for (part, input) in (0..).zip(&inputs) {
            assert_eq!(
                api.part_stdout(&task, part).unwrap(),
                input.as_bytes(),
                "{context}"
            );
        }
        let statement = audit.finish();
        let paid: BTreeSet<_> = statement
            .payments
            .iter()
            .map(|payment| payment.transaction)
            .collect();
        let accepted = api
            .task_parts(&task)
            .unwrap()
            .into_iter()
            .filter_map(|part| part.result?.run?.payment);
        assert!(
            statement.runs() == inputs.len() && paid == accepted.collect(),
            "{statement:?}\n{context}"
        );
        assert_eq!(
            status.bill.cost_uftns.0,
            statement.cost_uftns(),
            "{context}"
        );
    }
}

/// Waits until the requester's node serves its tasks, and returns a client with its owner token.
fn owner(mesh: &TestMesh) -> ApiClient {
    wait_until("the requester serves its tasks", RETURN_MAX, || {
        let api = ApiClient::new(&mesh.node(REQUESTER).api_url())
            .as_owner()
            .map_err(|error| error.to_string())?;
        api.tasks().map_err(|error| error.to_string())?;
        Ok(api)
    })
}

fn start(mesh: &TestMesh, inputs: &[String]) -> Hash {
    let mut spec = toolbox_task(&owner(mesh), &["spin", "300"], inputs).unwrap();
    spec.options.hosts = HOSTS.map(|number| mesh.id(number)).to_vec();
    submit(&mesh.wallet("alice", REQUESTER), spec).unwrap()
}

fn has_ended(api: &ApiClient, task: &Hash) -> bool {
    api.task(task).unwrap().state.has_ended()
}

fn wait_for_entries(api: &ApiClient, task: &Hash, count: u32) {
    wait_closely(
        &format!("the timeline has {count} entries"),
        OUTCOME_TIMEOUT,
        || {
            let timeline = api.task_timeline(task).unwrap();
            if timeline.len() >= count as usize || has_ended(api, task) {
                Ok(())
            } else {
                Err(format!("{timeline:?}"))
            }
        },
    );
}

fn kill(mesh: &mut TestMesh, victim: Victim, host: u32, task: &Hash) {
    let number = match victim {
        Victim::Worker => return kill_workers(mesh, task),
        Victim::Host => host,
        Victim::Requester => REQUESTER,
        Victim::Validator => Some(mesh.leader())
            .filter(|leader| *leader != REQUESTER)
            .unwrap_or(4),
    };
    mesh.kill(number);
    mesh.restart(number);
    let other = mesh.others(number)[0];
    mesh.wait_caught_up(number, other);
}

/// Kills the sandbox workers of the hosts, and the ones with which the requester verifies.
fn kill_workers(mesh: &mut TestMesh, task: &Hash) {
    let api = owner(mesh);
    let nodes = [REQUESTER, HOSTS[0], HOSTS[1]].map(|number| mesh.pid(number));
    wait_closely("a worker is killed", OUTCOME_TIMEOUT, || {
        let workers = nodes.into_iter().flat_map(sandbox_workers);
        let killed = workers
            .filter(|worker| kill_process(*worker, Signal::KILL).is_ok())
            .count();
        if killed > 0 || has_ended(&api, task) {
            Ok(())
        } else {
            Err("no worker is running".to_owned())
        }
    });
}
