use std::process::Command;

use mesh30k_types::blob::TreeEntry;

use super::*;

/// A directory that a shell script has filled.
struct Scene {
    _dir: tempfile::TempDir,
    root: PathBuf,
    decisions: Decisions,
}

impl Scene {
    fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let script =
            format!("fill() {{ for f; do mkdir -p $(dirname $f); echo 1 >$f; done; }}; {script}");
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(&root);
        assert!(shell.status().unwrap().success());
        Self {
            _dir: dir,
            root,
            decisions: Decisions::default(),
        }
    }

    fn paths(&self, names: &str) -> BTreeSet<PathBuf> {
        names.split(' ').map(|name| self.root.join(name)).collect()
    }

    fn read(&self, scope: Scope) -> Manifest {
        let selection = Selection {
            is_exact: true,
            skips_unsupported: true,
            ..Selection::default()
        };
        Manifest::read(&self.root, scope, &self.decisions, &selection).unwrap()
    }

    /// Returns the sent paths, and the omitted ones with their reasons.
    fn listed(&self, scope: Scope) -> [String; 2] {
        let Manifest { sent, omitted } = self.read(scope);
        let omitted = omitted
            .iter()
            .map(|(path, reason)| format!("{}:{}", path.display(), reason.name()));
        [
            Vec::from_iter(sent.into_keys()).join(" "),
            Vec::from_iter(omitted).join(" "),
        ]
    }

    /// Marks a directory with `/`, and an unlisted one with `/?`.
    fn placeholders(&self) -> Result<String, TooManyPlaceholders> {
        let omitted = self.read(Scope::Project).omitted.into_iter();
        let omitted = omitted.map(|(path, reason)| {
            let local = self.root.join(&path);
            (path, Omitted { local, reason })
        });
        let Placeholders(found) = Placeholders::of(&omitted.collect(), &self.decisions)?;
        let names = found.iter().map(|(name, it)| match it.entry.0 {
            TreeEntry::Directory => format!("{name}/"),
            TreeEntry::Unlisted => format!("{name}/?"),
            _ => name.clone(),
        });
        Ok(Vec::from_iter(names).join(" "))
    }
}

const PROJECT: &str = r"git init -q; printf 'data/\n*.o' >.gitignore
    fill a.c a.o data/big data/small new/b.c new/b.o new/.env obj/c.o notes .env
    git add -f .gitignore a.c data/small .env";

#[test]
fn project_sends_what_git_tracks_except_likely_secrets() {
    assert_eq!(
        Scene::new(PROJECT).listed(Scope::Project),
        [
            ".gitignore a.c data data/small",
            ".env:secret .git:repository a.o:ignored data/big:ignored new:untracked \
             notes:untracked obj:ignored"
        ]
    );
}

#[test]
fn approved_directory_brings_neither_secrets_nor_ignored_files() {
    let mut scene = Scene::new(PROJECT);
    scene.decisions.approved = scene.paths("new data/big .env");
    scene.decisions.declined = scene.paths("notes a.c");
    scene.decisions.excluded = scene.paths("data/small");
    assert_eq!(
        scene.listed(Scope::Project),
        [
            ".env .gitignore a.c data data/big new new/b.c",
            ".git:repository a.o:ignored data/small:declined new/.env:secret new/b.o:ignored \
             notes:declined obj:ignored"
        ]
    );
}

#[test]
fn approving_all_untracked_files_equals_what_git_would_add() {
    let mut scene = Scene::new(&format!("{PROJECT}; git rm -qf .env; rm new/.env"));
    scene.decisions.approves_untracked = true;
    let sent = scene.read(Scope::Project).sent.into_keys();
    let files: BTreeSet<_> = sent
        .map(|name| scene.root.join(name))
        .filter(|path| path.is_file())
        .collect();

    let args = [
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
    ];
    let oracle = mesh30k_platform::files::project::git_paths(&scene.root, &args, 0);
    assert_eq!(files, BTreeSet::from_iter(oracle.unwrap()));
}

#[test]
fn nothing_is_tracked_outside_git_or_in_an_untracked_clone() {
    let scene =
        Scene::new("fill a.py py/pyvenv.cfg t/CACHEDIR.TAG lib/b; cd lib; git init -q; git add b");
    assert_eq!(
        scene.listed(Scope::Project),
        ["", "a.py:untracked lib:untracked py:tool t:cache"]
    );
}

#[test]
fn approved_file_does_not_bring_its_neighbours() {
    let mut scene = Scene::new("fill data/a data/b .ssh/config .ssh/other");
    scene.decisions.approved = scene.paths("data/a .ssh/config");
    for scope in [Scope::Project, Scope::Current] {
        assert_eq!(
            scene.listed(scope),
            [
                ".ssh .ssh/config data data/a",
                ".ssh/other:secret data/b:untracked"
            ]
        );
    }
}

#[test]
fn named_directory_sends_untracked_files_too() {
    assert_eq!(
        Scene::new(PROJECT).listed(Scope::Named)[1],
        ".env:secret .git:repository new/.env:secret"
    );
}

#[test]
fn placeholders_name_what_a_program_could_miss() {
    let mut scene = Scene::new(
        "git init -q; fill data/a data/__pycache__/b data/.aws/c secrets/d skip 'odd\\name'
        mkdir big; (cd big; seq 1001 | xargs touch); ln -s nowhere broken",
    );
    scene.decisions.declined = scene.paths("skip");
    assert_eq!(
        scene.placeholders().unwrap(),
        ".git/ .git/HEAD big/? data/ data/.aws/? data/a odd\u{fffd}name secrets/?"
    );

    scene.decisions.declines_rest = true;
    assert_eq!(scene.placeholders().unwrap(), "");
}

#[test]
fn too_many_omitted_paths_are_refused() {
    assert!(
        Scene::new("seq 10001 | xargs touch")
            .placeholders()
            .is_err()
    );
}
