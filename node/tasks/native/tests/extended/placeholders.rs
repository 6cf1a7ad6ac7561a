//! A part that reads what was not sent fails, and one that only sees or replaces it does not.

use mesh30k_native::{InputTree, NativeRun};
use mesh30k_types::blob::{Tree, TreeEntry};
use mesh30k_types::native::Outputs;
use mesh30k_types::output::Exit;

use crate::host::{Host, add_mount, test_as_each_user};

/// Returns a job that starts in `sub`, beside placeholders.
fn job(host: &Host, script: &str) -> NativeRun {
    let file = |size, is_executable| TreeEntry::Placeholder {
        size,
        is_executable,
    };
    let entries = [
        ("sub/a.csv", file(5 << 30, false)),
        ("sub/big", TreeEntry::Unlisted),
        ("sub/empty", file(0, false)),
        ("sub/tool", file(3, true)),
    ];
    let entries = entries.map(|(path, entry)| (path.to_owned(), (entry, Some(7_000_000_000))));

    let mut run = host.shell(script);
    run.job.outputs = Outputs::Project;
    run.job.start_dir = Some("sub".to_owned());
    let tree = InputTree {
        listing: Tree::with_times(&entries.into()).unwrap(),
        files: [].into(),
    };
    add_mount(&mut run, "/", tree);
    run
}

test_as_each_user!(reading_a_placeholder_fails_the_part_and_names_it);
async fn reading_a_placeholder_fails_the_part_and_names_it(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        for (script, name) in [
            ("head -c 1 a.csv >/dev/null", "sub/a.csv"),
            ("true <a.csv; sleep 100", "sub/a.csv"),
            ("./tool || true", "sub/tool"),
            ("echo more >>tool", "sub/tool"),
            ("mv tool old", "sub/tool"),
            ("echo big/*", "sub/big"),
        ] {
            let exit = host.run(job(&host, script)).await.index.exit;
            assert_eq!(exit, Exit::NotSent(name.to_owned()), "{script}");
        }
    }
}

test_as_each_user!(seeing_or_replacing_a_placeholder_is_fine);
async fn seeing_or_replacing_a_placeholder_is_fine(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        // The second part finds the placeholders again. Each lives until the host has measured it.
        for _ in 0..2 {
            let script = "echo *; stat -c '%s %Y' a.csv; cat empty; sleep 0.2
                echo new >a.csv; cat a.csv; rm tool; echo 1 >big/log; cat big/log; sleep 0.2";
            let outcome = host.succeed(job(&host, script)).await;
            assert_eq!(
                outcome.stdout,
                "a.csv big empty tool\n5368709120 7\nnew\n1\n"
            );
            assert!(outcome.index.files.keys().eq(["sub/a.csv", "sub/big/log"]));
        }
    }
}
