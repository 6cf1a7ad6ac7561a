//! Control over a sweep: its name, its limits, excluded hosts, gathering and moves.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, machine, ok, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// Stands in for micromamba. `WAIT` is the duration of the installation.
const MICROMAMBA: &str = r#"#!/bin/sh
case "$*" in
*--dry-run*) printf '{"actions":{"LINK":[{"name":"a","version":"1","sha256":"%064d",' 0
    echo '"url":"https://conda.anaconda.org/conda-forge/noarch/a-1-0.conda"}]}}';;
*--download-only*) ;;
*) WAIT;;
esac
"#;

#[test]
fn sweep_is_limited_gathered_and_retried_by_name() {
    let tools = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut ana = builder("ana", tools[0].path(), "true");
    ana.start("init", "lab");
    ana.wait_ready();
    let wait = "until [ -e prefix/go ]; do sleep 0.1; done";
    let mut ben = builder("ben", tools[1].path(), wait);
    ben.start("join", &format!("{} --native-jobs all", ana.invite("")));
    ben.wait_ready();
    ok(&ana, "mesh30k run --host ben -- true");

    names_stand_for_ids(&ana);
    stopped_sweep_is_gathered_and_continued(&ana);
    gathering_step_gets_no_result_of_an_earlier_run(&ana);
    excluded_host_gets_no_part(&ana);
    build_outlives_a_move(&ana, &ben);
}

fn builder(name: &'static str, tools: &Path, wait: &str) -> Member {
    let tool = tools.join("micromamba");
    fs::write(&tool, MICROMAMBA.replace("WAIT", wait)).unwrap();
    fs::set_permissions(&tool, Permissions::from_mode(0o755)).unwrap();
    let mut member = machine(name);
    let path = format!("{}:{}", tools.display(), std::env::var("PATH").unwrap());
    member.shell = member.shell.with("PATH", &path);
    member
}

fn names_stand_for_ids(user: &Member) {
    let print_id = "-- sh -c 'echo ${MESH30K_TASK_ID:-none}'";
    let run = |options: &str| ok(user, &format!("mesh30k run --local {options} {print_id}"));
    assert_eq!(run("--idempotent"), "none");
    let older = run("--name fit");
    let newer = run("--name fit");
    let notice = format!("using task {newer:.8}, the newest of 2 named `fit`");
    let result = exits(user, 0, "mesh30k task result fit", &[&notice]);
    assert_eq!(result.stdout.trim(), newer);
    exits(user, 1, "mesh30k task cancel sh", &["no task named `sh`"]);

    run(&format!("--name {older:.3}"));
    let cancel = format!("mesh30k task cancel {older:.3}");
    exits(user, 1, &cancel, &["is ambiguous"]);
    run(&format!("--name {older:.8}"));
    assert_eq!(ok(user, &format!("mesh30k task result {older:.8}")), older);
}

fn stopped_sweep_is_gathered_and_continued(user: &Member) {
    let run = "mesh30k run --local --name sweep --array 1-6 --max-running 1 --max-fails 2";
    let fit = "sh -c 'touch out/{index}; case {index} in 2|3) exit 3;; esac'";
    let stopped = "stopped by --max-fails 2, with 3 of 6 parts not run";
    exits(user, MESH_FAILED, &format!("{run} -- {fit}"), &[stopped]);

    let gather = "mesh30k run --local --after sweep";
    let list = "-- sh -c 'find in -type f | sed s,.*/,, | sort'";
    exits(
        user,
        MESH_FAILED,
        &format!("{gather} {list}"),
        &["--allow-failed"],
    );
    let gather = format!("{gather} --allow-failed {list}");
    assert_eq!(
        exits(user, 0, &gather, &["only 1 of 6 parts"]).stdout,
        "1\n"
    );

    exits(
        user,
        MESH_FAILED,
        "mesh30k task retry --failed sweep",
        &[stopped],
    );
    exits(user, 3, "mesh30k task retry sweep", &[]);
    assert_eq!(ok(user, &gather), "1 4 5 6");
}

fn gathering_step_gets_no_result_of_an_earlier_run(user: &Member) {
    let sweep = "mesh30k run --local --name again --array 1-3 --out earlier";
    ok(
        user,
        &format!("{sweep} -- sh -c 'echo old{{index}} >out/score'"),
    );
    let stops = "sh -c 'test {index} = 1 && echo new{index} >out/score'";
    let limits = "--max-running 1 --max-fails 1";
    exits(
        user,
        MESH_FAILED,
        &format!("{sweep} {limits} -- {stops}"),
        &[],
    );
    assert_eq!(ok(user, "cat earlier/part-3/score"), "old3");

    let gather = "mesh30k run --local --after again --allow-failed --mount earlier";
    let scores = ok(user, &format!("{gather} -- sh -c 'cat earlier/*/score'"));
    assert_eq!(scores, "new1");
}

fn excluded_host_gets_no_part(user: &Member) {
    let local_parts = || {
        let task = user.api().tasks().unwrap().remove(0);
        task.bill.local_parts
    };
    exits(
        user,
        1,
        "mesh30k run --name bad --exclude-host ben --array 1-8 -- false",
        &[],
    );
    assert_eq!(local_parts(), 8);
    let retry = "mesh30k task retry --failed bad --exclude-host ana";
    exits(user, MESH_FAILED, retry, &["excludes every node"]);

    exits(user, 1, "mesh30k run --name bad --array 1-8 -- false", &[]);
    exits(user, 1, retry, &[]);
    assert_eq!(local_parts(), 0);
}

fn build_outlives_a_move(ana: &Member, ben: &Member) {
    // Ana alone would need long enough for Ben to get a part.
    write(ana, "environment.yml", "dependencies: [a]");
    let parts = 2 * std::thread::available_parallelism().unwrap().get() + 1;
    let run = format!("mesh30k run --environment environment.yml --array 1-{parts} -- sleep 1");
    ok(ana, &run);
    let task = ana.api().tasks().unwrap().remove(0);
    let timeline = ana.api().task_timeline(&task.id).unwrap();
    let reason = "withdrawn from node 2, because it ";
    assert!(
        timeline.iter().any(|it| it.detail.starts_with(reason)),
        "{timeline:?}"
    );

    let builds = fs::read_dir(ben.dir().join("environments")).unwrap();
    let build = builds.flatten().next().expect("the build was discarded");
    wait_until("the end of the build", OUTCOME_TIMEOUT, || {
        drop(fs::write(build.path().join("prefix/go"), ""));
        let marker = fs::metadata(build.path().with_extension("ready"));
        marker.map_err(|error| error.to_string())
    });
}
