//! Everyday batch work: tables, shell loops, dependencies, and retries with higher limits.

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, ok, started, write};

#[test]
fn each_row_gets_a_part_or_a_task() {
    let ana = started("ana", "init", "lab");
    parts_get_only_their_own_files(&ana);
    loops_keep_their_input(&ana);
}

#[test]
fn dependencies_and_new_limits_survive_a_restart() {
    let mut ana = started("ana", "init", "lab");
    let detach =
        |user: &Member, arguments: &str| ok(user, &format!("mesh30k run --detach {arguments}"));
    write(&ana, "size-2", "stale\n");
    let script = "head -c $(({index} * 700))K /dev/zero >out/{index} && echo fresh >size-{index}";
    let first = detach(
        &ana,
        &format!("--array 1-2 --max-output 1MiB -- sh -c '{script}'"),
    );
    let second = detach(
        &ana,
        &format!("--after {first} -- sh -c 'cat in/* | wc -c >total'"),
    );
    let third = detach(
        &ana,
        &format!("--after {second} --array 2 -- cat total size-{{index}}"),
    );

    let retry = format!("mesh30k task retry --failed {first:.8} --max-output 2MiB");
    exits(&ana, 153, &format!("mesh30k task wait {first}"), &[&retry]);
    let reason = format!("needs task {second:.8}, which was cancelled");
    exits(
        &ana,
        MESH_FAILED,
        &format!("mesh30k task wait {third}"),
        &[&reason],
    );
    exits(
        &ana,
        MESH_FAILED,
        &format!("mesh30k task retry {third}"),
        &[&reason],
    );
    let kept = |user: &Member| {
        user.api()
            .task_parts(&first.parse().unwrap())
            .unwrap()
            .remove(0)
            .result
    };
    let before = kept(&ana);

    ok(&ana, &format!("mesh30k node drain && {retry} --detach"));
    ok(
        &ana,
        &format!("mesh30k task retry --detach {second} && mesh30k task retry --detach {third}"),
    );
    ana.node = None;
    ana.resume();
    ana.wait_ready();
    ana.prints(
        &format!("task show {third}"),
        &format!("waiting for task {second:.8} to succeed"),
    );
    ok(&ana, "mesh30k node resume");
    assert_eq!(
        ok(&ana, &format!("mesh30k task wait {third}")),
        format!("{} fresh", 2_100 << 10)
    );
    assert_eq!(kept(&ana), before, "the part that had succeeded ran again");
}

fn parts_get_only_their_own_files(user: &Member) {
    for name in ["reads/ant_1.fq", "reads/bee_1.fq", "reads/7_1.fq"] {
        write(user, name, "");
    }
    write(user, ".gitignore", "reads/");
    write(
        user,
        "samples.csv",
        "\u{feff}sample,code\r\nant,0\r\nbee,3\r\n",
    );
    let run = "mesh30k run --each samples.csv --untracked leave-out";
    let command = "-- sh -c 'cat reads/{sample}_1.fq; ls reads; exit {code}'";
    for option in ["", "--project"] {
        assert_eq!(
            exits(
                user,
                3,
                &format!("{run} {option} {command}"),
                &["part 1 (code=3,sample=bee)"]
            )
            .stdout,
            "ant_1.fq\nbee_1.fq\n"
        );
    }
    ok(user, "mesh30k run --array 7 -- cat reads/{index}_1.fq");
    exits(
        user,
        MESH_FAILED,
        &format!("echo cat,0 >>samples.csv; {run} {command}"),
        &["reads/cat_1.fq"],
    );
}

fn loops_keep_their_input(user: &Member) {
    write(user, "list", "a\nb\n");
    let each = "while read s; do mesh30k run -- echo $s; done";
    assert_eq!(
        ok(user, &format!("{each} <list; cat list | {each}")),
        "a b a b"
    );
    assert_eq!(
        ok(
            user,
            "mesh30k task wait $(cat list | { read header; mesh30k run --detach -- cat; true; })"
        ),
        "b"
    );
    let long = exits(
        user,
        0,
        "seq 300000 | while read s; do mesh30k run -- wc -l; done",
        &["</dev/null"],
    );
    assert_eq!(long.stdout, "299999\n");
}
