//! A failed part stops no other part, and leaves what a person needs in order to fix it.

use mesh30k_tests::cli::{MESH_FAILED, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, exits, ok, read, start, write};

pub(super) fn check(lab: &Lab) {
    summary_names_each_input_and_cause(lab.ana());
    part_without_a_result_stops_no_other(lab.ana());
    logs_are_live(lab.ana());
    cancelled_part_returns_its_incomplete_files(lab);
    ctrl_c_saves_the_incomplete_files(lab.ana());
    group_keeps_the_files_of_a_part_that_runs_out_of_time(lab);
    terminal_gets_only_colours(lab.ana());
    retry_runs_only_the_failed_parts(lab);
    retry_keeps_edited_results(lab.ana());
}

fn summary_names_each_input_and_cause(user: &Member) {
    let cases = [
        ("a-code", "exit 3", "code 3"),
        ("b-crash", "kill -SEGV $$", "SIGSEGV"),
        // `tail` keeps the whole line in memory, and `sleep` keeps it waiting for the end.
        (
            "c-greedy",
            "(head -c 200000000 /dev/zero; sleep 60) | tail",
            "out of memory",
        ),
        ("d-slow", "sleep 60", "time limit"),
        (
            "e-loud",
            "head -c 3000000 /dev/zero >out/noise; sleep 60",
            "--max-output",
        ),
    ];
    let scripts = cases
        .iter()
        .map(|(name, script, _)| (*name, *script))
        .chain([("f-good", "echo fine >out/result")]);
    for (name, script) in scripts.clone() {
        write(
            user,
            &format!("mixed/{name}"),
            format!("echo stdout-{name}; echo stderr-{name} >&2; {script}"),
        );
    }
    let limits = "--memory 64MiB --time 5s --max-output 1MiB";
    let id = ok(
        user,
        &format!("mesh30k run --host ben --each mixed {limits} --detach -- sh {{}}"),
    );
    let output = exits(
        user,
        3,
        &format!("mesh30k task wait {id} --out kept --keep-names"),
        &[],
    );
    for (name, _, cause) in cases {
        let is_listed = |line: &str| {
            [name, "on ben", cause]
                .iter()
                .all(|words| line.contains(words))
        };
        assert!(output.stderr.lines().any(is_listed), "{name}: {output:?}");
    }
    assert_eq!(read(user, "kept/part-f-good/result"), "fine\n");
    let logs = ok(user, &format!("mesh30k task logs {id}"));
    for (name, _) in scripts {
        assert!(
            ["stdout", "stderr"]
                .iter()
                .all(|stream| logs.contains(&format!("{stream}-{name}"))),
            "{name}: {logs}"
        );
    }
}

fn part_without_a_result_stops_no_other(user: &Member) {
    for (number, command) in ["cat", "recurse", "cat", "cat"].iter().enumerate() {
        write(
            user,
            &format!("commands/{number}/{command}"),
            number.to_string(),
        );
    }
    let script = "mesh30k run builtin:toolbox --each commands -- {name}";
    assert_eq!(
        exits(user, MESH_FAILED, script, &["1/recurse", "stack"]).stdout,
        "023"
    );
}

fn logs_are_live(user: &Member) {
    let id = ok(
        user,
        "mesh30k run --remote --detach -- sh -c 'echo epoch $((1 + 1)) >&2; sleep 600'",
    );
    let follower = start(
        user,
        "follower",
        &format!("exec mesh30k task logs --follow {id}"),
    );
    follower.wait_for("epoch 2");
    ok(user, &format!("mesh30k task cancel {id}"));
    follower.ended();
}

fn cancelled_part_returns_its_incomplete_files(lab: &Lab) {
    let user = lab.ana();
    lab.install(
        "ben",
        "train",
        "echo half >out/model; echo saved; sleep 600",
    );
    let id = ok(user, "mesh30k run --host ben --detach -- train");
    user.prints(&format!("task logs {id}"), "saved");
    exits(
        user,
        0,
        &format!("mesh30k task cancel {id}"),
        &["incomplete files"],
    );
    let fetch = format!("mesh30k task result {id} --out trained --keep-names");
    let fetched = exits(
        user,
        MESH_FAILED,
        &fetch,
        &["1 incomplete file in trained/.stopped", "was cancelled"],
    );
    assert_eq!(fetched.stdout, "");
    assert_eq!(
        ok(user, "ls trained; cat trained/.stopped/part-0/model"),
        "half"
    );
    assert_eq!(
        ok(user, &format!("mesh30k task logs {id}")),
        "==> part 0, stopped on ben, stdout <== saved"
    );

    lab.install("ben", "train", "echo whole >out/model");
    ok(user, &format!("mesh30k task retry {id} && {fetch}"));
    assert_eq!(read(user, "trained/model"), "whole\n");
}

fn ctrl_c_saves_the_incomplete_files(user: &Member) {
    let job = "trap \"echo state >out/state; exit\" TERM; echo step $((1 + 1)); sleep 600 & wait";
    let run = start(
        user,
        "stopped",
        &format!("exec mesh30k run --remote --out halted --keep-names -- sh -c '{job}'"),
    );
    run.wait_for("step 2");
    let output = run.interrupt();
    assert!(
        output.code == Some(130) && output.stderr.contains("incomplete"),
        "{output:?}"
    );
    assert_eq!(read(user, "halted/.stopped/part-0/state"), "state\n");
}

fn group_keeps_the_files_of_a_part_that_runs_out_of_time(lab: &Lab) {
    lab.install("ben", "survey", "echo quick");
    lab.install("cleo", "survey", "echo half >out/rows; sleep 600");
    let run =
        "mesh30k run --all --remote --min 1 --timeout 10s --out surveyed --keep-names -- survey";
    exits(
        lab.ana(),
        0,
        run,
        &["cleo", "was stopped", "1 incomplete file"],
    );
    assert_eq!(ok(lab.ana(), "cat surveyed/.stopped/*/rows"), "half");
}

fn terminal_gets_only_colours(user: &Member) {
    let hostile = "\x1b]0;title\x07\x1b[31mred\x1b[2J\n";
    write(user, "hostile", hostile);
    let id = ok(user, "mesh30k run --remote --detach --input hostile -- cat");
    assert_eq!(
        exits(user, 0, &format!("mesh30k task wait {id}"), &[]).stdout,
        hostile
    );
    let terminal = "echo | python3 -c 'import pty, sys; pty.spawn(sys.argv[1:])' sh -c";
    let shown = exits(
        user,
        0,
        &format!("{terminal} 'mesh30k task result {id}; mesh30k task logs {id}'"),
        &[],
    )
    .stdout;
    assert!(
        shown.matches("\x1b[31mred\x1b[0m").count() == 2 && !shown.contains("\x1b]"),
        "{shown:?}"
    );
}

fn retry_runs_only_the_failed_parts(lab: &Lab) {
    let user = lab.ana();
    lab.install("ben", "solve", "echo old | tee out/$1; [ $1 != 2 ]");
    write(user, "solved/2", "earlier");
    let id = ok(user, "mesh30k run --array 1-3 --detach -- solve {index}");
    exits(
        user,
        1,
        &format!("mesh30k task wait {id} --out solved"),
        &["--failed"],
    );
    assert_eq!(
        read(user, "solved/2"),
        "earlier",
        "a failure must not replace a good file"
    );
    lab.install("ben", "solve", "echo new | tee out/$1");
    let retried = exits(
        user,
        0,
        &format!("mesh30k task retry --failed {id} --out solved"),
        &["replaced 1 file in solved"],
    );
    assert_eq!(unwrapped(&retried.stdout), "old new old");
    assert_eq!(
        ok(user, "cat solved/.replaced/before-*/2"),
        "earlier",
        "the user's file must be kept"
    );
    assert_eq!(read(user, "solved/2"), "new\n");

    let id = ok(user, "mesh30k run --local --detach -- false");
    exits(user, 1, &format!("mesh30k task wait {id}"), &[]);
    exits(
        user,
        1,
        &format!("mesh30k task retry --failed {id}"),
        &["(1 failed, 1 local)"],
    );
}

fn retry_keeps_edited_results(user: &Member) {
    let run =
        "mesh30k run --array 1-3 --out drafts -- sh -c 'echo raw >out/{index}; [ {index} != 3 ]'";
    let stderr = unwrapped(&exits(user, 1, run, &[]).stderr);
    let retry = stderr
        .split('`')
        .find(|command| command.starts_with("mesh30k task retry"))
        .unwrap();
    exits(
        user,
        1,
        &format!("echo edited >drafts/1; rm drafts/2; {retry}"),
        &[],
    );
    assert_eq!(ok(user, "cat drafts/1 drafts/2"), "edited raw");
}
