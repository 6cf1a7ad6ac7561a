//! Faulty agents: the test acts as an attached program and violates the protocol.

use std::thread;
use std::time::Duration;

use mesh30k_api::agents::{AttachAnswer, Declaration};
use mesh30k_api::work::Job;
use mesh30k_client::tasks::{self, Module, TaskOrder};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::{AgentId, Uftns};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_membership_core::conflict::Observation;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use mesh30k_types::skill::Skill;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(40);

fn client(mesh: &TestMesh, number: u32) -> ApiClient {
    ApiClient::new(&mesh.node(number).api_url())
}

fn attach(node: ApiClient, name: &str, lease_ms: u64) -> (AgentId, ApiClient) {
    let (name, price_uftns) = (name.parse().unwrap(), Uftns(10_000));
    let declared = Declaration { name, skill: Skill::Run, price_uftns, slots: 1, lease_ms, energy: EnergySource::Grid };
    let attached: AttachAnswer = node.as_owner().unwrap().post("/v1/agents", &declared).unwrap();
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
fn next(worker: &ApiClient) -> Job {
    let ask = || worker.post::<_, Option<Job>>("/v1/work/next?wait_ms=1000", &()).unwrap();
    wait_until("work comes", WAIT_MAX, || ask().ok_or_else(|| "none".to_owned()))
}

fn done(worker: &ApiClient, job: &Job, output: &str) -> u16 {
    status(worker, &format!("/v1/work/{}/done", job.lease), &json!({ "output": output }))
}

pub(super) fn tokens_are_scoped(mesh: &TestMesh) {
    let (nobody, owner) = (client(mesh, 1), client(mesh, 1).as_owner().unwrap());
    let [(_, own), (_, other)] = ["own", "other"].map(|name| attach(nobody.clone(), name, 60_000));
    let made: Value = owner.post("/v1/tokens", &json!({ "name": "spender", "limit_uftns": 1 })).unwrap();
    let spender = nobody.clone().with_token(made["token"].as_str().unwrap());
    for path in ["/v1/agents", "/v1/agents/own/detach", "/v1/agents/own/trial", "/v1/tokens"] {
        assert_eq!([&nobody, &own, &spender].map(|who| status(who, path, &json!({}))), [401; 3], "{path}");
    }
    let asker = owner.clone();
    let trial = thread::spawn(move || asker.post::<_, Value>("/v1/agents/own/trial", &json!({ "input": "?" })));
    let job = next(&own);
    assert_eq!([&nobody, &owner, &spender, &other].map(|who| done(who, &job, "forged")), [401, 401, 401, 409]);
    assert_eq!(["first", "second"].map(|output| done(&own, &job, output)), [200, 409]);
    assert_eq!(trial.join().unwrap().unwrap()["output"], "first");
}

pub(super) fn lost_task_fails_over_and_frozen_task_fails(mesh: &TestMesh, shell: &Shell) {
    let order = |agent| {
        let (wallet, module) =
            (mesh.wallet("alice", 1), Module::Skill { skill: Skill::Run, name: "twin".parse().ok() });
        let order = TaskOrder { agent: Some(agent), ..TaskOrder::new(module, vec![b"?".to_vec()]) };
        thread::spawn(move || tasks::run(&wallet, &order, &|_| ()))
    };
    let (second, steady) = attach(client(mesh, 2), "twin", 60_000);
    let (first, silent) = attach(client(mesh, 1), "twin", 3_000);
    // Poll for work continuously from now on. Otherwise a machine stall could make the agent appear absent.
    let asking = silent.clone();
    let lost = thread::spawn(move || next(&asking));
    wait_until("both are listed", WAIT_MAX, || {
        let found = shell.run_ok("mesh find --capability attached --json");
        if found.matches("twin").count() == 2 { Ok(()) } else { Err(found) }
    });
    let task = order(first);
    let (lost, taken_over) = (lost.join().unwrap(), next(&steady));
    assert_eq!(lost.offer, taken_over.offer);
    assert_eq!((done(&silent, &lost, "late"), done(&steady, &taken_over, "in time")), (409, 200));
    let result = task.join().unwrap().unwrap();
    assert_eq!((result.parts[0].agent, &result.parts[0].output[..]), (second, &b"in time"[..]));
    assert!((5_000..100_000).contains(&result.price_uftns), "0.01 FTNS were asked: {result:?}");

    shell.run_ok("agent detach twin");
    let task = order(second);
    let job = next(&steady);
    shell.run_ok(&format!("freeze --scope agent:{second} --reason drill"));
    wait_until("a heartbeat reports the freeze", WAIT_MAX, || {
        let said = status(&steady, &format!("/v1/work/{}/heartbeat", job.lease), &json!({}));
        if said == 409 { Ok(()) } else { Err(said.to_string()) }
    });
    assert_eq!(done(&steady, &job, "frozen"), 409);
    let failure = format!("{:?}", task.join().unwrap());
    assert!(failure.contains("frozen: drill"), "{failure}");
    let owned_up = crate::conflicts::wait_for(mesh, &[first], "upheld").case.conflict;
    assert!(matches!(owned_up.observation, Observation::Failure { .. }), "{owned_up:?}");
}

pub(super) fn answer_is_decrypted_only_after_payment(mesh: &mut TestMesh) {
    const ANSWER: &str = "worth its price";
    let (_, oracle) = attach(client(mesh, 2), "oracle", 60_000);
    let worker = thread::spawn(move || [(); 2].map(|()| done(&oracle, &next(&oracle), ANSWER)));
    let (wallet, module) = (mesh.wallet("alice", 1), Module::Skill { skill: Skill::Run, name: "oracle".parse().ok() });
    let order = TaskOrder { deadline_ms: 120_000, ..TaskOrder::new(module, vec![b"?".to_vec()]) };
    let [(cheated, taken), (escrow, answers)] = [(); 2].map(|()| {
        let escrow = tasks::open(&wallet, &order).unwrap();
        let ask = || tasks::work_unpaid(wallet.client(), &order, escrow, &[0], &|_| ());
        (escrow, wait_until("it is answered", WAIT_MAX, || ask().map_err(|error| format!("{error:?}"))))
    });
    assert_eq!(worker.join().unwrap(), [200; 2]);
    tasks::cancel(&wallet, cheated).unwrap();
    let taken = &taken[0].1.output_hex;
    assert_ne!(*taken, hex::encode(ANSWER));

    mesh.kill(2);
    let paid = tasks::pay(&wallet, escrow, answers, &|_| ()).unwrap();
    mesh.restart(2);
    let opened = tasks::unseal(wallet.client(), &order, paid).unwrap().parts.remove(0);
    assert_eq!(opened.output, ANSWER.as_bytes());
    for release in [cheated, opened.release] {
        assert_eq!(
            status(wallet.client(), "/v1/tasks/decrypt", &json!({ "release": release, "encrypted_hex": taken })),
            422
        );
    }
}
