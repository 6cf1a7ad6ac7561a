//! Which members get parts, and what happens if none can take them.

use mesh30k_api::tasks::Stage;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, exits, joined, numbers, ok};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;

pub(super) fn check(lab: &Lab) {
    impossible_requests_fail_at_once(lab);
    all_members_share_the_work(lab);
    agents_fill_all_their_slots(lab);
    short_parts_are_never_refused(lab.ana());
    task_waits_for_a_sleeping_host(lab);
}

fn impossible_requests_fail_at_once(lab: &Lab) {
    let [ana, ben, _] = &lab.members;
    exits(
        ben,
        MESH_FAILED,
        "mesh30k run --host ana -- true",
        &["native.allow"],
    );
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run --cpus 9999 -- true",
        &["ana, ben, cleo: a part needs --cpus 9999", "the host has"],
    );
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run -- no-such-command",
        &["no-such-command"],
    );
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run --remote --allow-network -- true",
        &["native.network"],
    );
}

fn all_members_share_the_work(lab: &Lab) {
    let names = ["ana", "ben", "cleo"];
    for name in &names {
        lab.install(name, "locate-me", &format!("sleep 0.5; echo {name}"));
    }
    let output = exits(
        lab.ana(),
        0,
        "mesh30k run --array 1-18 -- locate-me",
        &["different versions"],
    );
    assert!(
        names.iter().all(|name| output.stdout.contains(name)),
        "{output:?}"
    );
}

/// Each part waits until all have started, so the task ends only if it uses every slot of both
/// agents.
fn agents_fill_all_their_slots(lab: &Lab) {
    let [ana, ben, _] = &lab.members;
    let arrivals = tempfile::tempdir().unwrap();
    let dir = arrivals.path().display();
    let barrier = format!(
        "read n; touch {dir}/$n; until [ $(ls {dir} | wc -l) = 12 ]; do sleep 0.2; done; echo $n"
    );
    for (member, slots) in [(ana, 2), (ben, 10)] {
        ok(
            member,
            &format!(
                "mesh30k agent attach barrier --save --no-trial --slots {slots} -- sh -c \
                 '{barrier}'"
            ),
        );
    }
    wait_until("both agents are listed", OUTCOME_TIMEOUT, || {
        match ana.api().sellers(None) {
            Ok(rows) if rows.len() == 2 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_eq!(
        ok(
            ana,
            "seq 12 | mesh30k run barrier@ana,ben --split lines --part-size 1"
        ),
        numbers(12)
    );
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run barier",
        &["Did you mean the agent `barrier`"],
    );
}

/// Each refusal would pause the agent for longer than a part takes.
fn short_parts_are_never_refused(user: &Member) {
    ok(
        user,
        "mesh30k agent attach quick --save --no-trial --slots 2 -- cat",
    );
    assert_eq!(
        ok(
            user,
            "seq 60 | mesh30k run quick --split lines --part-size 1"
        ),
        numbers(60)
    );
    let api = user.api();
    let timeline = api.task_timeline(&api.tasks().unwrap()[0].id).unwrap();
    let count = |stage| timeline.iter().filter(|entry| entry.stage == stage).count();
    assert_eq!(
        [Stage::Placed, Stage::Retried].map(count),
        [60, 0],
        "{timeline:?}"
    );
}

fn task_waits_for_a_sleeping_host(lab: &Lab) {
    let [ana, _, cleo] = &lab.members;
    lab.install("cleo", "laptop", "echo $1");
    cleo.node.as_ref().unwrap().signal(Signal::STOP);
    let id = ok(ana, "mesh30k run --array 1-4 --detach -- laptop {index}");
    ana.prints(&format!("task show {id}"), "cleo");
    cleo.node.as_ref().unwrap().signal(Signal::CONT);
    assert_eq!(ok(ana, &format!("mesh30k task wait {id}")), numbers(4));
}

pub(super) fn two_members_work_without_validators(lab: Lab) {
    let spares = ["dan", "eve"].map(|name| joined(lab.ana(), name, "--native-jobs all"));
    let mut members: Vec<_> = lab.members.into_iter().chain(spares).collect();
    let mut rows = Vec::new();
    for member in &members {
        rows = member.wait_members("five members, of which three are validators", |rows| {
            rows.iter().filter(|row| row.is_online).count() == 5
                && rows.iter().filter(|row| row.is_validator).count() == 3
        });
    }
    members.retain(|member| {
        rows.iter()
            .any(|row| row.name.as_str() == member.name && !row.is_validator)
    });
    let [requester, host] = &members[..] else {
        panic!("{rows:?}")
    };
    for program in ["-- echo", "builtin:toolbox -- echo"] {
        assert_eq!(
            ok(
                requester,
                &format!(
                    "mesh30k run --host {} --array 1-4 {program} {{index}}",
                    host.name
                )
            ),
            numbers(4)
        );
    }
}
