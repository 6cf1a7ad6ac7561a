//! Durable runs, through the HTTP API. Node 2 runs the plans, and pays node 1 for the sandboxed
//! steps.
//!
//! - `kills`: SIGKILL changes neither a run's result nor its cost, and repeats no effect.
//! - `control`: the budget, failures, freezes, cancellation, questions and the audit log.
//! - `doubts`: which calls have an unknown outcome, and which have not.

mod control;
mod doubts;
mod kills;

use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_plans_core::api::{
    AnswerRequest, ApproveRequest, PlanDetail, PlanRequest, PlanRow, Question, RunDetail, RunRow,
    RunState, StartAnswer,
};
use mesh30k_tests::audit::Audit;
use mesh30k_tests::cli::Background;
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

const NODE: u32 = 2;
/// Appends its input to the file `witness`, and hangs if the input is `hang`.
const WITNESS: &str = r#"--slots 1 -- sh -c 'read x; echo "$x" >> witness; [ "$x" != hang ] || sleep 60; sleep 0.05'"#;

struct Scene {
    _witness: Background,
    user: Requester,
    mesh: TestMesh,
}

#[test]
fn runs_survive_kills_and_obey_their_owner() {
    let mut scene = Scene::start();
    kills::interrupted_writes_are_recognised(&mut scene);
    control::budget_pauses_and_results_are_reused(&scene);
    control::freeze_pauses_writes_and_tasks(&scene);
    doubts::killed_or_unpaid_calls_are_not_repeated(&scene);
    control::questions_and_cancellation_survive_a_crash(&mut scene);
    doubts::crash_spares_refused_calls_and_unreadable_file_pauses(&mut scene);
}

#[test]
#[ignore = "takes minutes: make soak"]
fn plan_of_1000_steps_survives_100_kills() {
    kills::survive(&mut Scene::start(), 250, 100);
}

impl Scene {
    fn start() -> Self {
        let mesh = TestMesh::start(2, 1, 4);
        let user = Requester::at(&mesh, NODE);
        user.write("witness", "");
        // `agent attach` exits if its node dies before the trial has ended.
        let witness = user.start(
            "attach",
            &format!("agent attach witness --allow anyone --trial-input probe {WITNESS}"),
        );
        witness.wait_for("took");
        Self {
            _witness: witness,
            user,
            mesh,
        }
    }

    fn api(&self) -> ApiClient {
        self.user.api()
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8(self.user.read(name)).unwrap()
    }

    fn audit(&self) -> Audit {
        let api = self.mesh.api(NODE);
        let account = api.node_account(self.mesh.id(NODE)).unwrap();
        Audit::of(api, account)
    }

    /// Stores, approves and starts a plan whose folder is the user's home.
    fn run(&self, source: &str, budget: Uftns) -> Hash {
        let folder = self.user.path("").canonicalize().ok();
        let request = PlanRequest {
            source: source.to_owned(),
            name: "test".to_owned(),
            folder,
            ..Default::default()
        };
        let api = self.api().with_new_timeout(OUTCOME_TIMEOUT);
        let plan = api
            .post::<_, PlanDetail>("/v1/plans", &request)
            .unwrap()
            .plan
            .hash;
        let approval = ApproveRequest {
            budget_uftns: Some(budget),
            valid_ms: None,
        };
        api.post::<_, PlanRow>(&format!("/v1/plans/{plan}/approve"), &approval)
            .unwrap();
        api.post::<_, StartAnswer>(&format!("/v1/plans/{plan}/run"), &json!({}))
            .unwrap()
            .run
            .unwrap()
            .id
    }

    fn detail(&self, run: Hash) -> RunDetail {
        self.api().get(&format!("/v1/runs/{run}")).unwrap()
    }

    fn command(&self, run: Hash, command: &str, body: &Value) -> Result<RunRow, ClientError> {
        self.api().post(&format!("/v1/runs/{run}/{command}"), body)
    }

    fn answer(&self, run: Hash, question: &Question, answer: &str) -> Result<RunRow, ClientError> {
        self.command(
            run,
            "answer",
            &json!(AnswerRequest {
                question: question.id.clone(),
                answer: answer.to_owned()
            }),
        )
    }

    fn output(&self, run: Hash, step: &str) -> String {
        self.api()
            .text(&format!("/v1/runs/{run}/output?step={step}"))
            .unwrap()
    }

    #[track_caller]
    fn wait_for(&self, run: Hash, state: RunState) -> RunDetail {
        wait_until(
            &format!("the run is {state}"),
            OUTCOME_TIMEOUT,
            || match self.detail(run) {
                detail if detail.run.state == state => Ok(detail),
                detail => Err(format!("{:?}", detail.run)),
            },
        )
    }

    /// Kills the node, and waits until it serves its runs again.
    fn crash(&mut self) {
        self.mesh.kill(NODE);
        self.restart();
    }

    fn restart(&mut self) {
        self.mesh.restart(NODE);
        wait_until("the node serves its runs", RETURN_MAX, || {
            let api = ApiClient::new(&self.mesh.node(NODE).api_url());
            api.get::<Vec<RunRow>>("/v1/runs")
                .map_err(|error| error.to_string())
        });
    }
}
