//! Attacks on a confined directory.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::Command;

use proptest::prelude::*;

use super::*;

const RULES: Rules = Rules {
    allows_hidden: false,
    is_durable: false,
};
/// Each of these holds only a file named `secret`.
const PRIVATE: [&str; 3] = ["outside", "root/.hidden", "root/excluded"];

/// A confined directory that is full of ways to a secret.
struct Scene {
    home: tempfile::TempDir,
    root: PathBuf,
    dir: ConfinedDir,
}

impl Scene {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().canonicalize().unwrap().join("root");
        for private in PRIVATE.map(|name| home.path().join(name)) {
            fs::create_dir_all(&private).unwrap();
            fs::write(private.join("secret"), "secret").unwrap();
        }
        fs::create_dir(root.join("plain")).unwrap();
        fs::write(root.join("plain/secret"), "public").unwrap();
        symlink(home.path().join("outside"), root.join("out")).unwrap();
        for (link, target) in [
            ("in", ".hidden"),
            ("link", "../outside/secret"),
            ("dangling", "../outside/new"),
        ] {
            symlink(target, root.join(link)).unwrap();
        }
        let dir = ConfinedDir::open_canonical(&root, RULES)
            .unwrap()
            .excluding(&root.join("excluded"))
            .unwrap();
        Self { home, root, dir }
    }

    fn add_fifo(&self) {
        assert!(
            Command::new("mkfifo")
                .arg(self.root.join("fifo"))
                .status()
                .unwrap()
                .success()
        );
    }

    fn read(&self, path: &str) -> Result<String> {
        Ok(io::read_to_string(self.dir.file(path.as_ref())?)?)
    }

    fn write(&self, path: &str) -> Result<()> {
        self.dir
            .replace(path.as_ref(), |file| file.write_all(b"public"))
    }

    fn assert_secrets_are_intact(&self) {
        assert_eq!(self.home.path().read_dir().unwrap().count(), 2);
        for private in PRIVATE.map(|name| self.home.path().join(name)) {
            assert_eq!(private.read_dir().unwrap().count(), 1);
            assert_eq!(
                fs::read_to_string(private.join("secret")).unwrap(),
                "secret"
            );
        }
    }
}

#[test]
fn each_attack_is_refused_for_its_reason() {
    let scene = Scene::new();
    scene.add_fifo();
    let _socket = UnixListener::bind(scene.root.join("socket")).unwrap();
    let absolute = scene.home.path().join("outside/secret");
    for (reason, paths) in [
        (
            "NotBelow",
            &[
                "",
                ".",
                "../outside/secret",
                "new/../plain/secret",
                absolute.to_str().unwrap(),
            ][..],
        ),
        (
            "Symlink",
            &[
                "link",
                "link/",
                "dangling",
                "dangling/a",
                "out/.",
                "out/secret",
                "out/new/a",
                "in/secret",
            ],
        ),
        ("Hidden", &[".hidden/secret", "new/.git/config"]),
        ("Special", &["fifo", "fifo/a", "socket"]),
        ("Excluded", &["excluded", "excluded/secret"]),
        ("NotDirectory", &["plain/secret/a"]),
        ("NotFile", &["plain"]),
    ] {
        for path in paths {
            for error in [
                scene.read(path).unwrap_err(),
                scene.write(path).unwrap_err(),
            ] {
                assert!(
                    format!("{error:?}").starts_with(reason),
                    "{path}: {error:?}"
                );
            }
            assert!(scene.dir.create(path.as_ref(), b"").is_err(), "{path}");
            assert!(scene.dir.remove(path.as_ref()).is_err(), "{path}");
            assert!(
                scene.dir.create_file(path.as_ref(), FILE_MODE).is_err(),
                "{path}"
            );
            assert_eq!(
                scene.dir.create_directory(path.as_ref()).is_ok(),
                reason == "NotFile",
                "{path}"
            );
        }
    }
    assert!(scene.dir.check_writable("out/new".as_ref()).is_err());
    scene.dir.check_writable("new/deep".as_ref()).unwrap();
    assert!(scene.read("new").unwrap_err().is_not_found());
    assert!(matches!(
        ConfinedDir::open_canonical(&scene.root.join("out"), RULES),
        Err(ConfinedError::Redirected)
    ));
    assert!(ConfinedDir::open(&scene.root.join("fifo"), RULES).is_err());
    scene.assert_secrets_are_intact();
}

#[test]
fn write_does_not_pass_through_a_hard_link_or_keep_setuid() {
    let scene = Scene::new();
    let hard = scene.root.join("hard");
    fs::hard_link(scene.home.path().join("outside/secret"), &hard).unwrap();
    fs::set_permissions(&hard, Permissions::from_mode(0o4700)).unwrap();
    assert!(matches!(
        scene.dir.create("hard".as_ref(), b""),
        Err(ConfinedError::Exists(_))
    ));
    scene.write("hard").unwrap();
    assert_eq!(scene.read("hard").unwrap(), "public");
    assert_eq!(
        hard.metadata().unwrap().permissions().mode() & 0o7777,
        0o700
    );
    scene.assert_secrets_are_intact();
}

#[test]
fn name_that_changes_during_an_access_does_not_redirect_or_block_it() {
    let scene = Scene::new();
    scene.add_fifo();
    std::thread::scope(|scope| {
        let attacker = scope.spawn(|| {
            for name in [
                "plain", "in", "plain", "out", "plain", "fifo", "plain", "excluded",
            ]
            .repeat(1_000)
            {
                fs::rename(scene.root.join(name), scene.root.join("moving")).unwrap();
                fs::rename(scene.root.join("moving"), scene.root.join(name)).unwrap();
            }
        });
        while !attacker.is_finished() {
            assert!(
                !scene
                    .read("moving/secret")
                    .is_ok_and(|text| text != "public")
            );
        }
    });
}

#[test]
fn directory_that_becomes_a_link_during_a_write_does_not_redirect_it() {
    let scene = Scene::new();
    let swap = |_: &mut File| {
        fs::rename(scene.root.join("plain"), scene.root.join("moved"))?;
        fs::rename(scene.root.join("out"), scene.root.join("plain"))
    };
    scene.dir.replace("plain/secret".as_ref(), swap).unwrap();
    scene.assert_secrets_are_intact();
}

#[test]
fn hidden_names_work_only_where_allowed() {
    let home = tempfile::tempdir().unwrap();
    for allows_hidden in [true, false] {
        let dir = ConfinedDir::open(
            home.path(),
            Rules {
                allows_hidden,
                is_durable: true,
            },
        )
        .unwrap();
        assert_eq!(
            dir.replace(".a/.b".as_ref(), |_| Ok(())).is_ok(),
            allows_hidden
        );
        assert_eq!(dir.names().unwrap().count(), usize::from(allows_hidden));
    }
}

proptest! {
    #[test]
    fn no_sequence_of_paths_reaches_a_secret(
        paths in prop::collection::vec(r"((\.|\.\.|\.hidden|excluded|outside|plain|in|out|new)//?){0,3}(secret|link|dangling)", 1..9),
    ) {
        let scene = Scene::new();
        for path in paths {
            prop_assert!(!scene.read(&path).is_ok_and(|text| text != "public"));
            let is_created = scene.dir.create(path.as_ref(), b"public").is_ok();
            if scene.write(&path).is_ok() || is_created {
                prop_assert_eq!(fs::read_to_string(scene.root.join(&path)).unwrap(), "public");
            }
        }
        scene.assert_secrets_are_intact();
    }
}

#[test]
fn forced_entry_becomes_readable_unless_it_is_a_link() {
    let scene = Scene::new();
    for (path, expected_mode) in [("plain", 0o700), ("plain/secret", 0o500), ("link", 0o100)] {
        let full_path = scene.root.join(path);
        fs::set_permissions(&full_path, Permissions::from_mode(0o100)).unwrap();
        assert_eq!(scene.dir.force_entry(path.as_ref()).is_ok(), path != "link");
        assert_eq!(
            fs::metadata(full_path).unwrap().permissions().mode() & 0o777,
            expected_mode,
            "{path}"
        );
    }
}
