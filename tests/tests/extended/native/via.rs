//! `run --via`: an always-on member keeps the tasks of a laptop.

use std::time::Duration;

use mesh30k_api::members::MemberList;
use mesh30k_api::tasks::TaskState;
use mesh30k_client::ClientError;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, numbers, ok, read, start, started};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

const NIGHT: Duration = Duration::from_secs(600);

/// Submits 200 parts with an input and a secret, which cannot start yet. Returns the abbreviated
/// id.
pub(crate) fn submit_parts(laptop: &Member) -> String {
    let script = r#"echo input >data.txt; KEY=secret mesh30k run --via server --remote --detach --array 1-200 \
        --env KEY -- sh -c 'echo $1; echo $(cat $0) $KEY >out/$1.txt' data.txt {index} </dev/null"#;
    ok(laptop, script)[..6].to_owned()
}

/// Lets a drained server work, and waits until it has finished `count` tasks.
pub(crate) fn work_through_the_night(server: &Member, count: usize) {
    assert!(
        server
            .api()
            .tasks()
            .unwrap()
            .iter()
            .all(|task| task.parts_done == 0)
    );
    ok(server, "mesh30k node resume");
    wait_until("the server has finished", NIGHT, || {
        let done = server
            .api()
            .tasks()
            .unwrap()
            .iter()
            .filter(|task| task.state == TaskState::Done)
            .count();
        if done == count {
            Ok(())
        } else {
            Err(format!("{done} tasks are done"))
        }
    });
}

pub(crate) fn fetch_parts(laptop: &Member, id: &str) {
    laptop.wait_members("all are online", |members| {
        members.iter().all(|member| member.is_online)
    });
    assert_eq!(
        ok(laptop, &format!("mesh30k task wait {id} --out results")),
        numbers(200)
    );
    for part in 1..=200 {
        assert_eq!(
            read(laptop, &format!("results/{part}.txt")),
            "input secret\n"
        );
    }
}

#[test]
fn parts_finish_while_their_submitter_is_off() {
    let mut server = started("server", "init", "lab --native-jobs all");
    let mut laptop = joined(&server, "laptop", "");
    exits(
        &laptop,
        MESH_FAILED,
        "mesh30k run --via nobody -- true",
        &["name of a member"],
    );
    exits(
        &laptop,
        MESH_FAILED,
        "mesh30k run --via server -- true",
        &["node token add laptop --member"],
    );
    ok(
        &server,
        "mesh30k node token add laptop --member && mesh30k node drain",
    );
    let id = submit_parts(&laptop);
    let pool: Value = server.api().get("/v1/pool").unwrap();
    assert_eq!(pool["people"][0]["name"], "laptop");

    laptop.node = None;
    work_through_the_night(&server, 1);
    server.wait_members("the work counts for the laptop", |members| {
        members
            .iter()
            .map(|member| member.usage.requested.parts)
            .eq([0, 200])
    });
    laptop.resume();
    laptop.wait_ready();
    fetch_parts(&laptop, &id);
    assert!(ok(&laptop, "mesh30k task list").contains(&id));
    let first = "mesh30k run --via server --detach -- sh -c 'echo 7 >out/x'";
    assert_eq!(
        ok(
            &laptop,
            &format!("mesh30k run --after $({first}) -- cat in/x")
        ),
        "7"
    );
    retries_only_the_laptops_own_command(&laptop);
    check_rights(&laptop, &server);

    ok(&server, "mesh30k node token revoke laptop");
    exits(
        &laptop,
        MESH_FAILED,
        &format!("mesh30k task wait {id}"),
        &["has not agreed"],
    );
    server.node = None;
    exits(
        &laptop,
        0,
        "mesh30k task list",
        &["missing from this list", "server: it is offline"],
    );
}

/// The server could report any command, and so choose which files the laptop sends.
fn retries_only_the_laptops_own_command(laptop: &Member) {
    let run = "echo exit 3 >fit.sh; mesh30k run --via server --name fit -- sh fit.sh";
    exits(laptop, 3, run, &[]);
    let retry = "mesh30k task retry fit --failed --current";
    exits(laptop, 4, &format!("echo exit 4 >fit.sh; {retry}"), &[]);

    let forget = "sed -i s/commands/other/ $(find ~ -path '*/via.d/*' -type f)";
    let script = format!("{forget}; {retry}");
    exits(laptop, MESH_FAILED, &script, &["must not choose"]);
}

/// The laptop's owner has only the rights of a token on the server, and the laptop's other users
/// have none.
fn check_rights(laptop: &Member, server: &Member) {
    let status = |answer: Result<Value, ClientError>| match answer {
        Err(ClientError::Refused(problem)) => problem.status,
        other => panic!("not refused: {other:?}"),
    };
    let base = format!("/v1/via/{}", server.api().status().unwrap().node.unwrap().0);
    let foreign = format!(
        "/v1/tasks/{}",
        ok(server, "mesh30k run --detach -- true </dev/null")
    );
    let chained = format!("{base}/v1/tasks");
    for (path, expected) in [
        (foreign.as_str(), 404),
        (chained.as_str(), 422),
        ("/v1/owner", 422),
        ("/v1/tokens", 422),
        ("/v1/tasks/../tokens", 422),
        ("/v1/blobs", 401),
    ] {
        assert_eq!(
            status(laptop.api().get(&format!("{base}{path}"))),
            expected,
            "{path}"
        );
    }
    let guest = laptop
        .api()
        .with_token(&ok(laptop, "mesh30k node token add guest --jobs"));
    for client in [guest, laptop.api().without_token()] {
        assert_eq!(status(client.get(&chained)), 401);
    }
}

#[test]
fn host_must_allow_the_submitter_and_not_only_the_member_in_between() {
    let server = started("server", "init", "lab --native-jobs none");
    let laptop = joined(&server, "laptop", "");
    let _host = joined(&server, "host", "--native-jobs server");
    ok(
        &server,
        "mesh30k node token add laptop --member && mesh30k run --host host -- true",
    );
    for host in ["host", "server"] {
        let script = format!("mesh30k run --via server --host {host} -- true");
        exits(
            &laptop,
            MESH_FAILED,
            &script,
            &["does not allow native jobs from laptop"],
        );
    }

    // Nor does the server gain a host by naming the laptop.
    let _other = joined(&server, "other", "--native-jobs laptop");
    exits(
        &laptop,
        MESH_FAILED,
        "mesh30k run --via server --host other -- true",
        &["does not allow native jobs from server"],
    );

    // The host's consent is for this laptop, and not for its name.
    let direct = "mesh30k run --host other -- true";
    ok(&laptop, direct);
    ok(&server, "mesh30k mesh member remove laptop");
    drop(laptop);
    wait_until("the name is free", OUTCOME_TIMEOUT, || {
        let list: MemberList = server.api().get("/v1/members").unwrap();
        let is_taken = list.members.iter().any(|it| it.name.as_str() == "laptop");
        (!is_taken).then_some(()).ok_or_else(String::new)
    });
    let namesake = joined(&server, "laptop", "");
    exits(&namesake, MESH_FAILED, direct, &["is an earlier member"]);
}

#[test]
#[ignore = "starts 1,000 commands: make soak"]
fn overnight_queue_of_500_tasks() {
    let server = started("server", "init", "lab --native-jobs all");
    let mut laptop = joined(&server, "laptop", "");
    ok(
        &server,
        "mesh30k node token add laptop --member && mesh30k node drain",
    );
    let script = |laptop: &Member, lines: &str| {
        let output = start(laptop, "script", lines).ended_within(NIGHT);
        assert_eq!(output.code, Some(0), "{output:?}");
    };
    script(
        &laptop,
        "seq 500 | xargs -P8 -n1 mesh30k run --via server --detach -- echo >ids",
    );
    laptop.node = None;
    work_through_the_night(&server, 500);
    laptop.resume();
    laptop.wait_ready();
    script(&laptop, "xargs -P8 -n1 mesh30k task wait <ids >>answers");
    assert_eq!(ok(&laptop, "sort -n answers"), numbers(500));
}
