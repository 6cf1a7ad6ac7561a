//! Faulty agents: the test acts as an attached program and violates the protocol.

use std::thread;
use std::time::Duration;

use mesh30k_api::agents::{AttachAnswer, Declaration};
use mesh30k_api::work::LeasedCall;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AgentId, Uftns};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_membership_core::conflict::Observation;
use mesh30k_tests::audit::Audit;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::wait_until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(40);

fn client(mesh: &TestMesh, number: u32) -> ApiClient {
    ApiClient::new(&mesh.node(number).api_url())
}

fn attach(node: ApiClient, name: &str, lease_ms: u64) -> (AgentId, ApiClient) {
    attach_at(node, name, lease_ms, Skill::Run, Uftns(10_000))
}

fn attach_at(
    node: ApiClient,
    name: &str,
    lease_ms: u64,
    skill: Skill,
    price_uftns: Uftns,
) -> (AgentId, ApiClient) {
    let name = name.parse().unwrap();
    let energy = EnergySource::Grid;
    let allow = Default::default();
    let declared = Declaration {
        description: None,
        input_schema: None,
        fingerprint: None,
        tools: Vec::new(),
        name,
        skill,
        price_uftns,
        slots: 1,
        on_event: false,
        events_per_hour: None,
        lease_ms,
        timeout_ms: None,
        energy,
        allow,
        spend_uftns: Uftns::ZERO,
        model: None,
        checks: Default::default(),
    };
    let attached: AttachAnswer = node
        .as_owner()
        .unwrap()
        .post("/v1/agents", &declared)
        .unwrap();
    (attached.agent, node.with_token(&attached.token))
}

fn status(client: &ApiClient, path: &str, body: &Value) -> u16 {
    match client.post::<_, Value>(path, body) {
        Ok(_) => 200,
        Err(ClientError::Refused(problem)) => problem.status,
        Err(error) => panic!("{path}: {error}"),
    }
}

#[track_caller]
fn next(worker: &ApiClient) -> LeasedCall {
    let ask = || {
        worker
            .post::<_, Option<LeasedCall>>("/v1/work/next?wait_ms=1000", &())
            .unwrap()
    };
    wait_until("work comes", WAIT_MAX, || {
        ask().ok_or_else(|| "none".to_owned())
    })
}

fn done(worker: &ApiClient, leased: &LeasedCall, output: &str) -> u16 {
    status(
        worker,
        &format!("/v1/work/{}/done", leased.lease),
        &json!({ "output": output }),
    )
}

pub(super) fn tokens_are_scoped(mesh: &TestMesh) {
    let nobody = client(mesh, 1).without_token();
    let owner = client(mesh, 1);
    let [(_, own), (_, other)] = ["own", "other"].map(|name| attach(owner.clone(), name, 60_000));
    let made: Value = owner
        .post(
            "/v1/tokens",
            &json!({ "name": "spender", "limit_uftns": 1 }),
        )
        .unwrap();
    let spender = nobody.clone().with_token(made["token"].as_str().unwrap());
    for path in [
        "/v1/agents",
        "/v1/agents/own/detach",
        "/v1/agents/own/trial",
        "/v1/tokens",
    ] {
        assert_eq!(
            [&nobody, &own, &spender].map(|who| status(who, path, &json!({}))),
            [401; 3],
            "{path}"
        );
    }
    let asker = owner.clone();
    let trial = thread::spawn(move || {
        asker.post::<_, Value>("/v1/agents/own/trial", &json!({ "input": "?" }))
    });
    let leased = next(&own);
    assert_eq!(
        [&nobody, &owner, &spender, &other].map(|who| done(who, &leased, "forged")),
        [401, 401, 401, 409]
    );
    let call = |lease: Option<_>| json!({ "agent": "other", "input": "?", "lease": lease });
    assert_eq!(
        [&spender, &other].map(|who| status(who, "/v1/calls", &call(Some(leased.lease)))),
        [400, 409]
    );
    assert_eq!(
        ["first", "second"].map(|output| done(&own, &leased, output)),
        [200, 409]
    );
    assert_eq!(
        [None, Some(leased.lease)].map(|lease| status(&own, "/v1/calls", &call(lease))),
        [400, 409]
    );
    assert_eq!(trial.join().unwrap().unwrap()["output"], "first");
}

/// The twins have different owners, so the task selects them by their skill. The cheaper one gets
/// it first.
pub(super) fn lost_task_fails_over_and_frozen_task_waits(mesh: &TestMesh) {
    let user = Requester::at(mesh, 1);
    let audit = Audit::begin(mesh, 1, "alice");
    let (second, steady) = attach_at(
        client(mesh, 2),
        "twin",
        60_000,
        Skill::Review,
        Uftns(10_000),
    );
    let (first, silent) = attach_at(client(mesh, 3), "twin", 3_000, Skill::Review, Uftns(6_000));
    // Poll for work continuously from now on. Otherwise a machine stall could make the agent appear
    // absent.
    let asking = silent.clone();
    let lost = thread::spawn(move || next(&asking));
    user.wait_for_agents("twin", 2);
    let task = user.detach("review --text '?' --prefer cheap --key alice");
    let lost = lost.join().unwrap();
    let taken_over = next(&steady);
    assert_eq!(lost.offer, taken_over.offer);
    assert_eq!(
        (
            done(&silent, &lost, "late"),
            done(&steady, &taken_over, "in time")
        ),
        (409, 200)
    );
    assert_eq!(user.ok(&format!("task wait {task}")), "in time");
    let paid: Vec<_> = audit
        .finish()
        .payments
        .iter()
        .map(|it| (it.receipt.report.agent, it.price.base))
        .collect();
    assert_eq!(paid, [(second, Uftns(10_000))]);

    let task = user.detach(&format!(
        "review --text '?' --host {} --key alice",
        mesh.id(2)
    ));
    let leased = next(&steady);
    user.ok(&format!("freeze --scope agent:{second} --reason drill"));
    wait_until("a heartbeat reports the freeze", WAIT_MAX, || {
        let said = status(
            &steady,
            &format!("/v1/work/{}/heartbeat", leased.lease),
            &json!({}),
        );
        if said == 409 {
            Ok(())
        } else {
            Err(said.to_string())
        }
    });
    assert_eq!(done(&steady, &leased, "frozen"), 409);
    user.ok(&format!("thaw --scope agent:{second} --reason over"));
    assert_eq!(done(&steady, &next(&steady), "thawed"), 200);
    assert_eq!(user.ok(&format!("task wait {task}")), "thawed");
    let owned_up = crate::conflicts::wait_for(mesh, &[first], "upheld")
        .case
        .conflict;
    assert!(
        matches!(owned_up.observation, Observation::Failure { .. }),
        "{owned_up:?}"
    );
}

/// Suspends the only validator, so that the requester cannot pay for its answer. Then kills the host.
pub(super) fn answer_needs_no_block_and_absent_host_is_paid(mesh: &mut TestMesh) {
    const ANSWER: &str = "worth its price";
    let user = Requester::at(mesh, 3);
    let audit = Audit::begin(mesh, 1, "alice");
    let validator = Pid::from_raw(mesh.pid(1).cast_signed()).unwrap();
    let (_, oracle) = attach(client(mesh, 2), "oracle", 60_000);
    user.wait_for_agents("oracle", 1);
    let task = user.detach("oracle --text '?' --key alice");
    let leased = next(&oracle);

    kill_process(validator, Signal::STOP).unwrap();
    assert_eq!(done(&oracle, &leased, ANSWER), 200);
    let answered = user.exits(0, &format!("task wait {task}"), "being paid");
    assert_eq!(answered.stdout, ANSWER);

    mesh.kill(2);
    kill_process(validator, Signal::CONT).unwrap();
    let bill = user.api().wait_task(&task).unwrap().bill;
    assert!(bill.owed_uftns.is_zero(), "{bill:?}");
    assert_eq!(audit.finish().payments.len(), 1);
}
