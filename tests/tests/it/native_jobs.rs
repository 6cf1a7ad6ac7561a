//! Every file that a job writes comes back or is named, and enters the project only with consent.

use mesh30k_tests::cli::{MESH_FAILED, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, ok, read, start, started, write};

#[test]
fn files_come_back_and_enter_the_project_only_with_consent() {
    let user = started("ana", "init", "lab --native-jobs all");
    stray_files_and_links_come_back(&user);
    project_changes_only_with_consent(&user);
    sweep_loses_no_result(&user);
    collector_takes_over_when_the_terminal_closes(&user);
}

fn stray_files_and_links_come_back(user: &Member) {
    assert_eq!(ok(user, "mesh30k run -- true; ls -A"), "");
    write(
        user,
        "fit.sh",
        "echo 42 >fit.csv; echo 9 >out/epoch-9; ln -s epoch-9 out/latest; echo >~/notes; rm fit.sh",
    );
    exits(
        user,
        0,
        "mesh30k run --out results -- sh fit.sh",
        &["fit.csv", "notes: left in", "fit.sh: deleted"],
    );
    assert_eq!(
        ok(
            user,
            "cat mesh30k-results/*/fit.csv; readlink results/latest; ls *.sh"
        ),
        "42 epoch-9 fit.sh"
    );
}

fn project_changes_only_with_consent(user: &Member) {
    write(user, "config", "mine");
    let run =
        "mesh30k run --project --out fresh -- sh -c 'mkdir fresh && echo | tee fresh/a config'";
    exits(
        user,
        0,
        run,
        &["later jobs will not see this version: config;"],
    );
    let run = "mesh30k run --project --out . -- sh -c 'printf new | tee config model conftest.py'";
    let stderr =
        unwrapped(&exits(user, MESH_FAILED, run, &["replace config", "create model"]).stderr);
    assert_eq!(ok(user, "test ! -e model && cat config"), "mine");
    let advice = stderr
        .split('`')
        .find(|command| command.ends_with("--overwrite"))
        .unwrap();
    ok(user, &format!("cd ..; {advice}"));
    assert_eq!(
        ["config", "model", "conftest.py.untrusted"].map(|name| read(user, name)),
        ["new"; 3]
    );
    write(user, "tool", "echo runs");
    assert_eq!(
        ok(
            user,
            "mesh30k run --project --out . --overwrite -- chmod +x tool && ./tool"
        ),
        "runs"
    );
}

fn sweep_loses_no_result(user: &Member) {
    exits(
        user,
        MESH_FAILED,
        "mesh30k run --array 1-2 --out 'sweep/{index}' -- true",
        &["takes no placeholder"],
    );
    let sweep = "for rate in 1 2 3; do mesh30k run --detach --out sweep -- sh -c 'echo $0 \
        >out/score' $rate; done";
    let waits = format!("for id in $({sweep}); do mesh30k task wait $id; done");
    ok(user, &waits);
    wait_until(
        user,
        "[ $(cat sweep/score sweep/.replaced/*/score | sort -u | wc -l) = 3 ]",
    );
}

fn collector_takes_over_when_the_terminal_closes(user: &Member) {
    // The test runner may ignore SIGHUP, as under `nohup`.
    let run = "env --default-signal=HUP mesh30k run -- sh -c 'echo epoch $((1 + 1)); sleep 2; echo \
        >late'";
    let command = start(user, "closed", &format!("echo $$ >pid; exec {run}"));
    command.wait_for("epoch 2");
    ok(user, "kill -HUP $(cat pid) || true");
    wait_until(user, "ls mesh30k-results/*/late");
}

fn wait_until(user: &Member, condition: &str) {
    ok(
        user,
        &format!("timeout 30 sh -c 'until {condition}; do sleep 0.1; done'"),
    );
}
