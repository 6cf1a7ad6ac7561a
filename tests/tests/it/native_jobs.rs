//! Every file that a job writes comes back or is named, and enters the project only with consent.

use mesh30k_tests::cli::{MESH_FAILED, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, ok, read, start, started, write};

#[test]
fn files_come_back_and_enter_the_project_only_with_consent() {
    let user = started("ana", "init", "lab --native-jobs all");
    stray_files_and_links_come_back(&user);
    project_changes_only_with_consent(&user);
    named_directory_takes_only_data_without_consent(&user);
    sweep_loses_no_result(&user);
    project_has_its_own_path_or_says_so(&user);
    results_of_an_earlier_run_are_named(&user);
    rerun_replaces_its_rows_and_the_table_marks_failures(&user);
    collector_takes_over_when_the_terminal_closes(&user);
    uv_checks_a_lock_only_in_confinement(&user);
    incomplete_list_of_live_files_fails(&user);
}

fn stray_files_and_links_come_back(user: &Member) {
    assert_eq!(ok(user, "mesh30k run -- true; ls -A"), "");
    write(
        user,
        "fit.sh",
        "echo 42 >fit.csv; echo 9 >out/9.pt; ln -s 9.pt out/last.pt; echo 7 >~/notes; rm fit.sh",
    );
    exits(
        user,
        0,
        "mesh30k run --out results -- sh fit.sh",
        &[
            "/data/mesh30k-results/",
            "fit.csv",
            "job-home/notes",
            "fit.sh: deleted",
        ],
    );
    assert_eq!(
        ok(
            user,
            "cat ../data/mesh30k-results/*/fit.csv ../data/mesh30k-results/*/job-home/notes; readlink results/last.pt; ls *.sh"
        ),
        "42 7 9.pt fit.sh"
    );

    let quiet = exits(user, 0, "mesh30k run -- sh -c 'echo >~/.settings'", &[]);
    assert!(!quiet.stderr.contains("settings"), "{quiet:?}");
    ok(user, "mesh30k run --detach -- echo overnight");
    wait_until(user, "grep overnight ../data/mesh30k-results/*/job-stdout");
}

fn project_changes_only_with_consent(user: &Member) {
    write(user, "config", "mine");
    let run =
        "mesh30k run --project --out fresh -- sh -c 'mkdir fresh && echo | tee fresh/a.txt config'";
    exits(user, 0, run, &["a.txt, config"]);
    assert_eq!(ok(user, "test -e fresh/config && cat config"), "mine");
    let run =
        "mesh30k run --project --out . -- sh -c 'printf new | tee config model.pt conftest.py'";
    let stderr = unwrapped(
        &exits(
            user,
            MESH_FAILED,
            run,
            &["replace config", "create model.pt"],
        )
        .stderr,
    );
    assert_eq!(ok(user, "test ! -e model.pt && cat config"), "mine");
    let advice = stderr
        .split('`')
        .find(|command| command.ends_with("--overwrite"))
        .unwrap();
    ok(user, &format!("cd ..; {advice}"));
    assert_eq!(
        ["config", "model.pt", "conftest.py.untrusted"].map(|name| read(user, name)),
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

fn named_directory_takes_only_data_without_consent(user: &Member) {
    write(user, "again/fit.txt", "local");
    let run = "mesh30k run --out again -- sh -c 'printf host | tee out/fit.txt out/test_a.txt'";
    let words = ["replaced 1 file", "test_a.txt.untrusted"];
    let stderr = unwrapped(&exits(user, 0, run, &words).stderr);
    assert_eq!(
        ok(user, "cat again/.replaced/*/fit.txt again/fit.txt"),
        "localhost"
    );
    assert_eq!(ok(user, "ls again"), "fit.txt test_a.txt.untrusted");

    let advice = stderr
        .split('`')
        .find(|command| command.ends_with("--keep-names"))
        .unwrap();
    ok(user, advice);
    assert_eq!(ok(user, "ls again"), "fit.txt test_a.txt");
}

fn sweep_loses_no_result(user: &Member) {
    exits(
        user,
        MESH_FAILED,
        "mesh30k run --array 1-2 --out 'sweep/{index}' -- true",
        &["takes no placeholder"],
    );
    let sweep = "for rate in 1 2 3; do mesh30k run --detach --out sweep -- sh -c 'echo $0 \
        >out/score.txt' $rate; done";
    let waits = format!("for id in $({sweep}); do mesh30k task wait $id; done");
    ok(user, &waits);
    wait_until(
        user,
        "[ $(cat sweep/score.txt sweep/.replaced/*/score.txt | sort -u | wc -l) = 3 ]",
    );
}

fn project_has_its_own_path_or_says_so(user: &Member) {
    write(user, "placed/table", "1");
    let run = "cd -P placed; mesh30k run --project -- cat $PWD/table || true";
    let output = exits(user, 0, run, &[]);
    // Under Landlock, it cannot have it.
    let is_told = unwrapped(&output.stderr).contains("does not use bubblewrap");
    assert_eq!(output.stdout == "1", !is_told, "{output:?}");
    assert!(!output.stderr.contains("hint"), "{output:?}");
}

fn results_of_an_earlier_run_are_named(user: &Member) {
    let job = "--out parts -- sh -c 'echo >out/x.txt'";
    let runs = format!("mesh30k run --array 1-2 {job}; mesh30k run {job}");
    exits(user, 0, &runs, &["other runs: part-1/x.txt, part-2/x.txt"]);
}

fn rerun_replaces_its_rows_and_the_table_marks_failures(user: &Member) {
    write(user, "grid/all.csv", "seed,rate\n1,low\n2,low\n3,low\n");
    write(user, "grid/again.csv", "rate,seed\nlow,2\n");
    let script = "echo >old.txt; [ $1 = 1 ] || { echo typo >&2; exit 3; }; echo loss; echo -0.$1";
    write(user, "grid/fit.sh", script);
    let run = |table: &str| {
        format!(
            "cd grid; mesh30k run --name {table} --project --each {table}.csv --out results -- sh \
             fit.sh {{seed}}"
        )
    };

    let first = exits(user, 3, &run("all"), &["each of 2 parts"]);
    assert_eq!(first.stderr.matches("typo").count(), 2, "{first:?}");
    assert_eq!(
        exits(user, 3, "mesh30k task result all --table", &[]).stdout,
        "seed,rate,state,loss,error\n1,low,done,-0.1,\n2,low,failed,,exited with code 3\n\
         3,low,failed,,exited with code 3\n"
    );

    write(user, "grid/fit.sh", "echo >new.txt");
    let second = exits(user, 0, &run("again"), &["saved 1 file"]);
    let ending = second
        .stderr
        .lines()
        .skip_while(|line| !line.contains(" done after "));
    assert_eq!(ending.count(), 1, "{second:?}");
    assert_eq!(
        ok(user, "cd grid/results; echo */* .failed/*/*"),
        "part-rate=low,seed=1/old.txt part-rate=low,seed=2/new.txt \
         .failed/part-rate=low,seed=3/old.txt"
    );
}

fn collector_takes_over_when_the_terminal_closes(user: &Member) {
    // The test runner may ignore SIGHUP, as under `nohup`.
    let run = "env --default-signal=HUP mesh30k run -- sh -c 'echo epoch $((1 + 1)); sleep 2; echo \
        >late'";
    let command = start(user, "closed", &format!("echo $$ >pid; exec {run}"));
    command.wait_for("epoch 2");
    ok(user, "kill -HUP $(cat pid) || true");
    wait_until(user, "ls ../data/mesh30k-results/*/late");
}

/// The stand-in for uv behaves as if the project's code ran in every command.
fn uv_checks_a_lock_only_in_confinement(user: &Member) {
    let canary = user.shell.home().join("escaped");
    let uv = format!(
        "#!/bin/sh\ntouch '{}'; echo code has run >&2; [ $1 = python ]",
        canary.display()
    );
    write(user, "bin/uv", uv);
    write(user, "locked/uv.lock", "");
    write(
        user,
        "locked/pyproject.toml",
        "[project]\nname = 'p'\nversion = '1'",
    );

    let run = "chmod +x bin/uv; PATH=$PWD/bin:$PATH; cd locked; mesh30k run --project -- true";
    exits(user, MESH_FAILED, run, &["code has run"]);
    assert!(!canary.exists());
}

fn incomplete_list_of_live_files_fails(user: &Member) {
    let job = "d=$(printf %0240d 0); d=$d/$d/$d/$d; mkdir -p $d; cd $d; touch $(seq 600); sleep 60";
    let id = ok(user, &format!("mesh30k run --detach -- sh -c '{job}'"));
    let list = format!("mesh30k task files {id} >/dev/null");
    let is_refused = format!("! {list} 2>error && grep -q \"left out\" error");
    wait_until(user, &is_refused);
    ok(user, &format!("mesh30k task cancel {id}"));
}

fn wait_until(user: &Member, condition: &str) {
    ok(
        user,
        &format!("timeout 30 sh -c 'until {condition}; do sleep 0.1; done'"),
    );
}
