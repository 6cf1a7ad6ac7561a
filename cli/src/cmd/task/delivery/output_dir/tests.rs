//! Hostile, colliding and repeated deliveries.

use std::os::unix::fs::symlink;

use super::*;

fn task(id: &str) -> Producer {
    Producer {
        id: id.to_owned(),
        created: TimeMs(1_000_000),
        remedy: Remedy::FetchHere,
    }
}

fn open(path: &Path) -> OutputDir {
    OutputDir::open(path, task("5f"), Names::All).unwrap()
}

fn write_before_task(path: &Path, content: &str) {
    fs::write(path, content).unwrap();
    File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
}

fn save(dir: &mut OutputDir, part: u32, path: &str) -> Result<()> {
    dir.save(
        &Origin::new(part, "", Ending::Succeeded),
        path,
        false,
        |file| write!(file, "{part}"),
    )
}

#[test]
fn concurrent_tasks_lose_no_result() {
    let home = tempfile::tempdir().unwrap();
    let deliver = |id: &str| {
        let mut dir = OutputDir::open(home.path(), task(id), Names::All).unwrap();
        dir.save(
            &Origin::new(0, "", Ending::Succeeded),
            "score",
            false,
            |file| write!(file, "{id}"),
        )
        .unwrap();
        dir.replacements()
    };
    let ids = ["a", "b", "c", "d", "e", "f"];
    let warnings = std::thread::scope(|scope| {
        ids.map(|id| scope.spawn(move || deliver(id)))
            .map(|it| it.join().unwrap())
    });
    assert_eq!(warnings.iter().flatten().count(), ids.len() - 1);
    let read = |path: &str| fs::read_to_string(home.path().join(path));
    assert_eq!(
        ids.map(|id| read(&format!(".replaced/{id}/score"))
            .or_else(|_| read("score"))
            .unwrap()),
        ids
    );
}

#[test]
fn target_is_older_than_a_source_that_was_edited_during_the_job() {
    let [project, staging] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    write_before_task(&project.path().join("kept.c"), "as submitted");
    fs::write(project.path().join("edited.c"), "edited").unwrap();
    let mut staged = open(staging.path());
    save(&mut staged, 0, "program").unwrap();
    open(project.path()).take_results(&mut staged).unwrap();
    let modified = |name: &str| {
        project
            .path()
            .join(name)
            .metadata()
            .unwrap()
            .modified()
            .unwrap()
    };
    assert!(modified("kept.c") < modified("program") && modified("program") < modified("edited.c"));
}

#[test]
fn never_writes_outside_the_directory() {
    let inside = tempfile::tempdir().unwrap();
    let outside = tempfile::tempdir().unwrap();
    symlink(outside.path(), inside.path().join("dir")).unwrap();
    symlink(outside.path().join("x"), inside.path().join("file")).unwrap();
    let mut dir = open(inside.path());
    let absolute = outside.path().join("x").display().to_string();
    for path in ["dir/x", "dir/sub/x", "file", "../x", absolute.as_str()] {
        assert!(save(&mut dir, 0, path).is_err(), "{path}");
    }
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}

#[test]
fn colliding_files_are_all_kept_in_any_order() {
    let mut files = [(0, "a/b"), (1, "a/b"), (2, "a"), (3, "a/b/c"), (4, "d")];
    for _ in 0..files.len() {
        files.rotate_left(1);
        let home = tempfile::tempdir().unwrap();
        let mut dir = open(home.path());
        for (part, path) in files {
            save(&mut dir, part, path).unwrap();
        }
        let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
        assert_eq!(
            ["part-0/a/b", "part-1/a/b", "part-2/a", "part-3/a/b/c", "d"]
                .map(read)
                .concat(),
            "01234"
        );
        assert!(!home.path().join("a/b").is_file());
        assert!(dir.messages().concat().contains("several parts wrote a"));
    }
}

#[test]
fn files_mirror_the_input_and_failures_stay_apart() {
    let home = tempfile::tempdir().unwrap();
    let mut dir = open(home.path());
    assert!(dir.is_unused());
    dir.save(
        &Origin::new(0, "mon/a.c", Ending::Succeeded),
        "a",
        true,
        |file| write!(file, "good"),
    )
    .unwrap();
    dir.save(
        &Origin::new(1, "mon/b.c", Ending::Failed),
        "a",
        false,
        |file| write!(file, "bad"),
    )
    .unwrap();
    let paths = ["mon/a", ".failed/mon/part-b.c/a"].map(|path| home.path().join(path));
    assert_eq!(
        paths
            .each_ref()
            .map(|path| fs::read_to_string(path).unwrap()),
        ["good", "bad"]
    );
    assert_eq!(
        paths.map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o100),
        [0o100, 0]
    );
}

#[test]
fn retry_respects_the_files_of_evicted_parts() {
    let home = tempfile::tempdir().unwrap();
    let mut first = open(home.path());
    for (part, path) in [(0, "a"), (0, "b"), (1, "b")] {
        save(&mut first, part, path).unwrap();
    }
    let mut second = open(home.path());
    second.note_evicted(Origin::new(0, "", Ending::Succeeded));
    let retried = Origin {
        is_retried: true,
        ..Origin::new(2, "", Ending::Succeeded)
    };
    for path in ["a", "b", "c"] {
        second
            .save(&retried, path, false, |file| write!(file, "2"))
            .unwrap();
    }
    let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
    assert_eq!(
        ["a", "part-2/a", "part-2/b", "c"].map(read).concat(),
        "0222"
    );
}

#[test]
fn failed_write_keeps_the_old_file() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("a"), "old").unwrap();
    let fill = |file: &mut dyn Write| {
        file.write_all(b"ne")
            .and(Err(io::Error::from(io::ErrorKind::StorageFull)))
    };
    assert!(
        open(home.path())
            .save(&Origin::new(0, "", Ending::Succeeded), "a", false, fill)
            .is_err()
    );
    assert_eq!(fs::read_to_string(home.path().join("a")).unwrap(), "old");
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
}

#[test]
fn host_replaces_only_data_and_the_old_file_is_kept() {
    let home = tempfile::tempdir().unwrap();
    let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
    for path in ["Makefile", "fit.txt"] {
        write_before_task(&home.path().join(path), "mine");
    }
    let mut dir = OutputDir::open(home.path(), task("5f"), Names::Data).unwrap();
    for path in ["Makefile", "fit.txt"] {
        save(&mut dir, 0, path).unwrap();
    }
    assert_eq!(["Makefile", "Makefile.untrusted"].map(read), ["mine", "0"]);
    assert_eq!(
        ["fit.txt", ".replaced/before-5f/fit.txt"].map(read),
        ["0", "mine"]
    );
    assert!(dir.refusal().unwrap().ends_with("--keep-names`"));

    let mut dir = open(home.path());
    save(&mut dir, 0, "Makefile").unwrap();
    assert_eq!(
        ["Makefile", ".replaced/before-5f/Makefile"].map(read),
        ["0", "mine"]
    );
    assert!(dir.refusal().is_none() && !home.path().join("Makefile.untrusted").exists());
}

#[test]
fn command_is_renamed_but_data_without_a_type_is_not() {
    let home = tempfile::tempdir().unwrap();
    let mut dir = OutputDir::open(home.path(), task("5f"), Names::Data).unwrap();
    let origin = Origin::new(0, "", Ending::Succeeded);
    for (path, is_executable, saved) in [
        ("model", false, "model"),
        ("table.csv", true, "table.csv"),
        ("bin/python", true, "bin/python.untrusted"),
        ("bin/python3.12", true, "bin/python3.12.untrusted"),
    ] {
        dir.save(&origin, path, is_executable, |_| Ok(())).unwrap();
        assert!(home.path().join(saved).exists(), "{path}");
    }
}

#[test]
fn collision_does_not_move_the_users_file() {
    let home = tempfile::tempdir().unwrap();
    write_before_task(&home.path().join("known"), "1");
    fs::write(home.path().join("edited"), "mine").unwrap();
    let mut dir = open(home.path());
    for (part, path) in [(0, "edited"), (1, "known"), (2, "edited"), (2, "known")] {
        save(&mut dir, part, path).unwrap();
    }
    let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
    assert_eq!(["edited", "known"].map(read), ["mine", "1"]);
    assert_eq!([0, 1].map(|part| dir.is_unsaved(part)), [true, false]);
    assert!(dir.refusal().unwrap().contains("edited"));
}

#[test]
fn hidden_names_need_their_own_consent() {
    for (names, keeps_names) in [(Names::Data, false), (Names::All, true)] {
        let home = tempfile::tempdir().unwrap();
        let mut dir = OutputDir::open(home.path(), task("5f"), names).unwrap();
        for path in [
            ".profile",
            "repo/.git/hooks/pre-commit",
            "a\x1b[2J",
            "a\u{202e}",
        ] {
            save(&mut dir, 0, path).unwrap();
        }
        for origin in [
            Origin::with_dirs(1, PartDirs::of_member(1, ".ssh"), Ending::Succeeded),
            Origin::new(2, ".git/a", Ending::Succeeded),
        ] {
            dir.save(&origin, "config", false, |_| Ok(())).unwrap();
        }
        let names = [
            ".profile",
            "repo/.git",
            "a\x1b[2J",
            "a\u{202e}",
            ".ssh",
            ".git",
        ];
        assert_eq!(
            names.map(|name| home.path().join(name).exists()),
            [keeps_names; 6]
        );
        assert_eq!(dir.messages().is_empty(), keeps_names);
    }
}

#[test]
fn rerun_keeps_each_file_that_it_replaces() {
    let home = tempfile::tempdir().unwrap();
    let mut first = open(home.path());
    for path in ["same", "edited", "model"] {
        save(&mut first, 0, path).unwrap();
    }
    write_before_task(&home.path().join("edited"), "x");
    fs::rename(home.path().join("model"), home.path().join("best")).unwrap();
    let mut second = open(home.path());
    let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
    for (path, backup, old) in [
        ("same", "5f/same", "0"),
        ("edited", "before-5f/edited", "x"),
    ] {
        save(&mut second, 1, path).unwrap();
        assert_eq!([path, &format!(".replaced/{backup}")].map(read), ["1", old]);
    }

    // Its new name has made this file the user's, and it is newer than the task.
    save(&mut second, 1, "best").unwrap();
    assert_eq!(read("best"), "0");
}

#[test]
fn results_of_other_runs_are_named() {
    let home = tempfile::tempdir().unwrap();
    let deliver = |id: &str, files: &[(u32, &str)]| {
        let mut dir = OutputDir::open(home.path(), task(id), Names::All).unwrap();
        for (part, path) in files {
            save(&mut dir, *part, path).unwrap();
        }
        [false, true].map(|is_project| dir.leftovers(is_project).unwrap_or_default())
    };
    write_before_task(&home.path().join("notes"), "mine");
    assert_eq!(
        deliver("a", &[(0, "x"), (1, "x"), (2, "x"), (2, "y")]),
        ["", ""]
    );
    assert_eq!(deliver("a", &[(2, "y")]), ["", ""]);

    let [outside, inside] = deliver("b", &[(0, "x"), (1, "x")]);
    assert!(outside.contains(": part-2/x, y;"), "{outside}");
    assert!(inside.contains(": part-2/x;"), "{inside}");

    // A copy has no mark.
    fs::remove_file(home.path().join("part-2/x")).unwrap();
    write_before_task(&home.path().join("part-2/x"), "2");
    for warning in deliver("c", &[(0, "x"), (0, "y")]) {
        assert!(
            warning.contains(": part-0/x, part-1/x, part-2/x;"),
            "{warning}"
        );
    }
}

#[test]
fn restarted_delivery_keeps_edits() {
    let home = tempfile::tempdir().unwrap();
    let deliver = || {
        let mut dir = open(home.path());
        for (part, path) in [(0, "a"), (0, "b"), (1, "b")] {
            save(&mut dir, part, path).unwrap();
        }
        dir
    };
    deliver();
    let paths = ["a", "part-0/b", "part-1/b"].map(|path| home.path().join(path));
    for path in &paths {
        fs::write(path, "edited").unwrap();
    }
    let dir = deliver();
    assert_eq!(
        paths.map(|path| fs::read_to_string(path).unwrap()),
        ["edited"; 3]
    );
    assert!(!home.path().join("b").exists());
    assert!(dir.refusal().is_none() && dir.messages().concat().contains("kept 3 files"));
}

#[test]
fn file_emptied_by_a_power_loss_is_saved_again() {
    for is_repeated in [false, true] {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("a");
        save(&mut open(home.path()), 0, "a").unwrap();
        fs::write(&path, "").unwrap();
        let origin = Origin {
            is_repeated,
            ..Origin::new(0, "", Ending::Succeeded)
        };
        open(home.path())
            .save(&origin, "a", false, |file| write!(file, "0"))
            .unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "0");
    }
}

#[test]
fn sync_covers_moved_files() {
    let home = tempfile::tempdir().unwrap();
    let mut dir = open(home.path());
    for part in [0, 1] {
        save(&mut dir, part, "a").unwrap();
    }
    assert!(dir.unsynced.contains("part-0/a") && dir.unsynced.contains("part-1/a"));
    dir.sync().unwrap();
    assert!(dir.unsynced.is_empty());
}

#[test]
fn edit_during_a_download_is_kept() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("a");
    save(&mut open(home.path()), 0, "a").unwrap();
    open(home.path())
        .save(&Origin::new(0, "", Ending::Succeeded), "a", false, |_| {
            fs::write(&path, "edited")
        })
        .unwrap();
    assert_eq!(fs::read_to_string(path).unwrap(), "edited");
}

#[test]
fn incomplete_file_never_takes_the_place_of_a_result() {
    let home = tempfile::tempdir().unwrap();
    let stopped = Origin::new(0, "", Ending::of(&Exit::Stopped));
    open(home.path())
        .save(&stopped, "a", false, |file| write!(file, "half"))
        .unwrap();
    assert!(!home.path().join("a").exists());
    save(&mut open(home.path()), 0, "a").unwrap();
    let read = |path: &str| fs::read_to_string(home.path().join(path)).unwrap();
    assert_eq!(["a", ".stopped/part-0/a"].map(read), ["0", "half"]);
}
