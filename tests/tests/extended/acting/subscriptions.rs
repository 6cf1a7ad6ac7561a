//! The ledger and the registry follow the subscriptions of attached agents.

use mesh30k_api::agents::{AttachedRow, CheckpointRow, GroupAnswer};
use mesh30k_api::mesh::{AgentRow, MeshLayout};
use mesh30k_tests::native::{ok, started};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

/// More agents than one transaction can register or update.
const GROUP_SIZE: usize = 520;

fn subscriber(name: &str) -> Value {
    json!({
        "name": name, "skill": "run", "price_uftns": 0, "slots": 0, "lease_ms": 60_000, "energy": "grid",
        "on_event": true,
    })
}

#[test]
fn group_attaches_and_detaches_as_a_whole() {
    let ana = started("ana", "init", "lab");
    let owner = ana.api().as_owner().unwrap();
    let attach = |agents: Vec<Value>| -> Result<GroupAnswer, String> {
        owner
            .post("/v1/agent-groups", &json!({ "agents": agents }))
            .map_err(|error| error.to_string())
    };
    let invalid = [
        ("name", json!("first"), "more than once"),
        ("slots", json!(1), "`slots`"),
        ("on_event", json!(false), "`slots`"),
        ("skill", json!("infer"), "cannot subscribe"),
        ("events_per_hour", json!(0), "`events_per_hour`"),
    ];
    for (field, value, words) in invalid {
        let mut second = subscriber("second");
        second[field] = value;
        let refusal = attach(vec![subscriber("first"), second]).unwrap_err();
        assert!(refusal.contains(words), "{field}: {refusal}");
    }

    let group = attach(
        (0..GROUP_SIZE)
            .map(|number| subscriber(&format!("camera-{number}")))
            .collect(),
    )
    .unwrap();
    assert_eq!(
        owner.get::<Vec<AttachedRow>>("/v1/agents").unwrap().len(),
        GROUP_SIZE
    );
    assert!(
        owner
            .get::<Vec<CheckpointRow>>("/v1/checkpoints")
            .unwrap()
            .is_empty()
    );
    assert!(
        attach(vec![subscriber("camera-7")])
            .unwrap_err()
            .contains("already attached")
    );
    assert!(ok(&ana, "mesh30k agent show camera-7").contains("3,600"));
    let call: Result<Value, _> = owner.post("/v1/agents/camera-7/trial", &json!({ "input": "" }));
    assert!(
        call.unwrap_err()
            .to_string()
            .contains("only acts on events")
    );

    let _: Value = ana
        .api()
        .with_token(&group.token)
        .post("/v1/work/detach", &json!({}))
        .unwrap();
    assert!(
        owner
            .get::<Vec<AttachedRow>>("/v1/agents")
            .unwrap()
            .is_empty()
    );
    assert_eq!(
        attach(vec![subscriber("lamp")]).unwrap().agents,
        group.agents[..1],
        "ids are reused"
    );
    let found = ok(&ana, "mesh30k mesh find --capability actuate --json");
    assert!(
        found.contains("lamp") && !found.contains("camera"),
        "{found}"
    );
    wait_until(
        "the list and the map to omit detached ids",
        OUTCOME_TIMEOUT,
        || {
            let rows: Vec<AgentRow> = owner.get("/v1/mesh/agents?limit=1000").unwrap();
            let layout: MeshLayout = owner.get("/v1/mesh/layout").unwrap();
            let mapped = layout
                .sectors
                .into_iter()
                .flat_map(|sector| sector.clusters)
                .flat_map(|cluster| cluster.agents);
            let shown = mapped.chain(rows.iter().map(|row| row.agent));
            let of_group: Vec<_> = shown.filter(|agent| group.agents.contains(agent)).collect();
            if of_group == [group.agents[0]; 2] {
                Ok(())
            } else {
                Err(format!("{of_group:?}"))
            }
        },
    );
}
