//! Inputs and outputs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use mesh30k_native::{Archive, Confinement, InputTree};
use mesh30k_types::blob::{Tree, TreeEntry};
use mesh30k_types::failure::FailureCode;
use mesh30k_types::native::Outputs;
use mesh30k_types::output::{Exit, OutputIndex};

use crate::host::{Host, add_mount, test_as_each_user};

test_as_each_user!(files_and_executable_bits_return_even_after_a_failure);
async fn files_and_executable_bits_return_even_after_a_failure(user: Option<u32>) {
    let script = b"#!/bin/sh\ncat /dev/stdin; echo a >&2; echo b >/dev/stderr
                   cp -r data/. run out; chmod 0 out/-* out .; exit 3";
    for host in Host::each_mode_as(user) {
        let mut run = host.command(&["./run"]);
        host.mount(&mut run, "/", "run", script);
        host.mount(&mut run, "/", "out/stale", b"from an earlier run");
        host.mount(&mut run, "/", "data/-a b\nc", b"first");
        host.mount(&mut run, "/data", "-a b\nc", b"second");
        let outcome = host.run(run).await;
        assert_eq!([outcome.stdout, outcome.stderr], ["input", "a\nb\n"]);
        assert_eq!(outcome.index.exit, Exit::Code(3));
        assert!(outcome.index.files.keys().eq(["-a b\nc", "run"]));
        assert!(outcome.index.executables.iter().eq(["run"]));
        assert_eq!(outcome.files[0], "second");
        host.evict_sandbox().await;
        assert!(host.is_clean());
    }
}

test_as_each_user!(job_cannot_change_the_blob_store);
async fn job_cannot_change_the_blob_store(user: Option<u32>) {
    let large = vec![1; 16 << 20];
    for host in Host::each_mode_as(user) {
        let mut run = host.shell(
            "set +e; stat -c %h large; for f in small large /dev/stdin; do chmod 777 $f; echo >$f; \
             done",
        );
        let small_blob = host.mount(&mut run, "/", "small", b"small");
        let large_blob = host.mount(&mut run, "/", "large", &large);
        let blobs = [small_blob, large_blob, run.stdin.clone()];
        let state = || {
            blobs.each_ref().map(|blob| {
                fs::metadata(blob)
                    .map(|it| (it.len(), it.mode(), it.uid()))
                    .unwrap()
            })
        };
        let before = state();
        let links: u64 = host.run(run).await.stdout.trim().parse().unwrap();
        assert_eq!(state(), before);
        assert_eq!(links, 1);
    }
}

test_as_each_user!(invalid_outputs_are_named_and_good_ones_return);
async fn invalid_outputs_are_named_and_good_ones_return(user: Option<u32>) {
    let cases = [
        (r"touch 'a\b'", "backslash"),
        (r"touch $(printf '\377')", "UTF-8"),
        (
            "truncate -s 100G bad",
            "out/bad was not returned, because sparse",
        ),
        (
            "perl -e 'for (1..100) { mkdir 1 x 99; chdir 1 x 99; chmod 0, q(..) }'",
            "too long",
        ),
    ];
    for host in Host::each_mode_as(user) {
        for (script, expected) in cases {
            let outcome = host
                .run(host.shell(&format!("cd out; echo good >good; {script}")))
                .await;
            assert!(
                matches!(&outcome.index.exit, Exit::InvalidOutput(text) if text.contains(expected)),
                "{outcome:?}"
            );
            assert_eq!(outcome.files, ["good\n"]);
        }
        let replaced = host.run(host.shell("rmdir out; ln -s /etc out")).await;
        assert!(matches!(replaced.index.exit, Exit::InvalidOutput(_)) && replaced.files.is_empty());
        assert!(host.is_clean());
    }
}

test_as_each_user!(every_part_gets_the_links_and_times_of_its_mounts);
async fn every_part_gets_the_links_and_times_of_its_mounts(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        for seconds in [7, 7, 9] {
            let mut run = host.shell(
                "stat -c %Y dir dir/link; cat dir/link; ln -sf /etc dir/link; touch dir/new",
            );
            host.mount(&mut run, "/", "file", b"rain");
            let entries = [
                ("dir", TreeEntry::Directory),
                ("dir/link", TreeEntry::Link("../file".to_owned())),
            ];
            let entries = entries
                .map(|(path, entry)| (path.to_owned(), (entry, Some(seconds * 1_000_000_000))));
            add_mount(
                &mut run,
                "/",
                InputTree {
                    listing: Tree::with_times(&entries.into()).unwrap(),
                    files: [].into(),
                },
            );
            assert_eq!(
                host.succeed(run).await.stdout,
                format!("{seconds}\n{seconds}\nrain")
            );
        }
    }
}

fn omitted(index: &OutputIndex) -> Vec<String> {
    index
        .omitted
        .iter()
        .map(|(omission, paths)| format!("{omission:?}: {paths}"))
        .collect()
}

test_as_each_user!(everything_but_the_files_in_out_is_only_named);
async fn everything_but_the_files_in_out_is_only_named(user: Option<u32>) {
    let script = "echo >stray; mkdir ~/.cache; echo >~/.cache/a; echo | tee ~/notes ~/.settings
                  cd out; echo good >good; ln -s /etc/passwd file; ln -s /etc dir; mkfifo 'b\nd'";
    for host in Host::each_mode_as(user) {
        let outcome = host.run(host.shell(script)).await;
        assert_eq!(outcome.files, ["good\n"]);
        let expected = [
            "OutsideOutDir: stray",
            "Temporary: .job-home/notes",
            "Link: out/dir, out/file",
            r"Special: out/b\u000ad",
        ];
        assert_eq!(omitted(&outcome.index), expected);
        assert!(matches!(outcome.index.exit, Exit::InvalidOutput(_)));
    }
}

test_as_each_user!(home_returns_without_its_caches_or_the_part_fails);
async fn home_returns_without_its_caches_or_the_part_fails(user: Option<u32>) {
    let script = "cd; mkdir .cache .tool empty runs tagged; mkfifo pipe
        echo 1 | tee .cache/a .tool/db runs/fit tagged/a tagged/CACHEDIR.TAG $TMPDIR/a; chmod 0 runs
        if [ -e /job ]; then echo 1 >/tmp/model; fi; echo $(ls -d /job 2>/dev/null) >&2";
    for host in Host::each_mode_as(user) {
        let run = |script: &str| {
            let mut run = host.shell(script);
            run.job.outputs = Outputs::Changes;
            run
        };
        let outcome = host.succeed(run(script)).await;
        let mut expected = vec![".job-home/.tool/db", ".job-home/runs/fit"];
        expected.extend(outcome.stderr.contains("/job").then_some(".job-tmp/model"));
        assert_eq!(Vec::from_iter(outcome.index.paths()), expected);
        assert!(outcome.index.omitted.is_empty() && outcome.files.iter().all(|it| it == "1\n"));

        let next = host.succeed(run("ls -A ~")).await;
        assert!(next.stdout.is_empty() && next.index.paths().next().is_none());

        for lost in [
            r"touch ~/'a\b'",
            "truncate -s 100G holes",
            "mkdir .job-home",
        ] {
            let exit = host.run(run(lost)).await.index.exit;
            assert!(matches!(exit, Exit::InvalidOutput(_)), "{lost}: {exit}");
        }
    }
}

test_as_each_user!(project_returns_exactly_its_changes);
async fn project_returns_exactly_its_changes(user: Option<u32>) {
    let cases = [
        ("touch -d 2030-01-01 out/a/f", "out/a/f", ""),
        (
            "chmod u+r out/a/f; mkdir __pycache__; echo >__pycache__/a.pyc",
            "",
            "",
        ),
        ("printf y 1<>out/a/f", "out/a/f", ""),
        (
            "mv out/a/f g; ln -s g latest; mkdir -p new/empty",
            "g latest new/empty",
            "Deleted: out/a/f",
        ),
        ("rm -r out", "", "Deleted: out/a/f"),
        ("rm -r out; mkdir -p out/a", "", "Deleted: out/a/f"),
        ("rm -r out; ln -s /etc out", "out", "Deleted: out/a/f"),
    ];
    for host in Host::each_mode_as(user) {
        for (script, returned, named) in cases {
            let mut run = host.shell(script);
            run.job.outputs = Outputs::Project;
            host.mount(&mut run, "/", "out/a/f", b"x");
            let index = host.succeed(run).await.index;
            assert_eq!(
                index.paths().cloned().collect::<Vec<_>>().join(" "),
                returned,
                "{script}"
            );
            assert_eq!(omitted(&index).concat(), named, "{script}");
        }
    }
}

#[tokio::test]
async fn mount_below_a_link_is_invalid() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let mut run = host.shell("true");
    let listing =
        Tree::new([("link".to_owned(), TreeEntry::Link("..".to_owned()))].into()).unwrap();
    add_mount(
        &mut run,
        "/",
        InputTree {
            listing,
            files: [].into(),
        },
    );
    host.mount(&mut run, "/link/dir", "planted", b"");
    assert_eq!(
        host.runner.run(run).await.unwrap_err().code,
        FailureCode::Invalid
    );
}

#[tokio::test]
async fn mount_below_a_file_is_invalid() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let mut run = host.shell("true");
    host.mount(&mut run, "/", "data/a", b"");
    host.mount(&mut run, "/", "data", b"");
    assert_eq!(
        host.runner.run(run).await.unwrap_err().code,
        FailureCode::Invalid
    );
}

#[tokio::test]
async fn output_directories_count_against_the_index() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let dir = format!("out{}", format!("/{}", "a".repeat(250)).repeat(4));
    let script =
        format!("mkdir -p {dir}; cd {dir}; seq 9000 | xargs mkdir; seq -f %g/f 9000 | xargs touch");
    let exit = host.run(host.shell(&script)).await.index.exit;
    assert!(
        matches!(&exit, Exit::InvalidOutput(text) if text.contains("pack them with tar")),
        "{exit}"
    );
}

#[tokio::test]
async fn oversized_merged_listing_is_invalid() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let long_mount = (
        format!("/{}", "a".repeat(250)).repeat(4),
        40_000,
        String::new(),
    );
    let deep_entries = ("/".to_owned(), 200, "/a".repeat(500));
    for (path, count, suffix) in [long_mount, deep_entries] {
        let entries = (0..count).map(|number| (format!("{number}{suffix}"), TreeEntry::Directory));
        let tree = Tree::new(entries.collect()).unwrap();
        let mut run = host.shell("true");
        add_mount(
            &mut run,
            &path,
            InputTree {
                listing: tree,
                files: [].into(),
            },
        );
        let failure = host.runner.run(run).await.unwrap_err();
        assert_eq!(failure.code, FailureCode::Invalid);
        assert!(
            failure.detail.contains("merged listings"),
            "{}",
            failure.detail
        );
    }
}

test_as_each_user!(inputs_of_every_size_are_ordinary_files);
async fn inputs_of_every_size_are_ordinary_files(user: Option<u32>) {
    let large = vec![b'x'; 17 << 20];
    for host in Host::each_mode_as(user) {
        let rename = "perl -e 'rename q(data), q(moved) and rename q(moved), q(data) or die'";
        let changes = [
            "echo row >>$f; sleep 0.1",
            "mv $f out/; rm out/*",
            "rm -r data; mkdir data",
            "chmod 0 $f",
        ];
        for change in changes.into_iter().chain(["gzip -1 $f", rename, ":"]) {
            let script = format!(
                "stat -c '%s %a' small data/large; ls data; for f in small data/large; do \
                 {change}; done"
            );
            let mut run = host.shell(&script);
            host.mount(&mut run, "/", "small", b"small");
            host.mount(&mut run, "/", "data/large", &large);
            run.scratch_bytes = Some(1 << 20);
            assert_eq!(
                host.succeed(run).await.stdout,
                "5 644\n17825792 644\nlarge\n",
                "before {change}"
            );
        }
        host.evict_sandbox().await;
        assert!(host.is_clean());
    }
}

#[tokio::test]
async fn only_a_large_archive_becomes_a_file() {
    let host = Host::new(Confinement::Bubblewrap, None);
    for (bytes, is_large) in [(30_000, false), (33_000, true), (200_000, true)] {
        let run = host.shell(&format!("yes | head -c {bytes} | tee out/copy"));
        let output = run.output.clone();
        fs::remove_file(&output).unwrap();
        let outcome = host.succeed(run).await;
        assert_eq!(
            [
                output.exists(),
                outcome.execution.archive == Archive::InFile
            ],
            [is_large; 2]
        );
        assert!(outcome.stdout.len() == bytes && outcome.files == [outcome.stdout.as_str()]);
    }
}

#[tokio::test]
async fn large_compressed_input_can_be_unpacked_in_place() {
    let packed = std::process::Command::new("sh")
        .args(["-c", "head -c 17M /dev/urandom | gzip -1"])
        .output()
        .unwrap();
    for host in Host::each_mode() {
        let mut run = host.shell("gunzip data.gz && test -s data");
        host.mount(&mut run, "/", "data.gz", &packed.stdout);
        host.succeed(run).await;
    }
}
