//! Inputs reach the job unchanged, and nothing else does.

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, numbers, ok, path, read, write};

pub(super) fn check(user: &Member) {
    awkward_names_come_back(user);
    outputs_neither_collide_nor_become_inputs(user);
    scripts_and_mounts_are_found(user);
    secrets_and_outer_links_need_an_option(user);
    project_is_what_git_would_add(user);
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
            &format!("{convert}; {convert}; find clips/small -type f")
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
        1,
        "mesh30k run --host ben -- sh tools/show.sh data",
        &["add --mount data"],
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
    let stored = user.api().put_blob_directory(&path(user, "tools")).unwrap();
    assert_eq!(
        ok(
            user,
            &format!(
                "mesh30k node blob get {} --out again >&2; again/show.sh data",
                stored.hash
            )
        ),
        "rain"
    );
}

fn secrets_and_outer_links_need_an_option(user: &Member) {
    for name in ["a.txt", ".env", ".git/config"] {
        write(user, &format!("repo/{name}"), format!("{name}\n"));
    }
    for arguments in ["--each repo -- cat", "--mount repo -- ls -A repo"] {
        assert_eq!(
            exits(
                user,
                0,
                &format!("mesh30k run --remote {arguments}"),
                &["repo/.env", "repo/.git", "--mount"]
            )
            .stdout,
            "a.txt\n"
        );
    }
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

fn project_is_what_git_would_add(user: &Member) {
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
         out/table",
    );
    // The `venv` is only a marker, and has no Python.
    let run = "cd project; mesh30k run --remote --project --environment none";
    let warning = r#"not sent: "samples" (ignored by git); ".env" (may be secret); if"#;
    exits(
        user,
        0,
        &format!("{run} -- sh -c 'test ! -e venv -a ! -e samples/a -a ! -e .env'"),
        &[warning],
    );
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
    exits(
        user,
        MESH_FAILED,
        "mesh30k run --text 1 --split lines -- echo {}",
        &["only with --each"],
    );
}
