//! Git is the oracle: it must turn a clone into the files that were sent.

use std::fs;
use std::process::Command;

use mesh30k_api::tasks::Secrets;
use mesh30k_client::blobs::{LocalEntry, Selection, blob_ref};
use mesh30k_client::manifest::{Decisions, Manifest, Scope};
use proptest::prelude::*;
use tempfile::TempDir;

use super::super::commit;
use super::super::patch::Mode;
use super::*;

const COMMIT: &str = "commit() { git add -A; git -c user.name=a -c user.email=a@b commit -qm a; }";

fn shell(dir: &Path, script: &str) {
    let script = format!("set -e; {COMMIT}; {script}");
    let output = Command::new("sh")
        .args(["-c", &script])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Runs `script` in the directory `work`, which it then sends whole, apart from `unsent`.
fn changes(script: &str) -> (TempDir, Changes) {
    let dir = tempfile::tempdir().unwrap();
    shell(dir.path(), &format!("mkdir work; cd work; {script}"));
    let top = dir.path().join("work").canonicalize().unwrap();

    let decisions = Decisions {
        approved: BTreeSet::from([top.join(".env")]),
        excluded: BTreeSet::from([top.join("unsent")]),
        ..Decisions::default()
    };
    let selection = Selection {
        is_exact: true,
        ..Selection::default()
    };
    let manifest = Manifest::read(&top, Scope::Named, &decisions, &selection).unwrap();
    let mut sent = SentFiles::default();
    sent.add_links(&top, &manifest.sent);
    for entry in manifest.sent.values() {
        if let LocalEntry::File(path) = entry {
            sent.add_content(path, blob_ref(path).unwrap());
        }
    }

    let secrets = SecretValues::of(&Secrets::from_iter([("A".into(), "hunter-two".into())]));
    let mut comparison = Comparison::new(&top, sent, &secrets);
    if let Some(head) = commit::head(&top) {
        for tree in commit::trees(&top, &head, &FileCache::default()).unwrap() {
            comparison.add_committed(&tree, std::slice::from_ref(&top));
        }
    }
    let changes = comparison.finish();
    fs::write(dir.path().join("patch"), &changes.patch).unwrap();
    (dir, changes)
}

fn assert_restores(dir: &TempDir, checkout: &str) {
    let list = "find . -name .git -prune -o ! -type d -printf '%p %y %M\\n' | sort";
    shell(
        dir.path(),
        &format!(
            "{checkout}; (cd copy; git apply ../patch); diff -r --no-dereference -x .git work copy
             test \"$(cd work; {list})\" = \"$(cd copy; {list})\""
        ),
    );
}

#[test]
fn patch_turns_a_clone_into_the_sent_files() {
    for format in ["sha1", "sha256"] {
        let (dir, changes) = changes(&format!(
            r#"git init -q --object-format={format}; mkdir folder
            for name in same edited hidden emptied run.sh to-link to-folder folder/a; do seq 20 >$name; done
            echo only-in-the-commit >deleted; printf '\0\1' >binary; printf 'a\rb\r\n' >returns
            ln -s same link; ln -s same to-file; commit
            sed -i 's/^1$/one/; s/^15$/x/' edited; : >emptied; chmod +x run.sh; rm -r deleted folder to-*
            git update-index --assume-unchanged hidden; echo 21 >>hidden
            printf '\0\2' >binary; printf 'a\rc\r\nend' >returns; ln -sf edited link
            ln -s same to-link; echo a >to-file; mkdir to-folder; echo a >to-folder/a; echo a >folder
            : >empty; head -c 999 /dev/urandom >random; printf a >'é "new" one'"#
        ));
        assert_restores(&dir, "git clone -q work copy");
        assert!(changes.files.iter().all(|file| file.path != "same"));
        assert!(!changes.patch.contains("only-in-the-commit"));
    }
}

#[test]
fn patch_covers_submodules() {
    let (dir, changes) = changes(
        "git init -q ../lib; (cd ../lib; seq 3 | tee a >b; commit); git init -q
         git -c protocol.file.allow=always submodule add -q ../lib; commit; echo 4 >>lib/a",
    );
    assert_restores(
        &dir,
        "git -c protocol.file.allow=always clone -q --recursive work copy",
    );
    assert_eq!(changes.files.len(), 1);
}

#[test]
fn patch_creates_all_files_outside_git() {
    let (dir, _) = changes("echo 'echo 1' >fit.sh; printf '\\0' >data");
    assert_restores(&dir, "mkdir copy");
}

#[test]
fn what_the_patch_must_not_hold_is_only_listed() {
    let (_, changes) = changes(
        "git init -q; echo local >.gitignore; echo a >unsent; commit; echo private >>unsent
         echo private | tee .env >local; echo hunter-two >a.py; printf '\\0hunter-two' >a.bin
         echo https://me:pw@index >pip.txt; truncate -s 3M large",
    );
    let listed = changes.files.iter();
    let listed = listed.map(|it| (it.path.as_str(), it.not_in_patch, it.blake3.is_some()));
    assert_eq!(
        Vec::from_iter(listed),
        [
            (".env", Some(Omission::Secret), false),
            ("a.bin", Some(Omission::Secret), false),
            ("a.py", Some(Omission::Secret), false),
            ("large", Some(Omission::TooLarge), true),
            ("local", Some(Omission::Ignored), true),
            ("pip.txt", Some(Omission::Secret), false),
        ]
    );
    assert_eq!(changes.patch, "");
}

#[test]
fn repository_runs_none_of_its_filters() {
    let (dir, changes) = changes(
        "git init -q; echo '* filter=f diff=f' >.gitattributes; echo 1 >a; commit; echo 2 >a
         git config filter.f.clean \"touch $PWD/../ran; cat\"
         git config diff.f.textconv \"touch $PWD/../ran; cat\"",
    );
    assert!(changes.patch.contains("+2") && !dir.path().join("ran").exists());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn git_applies_any_change_of_a_text(old in "[ab\n\r]{0,80}", new in "[ab\n\r]{0,80}") {
        prop_assume!(old != new);
        let committed = Committed { mode: Mode::File, object: String::new(), bytes: 0 };
        let patch = patch::change("a", (&committed, old.as_bytes()), (Mode::File, new.as_bytes()));

        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a"), old).unwrap();
        fs::write(dir.path().join("patch"), patch.unwrap()).unwrap();
        shell(dir.path(), "git apply patch");
        prop_assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), new);
    }
}
