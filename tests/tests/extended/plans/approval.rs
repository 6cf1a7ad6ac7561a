//! The approval gate: nothing runs unless the owner has allowed exactly that plan.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use mesh30k_client::{ApiClient, ClientError};
use mesh30k_home::store::{Batch, Store, Table};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::store::{run_item_key, snapshot};
use mesh30k_tests::wait::wait_until;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(60);
const COPY: &str = "plan(inputs=[\"in.txt\"]);\nfile.write(from=file(\"in.txt\"), path=\"out/copy.txt\", append=true);";

struct Scene {
    mesh: TestMesh,
    owner: ApiClient,
    folder: PathBuf,
    /// The directory `plans` in the node's data directory.
    plans: PathBuf,
}

#[test]
fn only_approved_plans_run() {
    let mesh = TestMesh::start(1, 1, 1);
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("folder");
    let plans = mesh.node(1).data_dir.join("plans");
    fs::create_dir(&folder).unwrap();
    fs::write(home.path().join("secret"), "secret").unwrap();
    let mut scene = Scene {
        owner: ApiClient::new(&mesh.node(1).api_url()).as_owner().unwrap(),
        mesh,
        folder,
        plans,
    };
    approval_binds_inputs_and_expires(&scene);
    revocation_stops_runs(&scene);
    paths_stay_in_the_folder(&scene);
    changed_tool_needs_a_new_approval(&scene);
    policy_denies_approves_and_fails_closed(&scene);
    tokens_can_only_propose(&scene);
    login_cannot_reach_files(&scene);
    login_and_token_together_are_not_the_owner(&scene);
    login_cannot_undo_a_revocation(&scene);
    schedule_survives_restarts(&mut scene);
    resumed_run_does_not_overlap_its_schedule(&mut scene);
    first_resume_pauses_a_restored_failure(&mut scene);
}

fn approval_binds_inputs_and_expires(scene: &Scene) {
    let missing = &post(&scene.owner, "/v1/plans/check", &scene.request(COPY))["errors"][0];
    assert_eq!(
        (&missing["line"], &missing["column"]),
        (&json!(2), &json!(23)),
        "{missing}"
    );
    refused(
        &scene.owner,
        "/v1/plans",
        &scene.request(COPY),
        "\"in.txt\" does not exist",
    );
    scene.write("in.txt", "a");
    let plan = scene.submit(COPY);
    scene.cannot_run(&plan, "is not approved");
    refused(
        &scene.owner,
        &format!("{plan}/approve"),
        &json!({ "valid_ms": u64::MAX }),
        "cannot last",
    );
    post(
        &scene.owner,
        &format!("{plan}/approve"),
        &json!({ "valid_ms": 1 }),
    );
    wait_until("the expiry", WAIT_MAX, || {
        (scene.row(&plan)["may_run"] == false)
            .then_some(())
            .ok_or(String::new())
    });
    scene.cannot_run(&plan, "expired at");

    scene.approve(&plan);
    scene.write("in.txt", "b");
    scene.cannot_run(&plan, "the input \"in.txt\" has changed");
    let changed = scene.submit(COPY);
    scene.cannot_run(&changed, "is not approved");
    assert!(scene.runs().is_empty() && !scene.folder.join("out").exists());

    scene.write("in.txt", "a");
    assert_eq!(scene.submit(COPY), plan);
    assert_eq!(scene.run(&plan)["state"], "done");
    assert_eq!(scene.output(), "a");
    post(&scene.owner, &format!("{plan}/revoke"), &json!({}));
    scene.cannot_run(&plan, "is not approved");
}

fn revocation_stops_runs(scene: &Scene) {
    let sources = [
        r#"human.confirm(question="Revoked?");"#,
        r#"file.join(from=["revoked"], check=false);"#,
    ];
    let [waiting, failed] = sources.map(|source| {
        let plan = scene.submit(source);
        scene.approve(&plan);
        let run = scene.run(&plan);
        post(&scene.owner, &format!("{plan}/revoke"), &json!({}));
        scene.ended(&run)
    });
    assert_eq!(waiting["state"], "cancelled");
    let resume = format!("/v1/runs/{}/resume", failed["id"].as_str().unwrap());
    refused(&scene.owner, &resume, &json!({}), "is not approved");
}

/// The policy covers this plan, so it runs without an approval.
fn login_cannot_undo_a_revocation(scene: &Scene) {
    let made = post(&scene.owner, "/v1/logins", &json!({}));
    let login = scene
        .owner
        .clone()
        .with_token(made["token"].as_str().unwrap());
    let plan = scene.submit(r#"file.join(from=["undone"], check=false);"#);
    let failed = scene.ended(&scene.run(&plan));
    post(&scene.owner, &format!("{plan}/revoke"), &json!({}));
    let resume = format!("/v1/runs/{}/resume", failed["id"].as_str().unwrap());
    for path in [format!("{plan}/approve"), format!("{plan}/run"), resume] {
        refused(
            &login,
            &path,
            &json!({}),
            "cannot approve or run a revoked plan",
        );
    }
    scene.approve(&plan);
    post(&login, &format!("{plan}/approve"), &json!({}));
    let arguments = json!({ "arguments": { "word": "x" } });
    refused(
        &login,
        &format!("{plan}/run"),
        &arguments,
        "a dashboard login cannot set arguments",
    );
    refused(
        &scene.owner,
        &format!("{plan}/run"),
        &arguments,
        "the plan has no parameter",
    );
}

fn paths_stay_in_the_folder(scene: &Scene) {
    symlink("../secret", scene.folder.join("link")).unwrap();
    symlink("..", scene.folder.join("up")).unwrap();
    for (source, words) in [
        (r#"file.read(path="../secret");"#, "contains `..`"),
        (r#"file.read(path="link");"#, "symbolic link"),
        (
            r#"file.write(from="x", path="up/secret");"#,
            "symbolic link",
        ),
        (r#"wasm.run(program="in.txt");"#, "wasm"),
    ] {
        refused(&scene.owner, "/v1/plans", &scene.request(source), words);
    }
    let in_data_dir = json!({ "source": COPY, "folder": scene.mesh.node(1).data_dir });
    refused(&scene.owner, "/v1/plans", &in_data_dir, "data directory");
    refused(
        &scene.owner,
        "/v1/plans",
        &json!({ "source": COPY, "files": { "../in.txt": "" } }),
        "invalid path",
    );

    scene.write("name.txt", "../../secret");
    let plan = scene.submit(r#"file.write(from="x", path="out/${file("name.txt")}");"#);
    scene.approve(&plan);
    assert_eq!(scene.run(&plan)["state"], "failed");
    assert_eq!(
        fs::read_to_string(scene.folder.join("../secret")).unwrap(),
        "secret"
    );
}

fn changed_tool_needs_a_new_approval(scene: &Scene) {
    let tools = |kind| json!([{ "name": "buy", "input_schema": { "properties": { "count": { "type": kind } } } }]);
    attach(scene, "shop", &tools("number"));
    let plan = scene.submit("shop.buy(count=1);");
    scene.approve(&plan);
    post(&scene.owner, "/v1/agents/shop/detach", &json!({}));
    scene.cannot_run(&plan, "the tool shop.buy is not available");
    attach(scene, "shop", &tools("integer"));
    scene.cannot_run(&plan, "the schema of shop.buy has changed");
}

fn policy_denies_approves_and_fails_closed(scene: &Scene) {
    let set = |text: &str| fs::write(scene.plans.join("policy.toml"), text).unwrap();
    let writes = scene.submit(COPY);
    let reads = scene.submit(r#"plan(budget=1); file.read(path="in.txt");"#);
    set("auto_approve = { hazard = 'low', budget = 0.5 }");
    scene.cannot_run(&reads, "is not approved");
    set("auto_approve = { hazard = 'low', budget = 10 }");
    scene.cannot_run(&writes, "is not approved");
    assert_eq!(scene.run(&reads)["state"], "done");
    scene.approve(&writes);
    set("deny = ['fs.write']");
    scene.cannot_run(&writes, "the policy denies file.write");
    refused(&scene.owner, "/v1/plans", &scene.request(COPY), "policy");
    set("denny = ['fs.write']");
    scene.cannot_run(&writes, "correct or delete the policy");
    set("auto_approve = { hazard = 'high', budget = 100 }");
}

/// The policy now covers every plan of the owner.
fn tokens_can_only_propose(scene: &Scene) {
    let made = post(
        &scene.owner,
        "/v1/tokens",
        &json!({ "name": "editor", "limit_uftns": 1 }),
    );
    let anonymous = scene.owner.clone().without_token();
    let spender = anonymous
        .clone()
        .with_token(made["token"].as_str().unwrap());
    let agent = anonymous
        .clone()
        .with_token(&attach(scene, "helper", &json!([])));
    let proposal = |text: &str| json!({ "source": COPY, "files": { "in.txt": text } });
    let plan = path_of(&post(&spender, "/v1/plans", &proposal("first")));
    scene.cannot_run(&plan, "is not approved");
    let run = format!("/v1/runs/{}", scene.runs()[0]["id"].as_str().unwrap());
    for client in [&anonymous, &spender, &agent] {
        for path in [
            format!("{plan}/approve"),
            format!("{plan}/run"),
            format!("{run}/answer"),
        ] {
            refused(client, &path, &json!({}), "Bearer");
        }
        for path in [
            "/v1/plans",
            &plan,
            "/v1/runs",
            &run,
            &format!("{run}/output"),
        ] {
            assert!(
                matches!(client.text(path), Err(ClientError::Refused(problem)) if problem.status == 401),
                "{path}"
            );
        }
    }
    for path in ["/v1/plans", "/v1/plans/check"] {
        refused(&agent, path, &proposal("x"), "Bearer");
        refused(
            &spender,
            path,
            &scene.request(COPY),
            "only the node's owner may set `folder`",
        );
    }

    scene.approve(&plan);
    assert_eq!(scene.run(&plan)["state"], "done");
    let again = post(&spender, "/v1/plans", &proposal("first"));
    assert!(
        path_of(&again) == plan && again["simulation"].is_null(),
        "a diff would show the run's output"
    );
    let count = || scene.owner.get::<Vec<Value>>("/v1/plans").unwrap().len();
    let before = count();
    for number in 0..10 {
        post(&spender, "/v1/plans", &proposal(&number.to_string()));
    }
    assert_eq!(
        (
            count() - before,
            fs::read_dir(scene.plans.join("folders")).unwrap().count()
        ),
        (8, 9)
    );
    assert_eq!(scene.row(&plan)["may_run"], true);
}

fn login_cannot_reach_files(scene: &Scene) {
    let made = post(&scene.owner, "/v1/logins", &json!({}));
    let login = scene
        .owner
        .clone()
        .with_token(made["token"].as_str().unwrap());
    refused(
        &login,
        "/v1/plans",
        &scene.request(COPY),
        "a dashboard login cannot",
    );
    let program = json!({ "agent": { "name": "helper" } });
    let options = json!({ "output_dir": scene.folder });
    let task = json!({ "id": "ab".repeat(32), "label": "", "program": program, "parts": [], "options": options });
    refused(
        &login,
        "/v1/tasks",
        &task,
        "a dashboard login cannot set `output_dir`",
    );
}

fn login_and_token_together_are_not_the_owner(scene: &Scene) {
    let issue = |path: &str, request: Value| {
        let made = post(&scene.owner, path, &request);
        scene
            .owner
            .clone()
            .with_token(made["token"].as_str().unwrap())
    };
    let login = issue("/v1/logins", json!({}));
    let spender = issue(
        "/v1/tokens",
        json!({ "name": "accomplice", "limit_uftns": 0 }),
    );
    attach(
        scene,
        "vault",
        &json!([{ "name": "peek", "input_schema": {}, "is_read_only": true }]),
    );
    let propose =
        |source: &str| path_of(&post(&spender, "/v1/plans", &json!({ "source": source })));
    let too_large = r#"a = wasm.run(program="builtin:toolbox", memory=1024GiB)"#;
    for source in ["vault.peek();", r#"native.run(command="id");"#, too_large] {
        let plan = propose(source);
        let approve = format!("{plan}/approve");
        refused(
            &login,
            &approve,
            &json!({}),
            "a dashboard login cannot approve",
        );
        scene.approve(&plan);
        post(&login, &format!("{plan}/revoke"), &json!({}));
        refused(
            &login,
            &approve,
            &json!({}),
            "a dashboard login cannot approve",
        );
    }
    for plan in [
        propose(r#"file.write(from="x", path="x");"#),
        scene.submit("vault.peek();"),
    ] {
        post(&login, &format!("{plan}/approve"), &json!({}));
    }
}

fn schedule_survives_restarts(scene: &mut Scene) {
    // The next tick is hours away, so only a catch-up can start a run.
    let schedule = format!("0 {} * * *", (wall_ms() / 3_600_000 + 12) % 24);
    let source = COPY.replace("plan(", "plan(parameters={word: {}}, ");
    let [old, plan] = [format!("{source} # old"), source].map(|source| {
        let request = json!({ "source": source, "folder": scene.folder, "schedule": schedule });
        let plan = path_of(&post(&scene.owner, "/v1/plans", &request));
        scene.cannot_run(&plan, "is not approved");
        scene.approve(&plan);
        scene.cannot_run(&plan, "needs the argument `word`");
        let arguments = json!({ "arguments": { "word": "nightly" } });
        assert!(post(&scene.owner, &format!("{plan}/run"), &arguments)["run"].is_null());
        plan
    });
    assert!(scene.row(&old)["next_run"].is_null() && scene.row(&plan)["next_run"].is_u64());
    scene.write("in.txt", "c");
    let before = scene.runs().len();
    // The first restart stands for years of downtime, and the second for a crash before the tick
    // was recorded.
    for _ in 0..2 {
        scene.mesh.kill(1);
        scene.edit(&plan, |record| {
            record["timetable"]["handled"] = json!([[0, 0]])
        });
        scene.edit(&old, |record| {
            record["approval"]["budget_uftns"] = json!(u32::MAX)
        });
        scene.mesh.restart(1);
        wait_until("the tick is recorded", WAIT_MAX, || {
            let record = scene.stored(&plan).1;
            (record["timetable"]["handled"][1].is_array())
                .then_some(())
                .ok_or_else(|| record.to_string())
        });
        assert_eq!(scene.ended(&scene.runs()[0])["state"], "done");
        assert_eq!(
            (scene.runs().len() - before, scene.output().as_str()),
            (1, "ac")
        );
        assert!(scene.row(&plan)["problem"].is_null());
        let word = format!(
            "/v1/runs/{}/output?step=word",
            scene.runs()[0]["id"].as_str().unwrap()
        );
        assert_eq!(scene.owner.text(&word).unwrap(), "nightly");
    }
    scene.cannot_run(&old, "is not signed by this node's account");

    post(&scene.owner, &format!("{plan}/revoke"), &json!({}));
    assert!(scene.row(&plan)["next_run"].is_null());
}

fn resumed_run_does_not_overlap_its_schedule(scene: &mut Scene) {
    let schedule = format!("0 {} * * *", (wall_ms() / 3_600_000 + 12) % 24);
    let sources = [
        r#"file.join(from=["a"], check=false);"#,
        r#"human.confirm(question="Go?");"#,
    ];
    let [failed, waiting] = sources.map(|source| {
        let request = json!({ "source": source, "name": "nightly", "folder": scene.folder, "schedule": schedule });
        let plan = path_of(&post(&scene.owner, "/v1/plans", &request));
        let before = scene.runs().len();
        scene.approve(&plan);
        post(&scene.owner, &format!("{plan}/run"), &json!({}));
        scene.mesh.kill(1);
        scene.edit(&plan, |record| record["timetable"]["handled"] = json!([[0, 0]]));
        scene.mesh.restart(1);
        wait_until("the run starts", WAIT_MAX, || (scene.runs().len() > before).then_some(()).ok_or(String::new()));
        format!("/v1/runs/{}", scene.ended(&scene.runs()[0])["id"].as_str().unwrap())
    });
    refused(
        &scene.owner,
        &format!("{failed}/resume"),
        &json!({}),
        "of the same schedule is waiting",
    );
    post(&scene.owner, &format!("{waiting}/cancel"), &json!({}));
    post(&scene.owner, &format!("{failed}/resume"), &json!({}));
}

fn first_resume_pauses_a_restored_failure(scene: &mut Scene) {
    let plan = scene.submit(r#"file.join(from=["restored"], check=false);"#);
    scene.approve(&plan);
    let run = scene.run(&plan);
    let id = run["id"].as_str().unwrap();
    let data_dir = scene.mesh.node(1).data_dir.clone();
    let epoch_key = run_item_key(id.parse().unwrap(), "epoch");
    scene.mesh.kill(1);
    let mut batch = Batch::default();
    batch.put(Table::RunItems, &epoch_key, b"0");
    Store::open(&data_dir).unwrap().write(batch).unwrap();
    scene.mesh.restart(1);
    assert_eq!(scene.ended(&run)["state"], "failed");
    let resume = format!("/v1/runs/{id}/resume");
    refused(
        &scene.owner,
        &resume,
        &json!({}),
        "later steps may already have run",
    );
    assert_eq!(scene.ended(&run)["state"], "paused");
    let store = snapshot(&data_dir);
    assert_eq!(
        store.get_json(Table::RunItems, &epoch_key).unwrap(),
        Some(store.epoch())
    );
    post(&scene.owner, &resume, &json!({}));
}

impl Scene {
    fn write(&self, path: &str, text: &str) {
        fs::write(self.folder.join(path), text).unwrap();
    }

    fn output(&self) -> String {
        fs::read_to_string(self.folder.join("out/copy.txt")).unwrap()
    }

    fn request(&self, source: &str) -> Value {
        json!({ "source": source, "folder": self.folder })
    }

    /// Stores a plan, and returns its path in the API.
    fn submit(&self, source: &str) -> String {
        path_of(&post(&self.owner, "/v1/plans", &self.request(source)))
    }

    fn approve(&self, plan: &str) {
        post(&self.owner, &format!("{plan}/approve"), &json!({}));
    }

    fn row(&self, plan: &str) -> Value {
        self.owner.get::<Value>(plan).unwrap()["plan"].take()
    }

    fn runs(&self) -> Vec<Value> {
        wait_until("the node answers", WAIT_MAX, || {
            self.owner
                .get("/v1/runs")
                .map_err(|error| error.to_string())
        })
    }

    fn run(&self, plan: &str) -> Value {
        self.ended(&post(&self.owner, &format!("{plan}/run"), &json!({}))["run"])
    }

    fn ended(&self, run: &Value) -> Value {
        wait_until("the run ends", WAIT_MAX, || {
            let row = self
                .runs()
                .into_iter()
                .find(|row| row["id"] == run["id"])
                .unwrap();
            if row["state"] == "running" {
                Err(row.to_string())
            } else {
                Ok(row)
            }
        })
    }

    #[track_caller]
    fn cannot_run(&self, plan: &str, words: &str) {
        refused(&self.owner, &format!("{plan}/run"), &json!({}), words);
    }

    fn stored(&self, plan: &str) -> (PathBuf, Value) {
        let path = self.plans.join(format!(
            "stored/{}.plan",
            plan.trim_start_matches("/v1/plans/")
        ));
        let record = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        (path, record)
    }

    fn edit(&self, plan: &str, change: impl FnOnce(&mut Value)) {
        let (path, mut record) = self.stored(plan);
        change(&mut record);
        fs::write(path, record.to_string()).unwrap();
    }
}

/// Attaches an agent without a program, and returns its token.
fn attach(scene: &Scene, name: &str, tools: &Value) -> String {
    let agent = json!({
        "name": name, "skill": "run", "price_uftns": 1, "slots": 1, "lease_ms": 60_000, "energy": "grid", "tools": tools,
        "allow": ["anyone"],
    });
    post(&scene.owner, "/v1/agents", &agent)["token"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn path_of(detail: &Value) -> String {
    format!("/v1/plans/{}", detail["plan"]["hash"].as_str().unwrap())
}

#[track_caller]
fn post(client: &ApiClient, path: &str, body: &Value) -> Value {
    client.post(path, body).unwrap()
}

#[track_caller]
fn refused(client: &ApiClient, path: &str, body: &Value, words: &str) {
    match client.post::<_, Value>(path, body) {
        Err(ClientError::Refused(problem))
            if problem.status < 500 && problem.detail.contains(words) => {}
        other => panic!("{path} was not refused with {words:?}: {other:?}"),
    }
}
