//! What a snapshot has if some files cannot be copied.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use mesh30k_native::{Checkpointing, Confinement, InputTree, NativeRun, SnapshotEntry};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::checkpoint::{Checkpoint, CheckpointPolicy};
use mesh30k_types::native::Outputs;
use mesh30k_types::output::Exit;
use tokio::sync::watch;

use crate::host::{Host, NOBODY, is_root};

/// Scripts that create something below `$PWD` that no snapshot can have, with its name.
const OBSTACLES: [(&str, &str); 7] = [
    ("truncate -s 1T holes", "holes"),
    ("truncate -s 512M large", "large"),
    ("touch closed; chmod 0 closed", "closed"),
    (r"touch 'back\slash'", "slash"),
    ("ln -s $(printf %02000d 0) far", "far"),
    (r"ln -s $(printf '\377') binary", "binary"),
    // The path is valid, but not with the prefix that it has in a checkpoint.
    (
        "d=$(printf %0250d 0); mkdir -p deep/$d/$d/$d/$d; touch deep/$d/$d/$d/$d/twelve-bytes",
        "deep/",
    ),
];

struct Saved {
    /// The files of the last snapshot, if there is one.
    files: Option<BTreeMap<String, Vec<u8>>>,
    stderr: String,
}

/// Root could read every file.
fn host() -> Host {
    Host::new(Confinement::Bubblewrap, is_root().then_some(NOBODY))
}

/// The job fails, so that it ends with a snapshot.
fn job(host: &Host, script: &str, path: Option<&str>, is_interactive: bool) -> NativeRun {
    let mut run = host.shell(&format!("{script}; exit 7"));
    run.job.connectivity.idle_timeout_ms = is_interactive.then_some(3_600_000);
    run.job.checkpoint = Some(CheckpointPolicy {
        path: path.map(str::to_owned),
        interval_ms: 3_600_000,
    });
    run
}

async fn save(host: &Host, mut run: NativeRun, resume: Option<Checkpoint>) -> Saved {
    let staging = host.runner.create_staging().unwrap();
    let news = watch::Sender::default();
    run.checkpointing = Some(Checkpointing {
        resume,
        staging: staging.path().to_owned(),
        news: news.clone(),
    });
    let outcome = host.run(run).await;
    assert_eq!(outcome.index.exit, Exit::Code(7), "{}", outcome.stderr);

    let latest = news.borrow().latest.clone();
    let files = latest.map(|snapshot| {
        let mut files = BTreeMap::new();
        let mut tree = BTreeMap::new();
        for (name, (entry, time)) in snapshot.entries {
            let entry = match entry {
                SnapshotEntry::File { copy, .. } => {
                    files.insert(name.clone(), fs::read(staging.copy(copy)).unwrap());
                    TreeEntry::File(BlobRef::of(b""))
                }
                SnapshotEntry::Directory => TreeEntry::Directory,
                SnapshotEntry::Link(target) => TreeEntry::Link(target),
            };
            tree.insert(name, (entry, time));
        }

        // The node must be able to store the snapshot, and another one to read it.
        Tree::from_bytes(&Tree::with_times(&tree).unwrap().to_bytes()).unwrap();
        files
    });
    Saved {
        files,
        stderr: outcome.stderr,
    }
}

#[tokio::test]
async fn interactive_job_names_what_cannot_be_copied_and_saves_the_rest() {
    let host = host();
    for (obstacle, name) in OBSTACLES {
        let script = format!("{obstacle}; echo precious >work.ipynb");
        let saved = save(&host, job(&host, &script, None, true), None).await;
        assert_eq!(saved.files.unwrap()["files/work.ipynb"], b"precious\n");
        assert!(saved.stderr.contains(name), "{name}: {}", saved.stderr);
    }
}

#[tokio::test]
async fn home_is_saved_and_restored() {
    let host = host();
    let blob = BlobRef::of(b"old\n");
    let entries = [
        ("files/.job-home".to_owned(), TreeEntry::Directory),
        ("files/.job-home/log".to_owned(), TreeEntry::File(blob)),
    ];
    let tree = InputTree {
        listing: Tree::new(entries.into()).unwrap(),
        files: [(blob.hash, host.write("opt/node/old", b"old\n"))].into(),
    };
    let resume = Checkpoint {
        tree: BlobRef::of(&tree.listing.to_bytes()),
        progress_ms: 1,
        is_confirmed: true,
    };

    let mut run = job(&host, "echo new >>~/log", None, true);
    run.job.outputs = Outputs::Changes;
    run.trees = Arc::new(move |_, _| Ok(tree.clone()));
    let files = save(&host, run, Some(resume)).await.files.unwrap();
    assert_eq!(files["files/.job-home/log"], b"old\nnew\n");
}

#[tokio::test]
async fn checkpoint_path_is_all_or_nothing() {
    let host = host();
    let run = |obstacle: &str, is_interactive| {
        let script = format!("mkdir new; (cd new; echo 1 >model; {obstacle}); mv new c");
        job(&host, &script, Some("c"), is_interactive)
    };

    for is_interactive in [false, true] {
        let saved = save(&host, run("true", is_interactive), None).await;
        assert_eq!(saved.files.unwrap()["files/c/model"], b"1\n");
        for (obstacle, name) in OBSTACLES {
            let saved = save(&host, run(obstacle, is_interactive), None).await;
            assert!(saved.files.is_none(), "{name} {is_interactive}");
        }
    }
}

#[tokio::test]
async fn many_small_files_do_not_crowd_out_a_larger_notebook() {
    let host = host();
    // Long paths fill the listing with fewer files.
    let script = "d=$(printf %0240d 0); mkdir -p a/node_modules/$d/$d/$d/$d a/notes
        (cd a/node_modules/$d/$d/$d/$d; seq 17000 | xargs touch)
        head -c 5000000 /dev/zero | tee a/work.ipynb >a/notes/work.ipynb";
    let saved = save(&host, job(&host, script, None, true), None).await;

    let files = saved.files.unwrap();
    assert_eq!(files["files/a/work.ipynb"].len(), 5_000_000);
    assert_eq!(files["files/a/notes/work.ipynb"].len(), 5_000_000);
    assert!(files.len() > 10_000);
    assert!(saved.stderr.contains("a/node_modules/"), "{}", saved.stderr);
}

#[tokio::test]
async fn file_that_can_no_longer_be_copied_keeps_its_last_copy() {
    let host = host();
    let blob = BlobRef::of(b"old");
    let entries = [
        ("files/data".to_owned(), TreeEntry::File(blob)),
        ("files/gone".to_owned(), TreeEntry::File(blob)),
    ];
    let tree = InputTree {
        listing: Tree::new(entries.into()).unwrap(),
        files: [(blob.hash, host.write("opt/node/old", b"old"))].into(),
    };
    let resume = Checkpoint {
        tree: BlobRef::of(&tree.listing.to_bytes()),
        progress_ms: 1,
        is_confirmed: true,
    };

    let mut run = job(&host, "truncate -s 1T data; mv gone new", None, true);
    run.trees = Arc::new(move |_, _| Ok(tree.clone()));
    let files = save(&host, run, Some(resume)).await.files.unwrap();
    assert_eq!(files["files/data"], b"old");
    assert!(files.contains_key("files/new") && !files.contains_key("files/gone"));
}
