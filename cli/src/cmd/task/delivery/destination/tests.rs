//! Ordinary and forged archives, from their bytes to the files on disk.

use std::fs::File;
use std::process::Command;
use std::time::UNIX_EPOCH;

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::output::Exit;
use tempfile::TempDir;

use super::*;
use crate::cmd::task::delivery::output_dir::Ending;

/// The content of every returned file.
const CONTENT: &str = ">>> run()";
const OVERWRITE: Consent = Consent {
    overwrite: true,
    keep_names: false,
};
const KEEP_NAMES: Consent = Consent {
    overwrite: false,
    keep_names: true,
};

/// The task's own directory, as seen from the project.
const OWN_DIR: &str = "../data/5f";

struct Project(TempDir);

impl Project {
    /// The files are older than the task.
    fn with(files: &[&str]) -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("project")).unwrap();
        for path in files
            .iter()
            .map(|name| root.path().join("project").join(name))
        {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "mine").unwrap();
            File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }
        Self(root)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("project").join(name)
    }

    /// Each part is a list of `file`, `directory/` and `link>target`.
    fn deliver(
        &self,
        outputs: Outputs,
        out: Option<&str>,
        consent: Consent,
        parts: &[&str],
    ) -> Destination {
        let root = self.path("").canonicalize().unwrap();
        let out = out.map(|out| root.join(out));
        let task = Producer {
            id: "5f".to_owned(),
            created: TimeMs(1_000_000),
            remedy: Remedy::FetchHere,
        };
        let results_dir = Some(self.0.path().join("data"));
        let mut destination = Destination::open(
            task,
            outputs,
            results_dir,
            Some(&root),
            None,
            out.as_deref(),
            consent,
        )
        .unwrap()
        .unwrap();
        for (part, entries) in (0..).zip(parts) {
            let mut index = OutputIndex::new(Exit::Code(0), 0, 0);
            for entry in entries.split_whitespace() {
                match (entry.split_once('>'), entry.strip_suffix('/')) {
                    (Some((path, target)), _) => {
                        _ = index.links.insert(path.to_owned(), target.to_owned())
                    }
                    (None, Some(path)) => _ = index.directories.insert(path.to_owned()),
                    (None, None) => _ = index.files.insert(entry.to_owned(), CONTENT.len() as u64),
                }
            }
            let mut archive = io::Cursor::new(
                [index.to_bytes(), CONTENT.repeat(index.files.len()).into()].concat(),
            );
            let index = OutputIndex::read(&mut archive).unwrap();
            destination
                .save(
                    &Origin::new(part, "", Ending::Succeeded),
                    &index,
                    &mut archive,
                )
                .unwrap();
        }
        destination.complete();
        destination
    }

    /// Lists a directory in the notation of [`Self::deliver`].
    fn list(&self, dir: &str) -> String {
        let tests =
            r"-mindepth 1 -type f -printf %P\n -o -type l -printf %P>%l\n -o -empty -printf %P/\n";
        let found = Command::new("find")
            .arg(self.path(dir))
            .args(tests.split(' '))
            .output()
            .unwrap();
        let found = String::from_utf8(found.stdout).unwrap();
        Vec::from_iter(found.lines().collect::<BTreeSet<_>>()).join(" ")
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }
}

#[test]
fn every_file_has_one_place() {
    let entries = "fit new/ out/a results/fit";
    for (outputs, out, in_out, in_own) in [
        (Outputs::Changes, None, "", entries),
        (Outputs::Changes, Some("results"), "a fit", "fit new/"),
        (
            Outputs::Project,
            Some("./results/"),
            "fit new/ out/a",
            "fit",
        ),
    ] {
        let project = Project::with(&[]);
        let messages = Vec::from_iter(
            project
                .deliver(outputs, out, KEEP_NAMES, &[entries])
                .summaries(),
        );
        assert_eq!(
            [project.list("results"), project.list(OWN_DIR)],
            [in_out, in_own]
        );
        assert!(messages.concat().contains("data/5f: fit"), "{messages:?}");
    }
    let project = Project::with(&[]);
    assert!(
        project
            .deliver(Outputs::Project, None, Consent::default(), &[""])
            .messages(true)
            .is_empty()
    );
    assert_eq!(project.list(""), "");
}

#[test]
fn hostile_host_plants_no_code_even_with_consent() {
    let planted = ".envrc .git/config .git/hooks/pre-commit a/.GIT/config a/.gitignore bare/HEAD \
        conftest.py conftest.py.untrusted a/test_a.py a/test.txt a/b.test.js a/__pycache__/a.pyc \
        .failed/a \x1b[2J a/__mocks__/lodash.js a/test/b.js a/pytest.ini b/conftest.py>../.envrc";
    for out in [Some("results"), Some(".")] {
        let project = Project::with(&[".git/config"]);
        let mut destination =
            project.deliver(Outputs::Project, out, OVERWRITE, &[planted, "grid/.zarray"]);
        destination.update_project().unwrap();
        let found = project.list("");
        let (renamed, others): (Vec<_>, Vec<_>) = found
            .split(' ')
            .partition(|path| path.contains(".untrusted"));
        assert_eq!(renamed.len(), planted.split(' ').count(), "{found}");
        assert!(
            others.iter().any(|path| path.ends_with("grid/.zarray")),
            "{found}"
        );
        assert!(
            !found.contains('\x1b') && !found.contains("conftest.py>"),
            "{found}"
        );
        assert_eq!(project.read(".git/config"), "mine");
        assert!(destination.messages(true).concat().contains("--keep-names"));
    }
}

#[test]
fn directory_with_tracked_source_code_needs_consent() {
    let project = Project::with(&[
        "web/package.json",
        "web/src/main.js",
        "results/.gitkeep",
        "results/fit.txt",
    ]);
    for arguments in [["init", "-q"], ["add", "."]] {
        let mut git = Command::new("git");
        git.current_dir(project.path("")).args(arguments);
        assert!(git.status().unwrap().success());
    }

    let consent = Consent::default();
    project.deliver(Outputs::OutDir, Some("web"), consent, &["package.json"]);
    project.deliver(Outputs::OutDir, Some("results"), consent, &["fit.txt"]);

    assert_eq!(project.read("web/package.json"), "mine");
    assert_eq!(project.read("results/fit.txt"), CONTENT);
}

#[test]
fn results_stay_outside_the_project_by_default() {
    let project = Project::with(&[]);
    let files = ".git/config .hydra/a.yaml test_a.py";
    let delivered = project.deliver(Outputs::Project, None, Consent::default(), &[files]);
    assert_eq!(project.list(""), "");
    assert_eq!(
        project.list(OWN_DIR),
        ".git.untrusted/config .hydra/a.yaml test_a.py"
    );
    assert!(String::from_iter(delivered.summaries()).contains("data/5f: "));
}

#[test]
fn own_directory_inside_the_project_takes_only_data() {
    let home = tempfile::tempdir().unwrap();
    let task = Producer {
        id: "5f".to_owned(),
        created: TimeMs(0),
        remedy: Remedy::FetchHere,
    };
    let results_dir = Some(home.path().join("data"));
    let work_dir = Some(home.path());
    let consent = Consent::default();
    let opened = Destination::open(
        task,
        Outputs::Project,
        results_dir,
        work_dir,
        None,
        None,
        consent,
    );
    let mut dir = opened.unwrap().unwrap().create(Place::Own).unwrap();
    let origin = Origin::new(0, "", Ending::Succeeded);
    dir.save(&origin, "a.test.js", false, |_| Ok(())).unwrap();
    assert!(home.path().join("data/5f/a.test.js.untrusted").exists());
}

#[test]
fn links_lead_only_to_the_files_of_their_task() {
    let project = Project::with(&["results/secret"]);
    let hostile = "root>/etc up>.. d/top>.. chain>d/top/.. loop>loop d/self>../d leak>secret \
        dir/below>../d/f";
    let entries = format!("d/f dir>d e/so>so.1 e/so.1>../d/f {hostile}");
    let destination = project.deliver(Outputs::Project, Some("results"), KEEP_NAMES, &[&entries]);
    let messages = destination.messages(true);
    assert_eq!(
        project.list("results"),
        "chain.symlink d/f d/self.symlink d/top.symlink dir>d e/so.1>../d/f e/so>../d/f \
         leak.symlink loop.symlink root.symlink secret up.symlink"
    );
    assert_eq!(project.read("results/root.symlink"), "/etc");
    assert!(messages.concat().contains("leak.symlink"), "{messages:?}");
    // Nothing is written through a link.
    assert!(destination.dirs().any(|dir| dir.is_unsaved(0)));
}

#[test]
fn home_goes_to_the_own_directory_and_its_settings_are_not_listed() {
    let project = Project::with(&[]);
    let settings =
        ".job-home/.config/a .job-home/.tool/.git/HEAD .job-home/.python>/usr/bin/python";
    let quiet = project.deliver(Outputs::Project, None, Consent::default(), &[settings; 2]);
    assert_eq!(quiet.messages(true), [""; 0]);
    assert_eq!(quiet.summaries().next(), None);
    assert_eq!(
        project.read("../data/5f/part-1/job-home/.config/a"),
        CONTENT
    );

    let files = "fit.csv .job-home/runs/fit.csv .job-tmp/model";
    let project = Project::with(&[]);
    let delivered = project.deliver(
        Outputs::Project,
        Some("results"),
        Consent::default(),
        &[files],
    );
    assert_eq!(project.list(""), "results/fit.csv");
    assert_eq!(project.list(OWN_DIR), "job-home/runs/fit.csv job-tmp/model");
    assert!(String::from_iter(delivered.summaries()).contains("job-home/runs"));
}

#[test]
fn links_follow_renamed_files() {
    let project = Project::with(&[]);
    let entries = "1>d d/a.py test.txt>d/a.py empty/ .hidden/";
    project.deliver(
        Outputs::Project,
        Some("results"),
        Consent::default(),
        &[entries],
    );
    assert_eq!(
        project.list("results"),
        ".hidden.untrusted/ 1>d d/a.py.untrusted empty/ test.txt.untrusted>d/a.py.untrusted"
    );
}

#[test]
fn links_follow_files_that_collide() {
    let project = Project::with(&[]);
    project.deliver(
        Outputs::Project,
        Some("results"),
        KEEP_NAMES,
        &["a last>a", "a b last>b"],
    );
    assert_eq!(
        project.list("results"),
        "b part-0/a part-0/last>a part-1/a part-1/last>../b"
    );
}

#[test]
fn project_changes_only_after_consent_and_keeps_edits() {
    let project = Project::with(&["edited", "test_old.py"]);
    fs::write(project.path("edited"), "edit").unwrap();
    let mut destination = project.deliver(
        Outputs::Project,
        Some("."),
        OVERWRITE,
        &["edited new.csv test_old.py"],
    );
    assert_eq!(project.read("test_old.py"), "mine");
    destination.update_project().unwrap();
    let paths = [
        "edited",
        "new.csv",
        "test_old.py",
        ".replaced/before-5f/test_old.py",
    ];
    assert_eq!(
        paths.map(|path| project.read(path)),
        ["edit", CONTENT, CONTENT, "mine"]
    );
    assert_eq!(project.list(OWN_DIR), "edited");
    assert!(destination.dirs().any(|dir| dir.refusal().is_some()));
}

#[test]
fn any_repository_counts_as_a_project() {
    let project = Project::with(&["other/.git/config"]);
    project.deliver(Outputs::OutDir, Some("other"), Consent::default(), &["a"]);
    assert_eq!(project.list("other"), ".git/config");
}

#[test]
fn repository_below_the_named_directory_needs_consent() {
    let project = Project::with(&["code/web/.git/config"]);
    let files = "fit.csv web/tsconfig.json";
    let mut destination = project.deliver(Outputs::OutDir, Some("code"), OVERWRITE, &[files]);
    assert_eq!(project.list("code"), "fit.csv web/.git/config");

    destination.update_project().unwrap();
    assert_eq!(project.read("code/web/tsconfig.json"), CONTENT);
}
