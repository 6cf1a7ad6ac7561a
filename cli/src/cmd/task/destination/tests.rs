//! Ordinary and forged archives, from their bytes to the files on disk.

use std::fs::File;
use std::process::Command;
use std::time::UNIX_EPOCH;

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::output::Exit;
use tempfile::TempDir;

use super::*;
use crate::cmd::task::output_dir::Ending;

/// The content of every returned file.
const CONTENT: &str = ">>> run()";
const OVERWRITE: Consent = Consent {
    overwrite: true,
    keeps_names: false,
};

struct Project(TempDir);

impl Project {
    /// The files are older than the task.
    fn with(files: &[&str]) -> Self {
        let root = tempfile::tempdir().unwrap();
        for path in files.iter().map(|name| root.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "mine").unwrap();
            File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }
        Self(root)
    }

    /// Each part is a list of `file`, `directory/` and `link>target`.
    fn deliver(
        &self,
        outputs: Outputs,
        out: Option<&str>,
        consent: Consent,
        parts: &[&str],
    ) -> Destination {
        let root = self.0.path().canonicalize().unwrap();
        let out = out.map(|out| root.join(out));
        let task = Producer {
            id: "5f".to_owned(),
            created: TimeMs(1_000_000),
        };
        let mut destination =
            Destination::open(task, outputs, Some(&root), out.as_deref(), consent)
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
            .arg(self.0.path().join(dir))
            .args(tests.split(' '))
            .output()
            .unwrap();
        let found = String::from_utf8(found.stdout).unwrap();
        Vec::from_iter(found.lines().collect::<BTreeSet<_>>()).join(" ")
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.0.path().join(path)).unwrap()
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
        let messages = project
            .deliver(outputs, out, Consent::default(), &[entries])
            .messages(true);
        assert_eq!(
            [project.list("results"), project.list("mesh30k-results/5f")],
            [in_out, in_own]
        );
        assert!(
            messages.concat().contains("mesh30k-results/5f: fit"),
            "{messages:?}"
        );
        assert_eq!(project.read("mesh30k-results/.gitignore"), "*\n");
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
        .failed/a \x1b[2J a/__mocks__/lodash.js mesh30k-results/0/a b/conftest.py>../.envrc";
    for out in [None, Some("results"), Some(".")] {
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
fn links_lead_only_to_the_files_of_their_task() {
    let project = Project::with(&["results/secret"]);
    let hostile = "root>/etc up>.. d/top>.. chain>d/top/.. loop>loop d/self>../d leak>secret \
        secret test.txt>d/f dir/below>../d/f";
    let entries = format!("d/f dir>d e/so>so.1 e/so.1>../d/f {hostile}");
    let messages = project
        .deliver(
            Outputs::Project,
            Some("results"),
            Consent::default(),
            &[&entries],
        )
        .messages(true);
    assert_eq!(
        project.list("results"),
        "d/f dir>d e/so.1>../d/f e/so>../d/f secret"
    );
    assert!(
        ["root -> /etc", "leak -> secret"]
            .iter()
            .all(|link| messages.concat().contains(link)),
        "{messages:?}"
    );
}

#[test]
fn links_follow_files_that_collide() {
    let project = Project::with(&[]);
    project.deliver(
        Outputs::Project,
        Some("results"),
        Consent::default(),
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
    fs::write(project.0.path().join("edited"), "edit").unwrap();
    let mut destination = project.deliver(
        Outputs::Project,
        Some("."),
        OVERWRITE,
        &["edited new test_old.py"],
    );
    assert_eq!(project.read("test_old.py"), "mine");
    destination.update_project().unwrap();
    let paths = [
        "edited",
        "new",
        "test_old.py",
        ".replaced/before-5f/test_old.py",
    ];
    assert_eq!(
        paths.map(|path| project.read(path)),
        ["edit", CONTENT, CONTENT, "mine"]
    );
    assert_eq!(project.list("mesh30k-results/5f"), "edited");
}

#[test]
fn any_repository_counts_as_a_project() {
    let project = Project::with(&["other/.git/config"]);
    project.deliver(Outputs::OutDir, Some("other"), Consent::default(), &["a"]);
    assert_eq!(project.list("other"), ".git/config");
}
