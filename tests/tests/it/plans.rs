//! Native jobs as the steps of a plan.

use mesh30k_plans_core::api::PlanDetail;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use serde_json::{Value, json};

#[test]
fn step_runs_the_program_that_an_earlier_step_has_built() {
    let mesh = TestMesh::start_distant(2, 1, 6);
    let user = Requester::at(&mesh, 2);
    let source = r#"built = native.run(command="install", args=["upper.sh", "out/upper"],
            mount={"/upper.sh": file("upper.sh")}, output="files");
        words = native.run(command="tools/upper", mount={"/tools": built}, each=["a", "1", "b"], on_failure="skip");
        file.write(from=file.join(from=words), path="words.txt");"#;
    user.write("job/job.plan", source);
    user.write("job/upper.sh", "#!/bin/sh\ntr a-z A-Z | grep '[A-Z]'\n");

    let detail: PlanDetail =
        serde_json::from_str(&user.ok("--json plan simulate job/job.plan")).unwrap();
    let simulation = detail.simulation.unwrap();
    assert!(
        simulation.effects[0]
            .description
            .starts_with(r#"native.run(command="install""#),
        "{simulation:?}"
    );
    assert_eq!(
        simulation.writes[0].diff, None,
        "the simulation has run a program"
    );

    user.ok("plan run --yes job/job.plan");
    assert_eq!(user.read("job/words.txt"), b"A\nB\n");

    let owner = mesh.api(2).as_owner().unwrap();
    let listed: Value = owner.get("/v1/tasks").unwrap();
    let made: Value = owner.post("/v1/logins", &json!({})).unwrap();
    let login = owner.with_token(made["token"].as_str().unwrap());
    let retry = format!(
        "/v1/tasks/{}/retry",
        listed["tasks"][0]["id"].as_str().unwrap()
    );
    let refusal = login
        .post::<_, Value>(&retry, &json!({}))
        .unwrap_err()
        .to_string();
    assert!(
        refusal.contains("a dashboard login cannot repeat"),
        "{refusal}"
    );
}
