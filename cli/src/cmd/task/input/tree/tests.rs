use std::os::unix::fs::symlink;
use std::process::Command;

use mesh30k_types::blob::TreeEntry;

use super::*;

const SCENE: &str = "set -e; mkdir -p project/data project/out; echo 1 >secret; cd project
    for name in run.sh python data/a.csv .env out/old.txt; do echo 1 >$name; done
    chmod +x run.sh; ln -s ../secret outer; ln -s .env alias";

/// Returns a directory with the files of [`SCENE`], in which `script` has run.
fn project(script: &str) -> (tempfile::TempDir, PathBuf) {
    let home = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{SCENE}\n{script}"));
    assert!(shell.current_dir(&home).status().unwrap().success());
    let current = home.path().canonicalize().unwrap().join("project");
    (home, current)
}

fn read(current: &Path, is_project: bool, args: &[MountArg], kind: Kind) -> Result<Mounts> {
    let root = Root::at(current.to_owned(), is_project, None)?;
    Mounts::read(
        &root,
        args,
        kind,
        &Selection::default(),
        &Decisions::default(),
    )
}

fn add_named(mounts: &mut Mounts, kind: Kind, args: &[&str]) -> Result<String> {
    let args: Vec<_> = args.iter().map(ToString::to_string).collect();
    let notices = mounts.add_named(kind, &args)?;
    mounts.list_current_dir(&Selection::default())?;
    Ok(notices.join("\n"))
}

/// Returns the paths that are sent, and those of the placeholders.
fn listed(mounts: &Mounts) -> [String; 2] {
    [
        Vec::from_iter(mounts.merged().keys().cloned()).join(" "),
        Vec::from_iter(mounts.placeholders().unwrap().0.into_keys()).join(" "),
    ]
}

#[test]
fn destination_is_normal_and_defaults_to_the_local_path() {
    let destination = |text: &str| text.parse::<MountArg>().ok().map(|mount| mount.destination);
    let cases = [
        ("data/", "data"),
        ("./a/b", "a/b"),
        (".", ""),
        ("/srv/x/", "x"),
        ("../x", "x"),
        ("a:b:s", "s"),
    ];
    for (text, expected) in cases.into_iter().chain([("a:/s/", "s"), ("a:/", "")]) {
        assert_eq!(destination(text).as_deref(), Some(expected), "{text}");
    }
    assert_eq!(
        ["a:/s/../t", "..", "/"].map(destination),
        [None, None, None]
    );
}

#[test]
fn only_ordinary_files_below_the_current_directory_are_sent_unasked() {
    let (_home, current) = project("");
    let run = |args: &[&str]| -> Result<_> {
        let mut mounts = read(&current, false, &[], Kind::Native)?;
        let notices = add_named(&mut mounts, Kind::Native, args)?;
        Ok((listed(&mounts), notices, mounts.outer_paths().len()))
    };
    let files = |args: &[&str]| run(args).unwrap().0;

    assert_eq!(
        files(&["./run.sh", "--table=data/a.csv"]),
        ["data/a.csv run.sh", ".env alias data outer python"]
    );
    assert_eq!(files(&["awk", "-f", "run.sh"])[0], "run.sh");
    assert_eq!(files(&["python"]), ["", ""]);
    assert!(run(&["python"]).unwrap().1.contains("write ./python"));
    assert!(run(&["./python"]).unwrap().1.contains("chmod +x"));
    assert_eq!(
        run(&["cat", "out/old.txt", "/dev/null", "missing", ""]).unwrap(),
        (Default::default(), String::new(), 0)
    );

    let nothing_but_placeholders = ["", ".env alias data data/a.csv outer python run.sh"];
    for path in [".env", "alias", "outer", "data"] {
        assert_eq!(files(&["cat", path]), nothing_but_placeholders, "{path}");
    }
    assert_eq!(
        files(&["sh", "-c", "cat data/*.csv | wc"]),
        nothing_but_placeholders
    );

    let error = run(&["cat", "../secret"]).unwrap_err().to_string();
    assert!(error.contains("--mount ../secret:NAME"), "{error}");
    let absolute = current.join("run.sh");
    assert_eq!(run(&["cat", absolute.to_str().unwrap()]).unwrap().2, 1);
}

#[test]
fn wasi_job_gets_the_files_that_its_arguments_name() {
    let (_home, current) = project("mkdir tmp; touch tmp/a");
    let args = ["python", "--in=data/a.csv", "tmp/a", "out/old.txt", ".env"];

    let mut mounts = read(&current, false, &[], Kind::Wasm).unwrap();
    let notices = add_named(&mut mounts, Kind::Wasm, &args).unwrap();

    assert!(mounts.merged().keys().eq(["data/a.csv", "python"]));
    let notices: Vec<_> = notices.lines().collect();
    assert!(
        notices.len() == 2 && notices[1].contains("--mount .env"),
        "{notices:?}"
    );
}

#[test]
fn wasi_job_refuses_a_mount_that_would_lack_a_secret() {
    let (_home, current) = project("echo 1 >data/answers.key");
    let mount = format!("{}/data", current.display()).parse().unwrap();
    let error = read(&current, false, &[mount], Kind::Wasm).unwrap_err();
    assert!(error.to_string().contains("data/answers.key"), "{error}");
}

#[test]
fn named_files_join_the_project() {
    let (_home, current) = project(
        "echo '*.csv' >.gitignore; ln -s data latest; git init -q; git add .; echo 1 >notes",
    );
    let mut mounts = read(&current, true, &[], Kind::Native).unwrap();
    add_named(&mut mounts, Kind::Native, &["cat", "latest/a.csv", "alias"]).unwrap();

    let script = current.join("run.sh");
    let absolute = ["cat", script.to_str().unwrap(), current.to_str().unwrap()];
    assert_eq!(add_named(&mut mounts, Kind::Native, &absolute).unwrap(), "");
    assert_eq!(
        listed(&mounts),
        [
            ".gitignore alias data/a.csv latest out out/old.txt python run.sh",
            ".env .git .git/HEAD data notes outer"
        ]
    );
}

#[test]
fn project_starts_at_the_top_of_its_repository() {
    let (_home, top) = project("git init -q; git add run.sh; rm outer alias; echo 1 >data/b.csv");
    let mount = format!("{}/python:copy", top.display()).parse().unwrap();
    let mut mounts = read(&top.join("data"), true, &[mount], Kind::Native).unwrap();
    add_named(
        &mut mounts,
        Kind::Native,
        &["../run.sh", "../python", "a.csv"],
    )
    .unwrap();

    assert_eq!(
        listed(&mounts),
        [
            "data data/a.csv data/copy python run.sh",
            ".env .git .git/HEAD data/b.csv out out/old.txt"
        ]
    );
    assert!(add_named(&mut mounts, Kind::Native, &["cat", "../../secret"]).is_err());
}

#[test]
fn later_mount_wins_and_old_output_stays_behind() {
    let (_home, current) = project("rm outer");
    let mount = |text| {
        format!("{}/{text}", current.display())
            .parse::<MountArg>()
            .unwrap()
    };
    let args = [":.", "run.sh:data/a.csv"].map(mount);
    let mut mounts = read(&current, false, &args, Kind::Native).unwrap();

    let notices = add_named(&mut mounts, Kind::Native, &["./run.sh", "data"]);
    assert_eq!(notices.unwrap(), "");
    assert_eq!(
        listed(&mounts),
        ["alias data data/a.csv out python run.sh", ".env"]
    );
    assert_eq!(
        mounts.merged()["data/a.csv"],
        LocalEntry::File(current.join("run.sh"))
    );
    assert!(read(&current, false, &[mount("out")], Kind::Native).is_err());
}

#[test]
fn part_of_each_learns_no_name_of_another() {
    let (_home, current) = project("");
    let mut mounts = read(&current, false, &[], Kind::Native).unwrap();
    mounts.hide_each_dir(&current.join("data")).unwrap();
    mounts.list_current_dir(&Selection::default()).unwrap();

    assert_eq!(listed(&mounts)[1], ".env alias data outer python run.sh");
    assert_eq!(
        mounts.placeholders().unwrap().0["data"].entry,
        (TreeEntry::Unlisted, None)
    );
}

#[test]
fn path_through_a_link_to_the_project_is_in_it() {
    let (_home, current) = project("");
    let link = current.with_file_name("link");
    symlink(&current, &link).unwrap();
    let root = |shell_path| Root::at(current.clone(), true, Some(shell_path)).unwrap();

    assert_eq!(root(current.clone()).alias, None);
    assert_eq!(root(current.join("data")).alias, None);
    let word = format!("{}/data", link.display());
    assert_eq!(root(link).resolve(&word), "data");
}

#[test]
fn outer_project_sends_what_git_tracks_or_the_user_mounts() {
    let (_home, root) = project("rm outer alias; git init -q; git add out");
    let mut mounts = Mounts {
        requested: vec![root.join("data"), root.join("python")],
        ..Mounts::default()
    };
    mounts.add_outer_project("lib", &root).unwrap();

    assert_eq!(
        listed(&mounts),
        [
            "lib/data lib/data/a.csv lib/out lib/out/old.txt lib/python",
            "lib/.env lib/.git lib/.git/HEAD lib/run.sh"
        ]
    );
}
