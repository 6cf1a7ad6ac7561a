//! Inputs reach the job unchanged, and nothing else does.

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, numbers, ok, read, write};

const NOT_SENT: i32 = 66;

pub(super) fn check(user: &Member) {
    awkward_names_come_back(user);
    outputs_neither_collide_nor_become_inputs(user);
    scripts_and_mounts_are_found(user);
    secrets_and_outer_links_need_an_option(user);
    project_is_what_git_tracks(user);
    part_that_reads_an_unsent_file_fails_with_advice_that_works(user);
    terminal_asks_once(user);
    large_files_work(user);
    records_stay_whole(user);
    parts_have_their_own_index_and_directory(user);
}

fn awkward_names_come_back(user: &Member) {
    let names = [
        "with space",
        "new\nline",
        "-n",
        "$(exit 3)",
        "mon/log",
        "tue/log",
    ];
    for name in &names {
        write(user, &format!("names/{name}.txt"), name);
    }
    let each = "mesh30k run --remote --each names/ --out copies/ --keep-names";
    ok(user, &format!("{each} -- cp {{}} out/{{name}}.copy"));
    exits(
        user,
        MESH_FAILED,
        &format!("{each} -- sh -c 'cat {{}}'"),
        &["would become part of the code"],
    );
    ok(
        user,
        &format!(r#"{each} -- sh -c 'cat "$1" >"out/$2.safe"' sh {{}} {{name}}"#),
    );
    for name in names {
        assert_eq!(
            ["copy", "safe"].map(|extension| read(user, &format!("copies/{name}.{extension}"))),
            [name; 2]
        );
    }
    exits(
        user,
        MESH_FAILED,
        "mesh30k run writer --each names --out copies",
        &["no --out", "-- writer"],
    );
}

fn outputs_neither_collide_nor_become_inputs(user: &Member) {
    write(user, "clips/a.mov", "a");
    let convert = "mesh30k run --each clips --out clips/small -- cp {} out/{name}.mp4";
    assert_eq!(
        ok(
            user,
            &format!("{convert}; {convert}; find clips/small/* -type f")
        ),
        "clips/small/a.mp4"
    );
    write(user, "clips/a.mp4", "b");
    exits(user, MESH_FAILED, convert, &["a.mov", "would both write"]);
}

fn scripts_and_mounts_are_found(user: &Member) {
    write(user, "tools/show.sh", "#!/bin/sh\ncat \"$1\"/table\n");
    write(user, "data/table", "rain");
    let script =
        "chmod +x tools/show.sh; mesh30k run --remote --mount data/ -- ./tools/show.sh data";
    assert_eq!(
        exits(user, 0, script, &["sending \"tools/show.sh\""]).stdout,
        "rain"
    );
    exits(
        user,
        NOT_SENT,
        "mesh30k run --host ben -- sh tools/show.sh data",
        &["read data/table", "--send data"],
    );
    let mounts: String = (0..20)
        .map(|number| format!(" --mount data:d{number}"))
        .collect();
    assert_eq!(
        ok(
            user,
            &format!("mesh30k run --remote {mounts} -- cat d0/table d19/table")
        ),
        "rainrain"
    );
    assert_eq!(
        ok(
            user,
            &format!("mesh30k run builtin:toolbox {mounts} -- cat /d19/table")
        ),
        "rain"
    );
    assert_eq!(
        ok(
            user,
            "mesh30k node blob get $(mesh30k node blob put tools) --out again >&2; again/show.sh data"
        ),
        "rain"
    );
}

fn secrets_and_outer_links_need_an_option(user: &Member) {
    for name in ["a.txt", ".env", ".git/config"] {
        write(user, &format!("repo/{name}"), format!("{name}\n"));
    }
    let each = "mesh30k run --remote --each repo";
    exits(
        user,
        MESH_FAILED,
        &format!("{each} -- cat"),
        &["--send repo/.env"],
    );
    assert_eq!(
        ok(user, &format!("{each} --leave-out repo/.env -- cat")),
        "a.txt"
    );
    let mounted = "mesh30k run --remote --mount repo -- sh -c 'cd repo; cat .e* .g*/* || true'";
    let output = exits(user, NOT_SENT, mounted, &["--send repo/.env"]);
    assert!(!output.stdout.contains(".env") && !output.stdout.contains("config"));
    exits(
        user,
        1,
        "mesh30k node blob put repo",
        &["--leave-out repo/.env"],
    );

    write(user, "repo/.zarray", "shape");
    assert_eq!(
        ok(
            user,
            "mesh30k run --mount repo --mount repo/.env -- sh -c 'cd repo; cat .env .z*'"
        ),
        ".env shape"
    );
    ok(user, "mkdir samples; ln -s ../repo/a.txt samples/one");
    exits(
        user,
        MESH_FAILED,
        "mesh30k run --each samples -- cat",
        &["samples/one", "--follow-links"],
    );
    assert_eq!(
        ok(user, "mesh30k run --each samples --follow-links -- cat"),
        "a.txt"
    );
}

fn project_is_what_git_tracks(user: &Member) {
    write(user, "project/.gitignore", "results\nsamples\n");
    write(
        user,
        "project/look.sh",
        "#!/bin/sh -e\nstat -c '%N %F %y' out out/* link; touch results/plots/new\n",
    );
    for name in ["out/table", "samples/a", "venv/pyvenv.cfg", ".env"] {
        write(user, &format!("project/{name}"), name);
    }
    ok(
        user,
        "cd project; chmod +x look.sh; mkdir -p results/plots; ln -s out/table link; touch -d @7 \
         out/table; git init -q; git add .gitignore look.sh out link",
    );
    // The `venv` is only a marker, and has no Python.
    let run = "cd project; mesh30k run --remote --project --environment none";
    let unsent = "test ! -e venv; ls samples; stat -c %s .env";
    let output = exits(user, 0, &format!("{run} -- sh -ec '{unsent}'"), &[]);
    assert_eq!(output.stdout, "a\n4\n");
    assert!(!output.stderr.contains("warning"), "{output:?}");
    let look = "env TZ=UTC LC_ALL=C ./look.sh";
    assert_eq!(
        ok(user, &format!("{run} -- {look}")),
        ok(user, &format!("cd project; {look}"))
    );

    // An absolute path through the link does not exist in the job.
    let linked = run.replace("cd project", "ln -s project linked; cd linked");
    let warning = "but not the link";
    exits(user, 0, &format!("{linked} -- true"), &[warning]);
}

fn part_that_reads_an_unsent_file_fails_with_advice_that_works(user: &Member) {
    write(user, "study/data/a.csv", "1\n2\n");
    write(user, "study/data/b.csv", "3\n");
    let total = "cat ../data/*.csv | awk '{ n += $1 } END { print n * ENVIRON[\"SCALE\"] }' >sum";
    write(user, "study/analysis/total.sh", total);
    let enter = "cd study/analysis; export SCALE=7";
    ok(user, "cd study; git init -q; git add analysis data/a.csv");

    // Follow the first advice of each failure.
    let mut command = "mesh30k run --remote --project --out fit -- sh total.sh".to_owned();
    for (code, name) in [(MESH_FAILED, "SCALE"), (NOT_SENT, "../data/b.csv")] {
        let stderr = exits(user, code, &format!("{enter}; {command}"), &[name]).stderr;
        let advice = stderr.lines().find(|line| line.contains("To send"));
        command = advice.unwrap().split_once(": ").unwrap().1.to_owned();
    }
    assert_eq!(ok(user, &format!("{enter}; {command}; cat fit/sum")), "42");
}

fn terminal_asks_once(user: &Member) {
    write(user, "asked/look.sh", "echo $RATE $(cat *.txt)");
    write(user, "asked/data.txt", "rain");
    write(user, "asked/openai_key.txt", "hunter2");
    ok(user, "cd asked; git init -q; git add look.sh");

    let run = "RATE=2 mesh30k run --remote --project -- sh look.sh";
    let asked = ok(
        user,
        &format!("cd asked; echo 1 3 | script -qec '{run}' /dev/null"),
    );
    assert!(asked.contains("2 openai_key.txt 3 $RATE"), "{asked}");
    assert!(
        asked.contains("2 rain") && !asked.contains("hunter2"),
        "{asked}"
    );
    assert_eq!(ok(user, &format!("cd asked; {run}")), "2 rain");

    write(user, "asked/later.txt", "new");
    exits(user, NOT_SENT, &format!("cd asked; {run}"), &["later.txt"]);
}

fn large_files_work(user: &Member) {
    write(user, "large/video.bin", vec![7; 3_000_000]);
    ok(
        user,
        "mesh30k run --remote --each large -- cat >echoed; cmp echoed large/video.bin",
    );
    exits(
        user,
        MESH_FAILED,
        "mesh30k run count --each large",
        &["video.bin has 3000000 bytes"],
    );
}

fn records_stay_whole(user: &Member) {
    write(
        user,
        "reads.fastq",
        "@read\nACGTACGT\n+\n@IIIIIII\n".repeat(40),
    );
    let count = |split: &str| {
        let bases = "NR % 4 == 2 && /^[ACGT]+$/ {print}";
        format!("mesh30k run --input reads.fastq --split {split} --part-size 300 -- awk '{bases}'")
    };
    exits(
        user,
        MESH_FAILED,
        &count("lines"),
        &["reads.fastq", "--split fastq"],
    );
    for split in ["fastq", "lines --record-lines 4"] {
        assert_eq!(ok(user, &count(split)), ["ACGTACGT"; 40].join(" "));
    }
}

fn parts_have_their_own_index_and_directory(user: &Member) {
    let scratch = "mesh30k run --host ben --array 1-6 -- sh -c 'echo {index} >>scratch; sleep 0.1; \
        cat scratch'";
    assert_eq!(ok(user, scratch), numbers(6));
    // Nobody writes to this stdin, and nobody closes it.
    let idle = "mkfifo idle; mesh30k run builtin:toolbox --array 1-5:2,9 -- echo {index} <>idle";
    assert_eq!(ok(user, idle), "1 3 5 9");
    let sweep = "echo hi >greeting; mesh30k run --host ben --array 1-2";
    let unread = format!("{sweep} -- tr a-z A-Z <greeting");
    exits(user, MESH_FAILED, &unread, &["--input -"]);
    let read = format!("{sweep} --input - -- tr a-z A-Z <greeting");
    assert_eq!(ok(user, &read), "HI HI");
    exits(
        user,
        MESH_FAILED,
        "mesh30k run --text 1 --split lines -- echo {}",
        &["only with --each"],
    );
}
