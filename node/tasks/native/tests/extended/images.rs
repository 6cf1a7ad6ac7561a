//! Container images: what a job sees of one, and what hostile layers can do.

mod oracle;

use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use mesh30k_native::{Confinement, Environments, HostLink, InputTree, NativeRun, Prefix};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::host_dir::HostDir;
use mesh30k_types::native::{Environment, EnvironmentKind};
use mesh30k_types::output::Exit;
use tar::{Builder, EntryType, Header};

use crate::host::{Host, eventually, test_as_each_user};

const QUOTA_BYTES: u64 = 32 << 20;

/// A tar file whose names are not checked.
struct Layer(Builder<Vec<u8>>);

impl Layer {
    fn new() -> Self {
        Self(Builder::new(Vec::new()))
    }

    /// `data` is the content of a file, or the target of a link.
    fn add(mut self, kind: EntryType, name: &str, mode: u32, data: impl AsRef<[u8]>) -> Self {
        let (target, content): (&[u8], &[u8]) = if kind.is_symlink() || kind.is_hard_link() {
            (data.as_ref(), b"")
        } else {
            (b"", data.as_ref())
        };
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target);
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_device_major(0).unwrap();
        header.set_device_minor(0).unwrap();
        header.set_mtime(self.0.get_ref().len() as u64 + 1);
        header.set_size(content.len() as u64);
        header.set_cksum();
        self.0.append(&header, content).unwrap();
        self
    }

    fn file(self, name: &str, content: impl AsRef<[u8]>) -> Self {
        self.add(EntryType::Regular, name, 0o755, content)
    }

    fn symlink(self, name: &str, target: &str) -> Self {
        self.add(EntryType::Symlink, name, 0o777, target)
    }

    fn hard_link(self, name: &str, target: &str) -> Self {
        self.add(EntryType::Link, name, 0o777, target)
    }

    /// Returns a layer with some of this machine's programs in `/programs`, and their libraries.
    fn of_programs(names: &[&str]) -> Self {
        let mut layer = Self::new();
        let mut libraries = BTreeSet::new();
        for name in names {
            let path = Path::new("/bin").join(name);
            layer = layer.file(&format!("programs/{name}"), fs::read(&path).unwrap());
            let listing =
                String::from_utf8(Command::new("ldd").arg(path).output().unwrap().stdout).unwrap();
            libraries.extend(
                listing
                    .split_whitespace()
                    .filter(|word| word.starts_with('/'))
                    .map(str::to_owned),
            );
        }
        libraries.iter().fold(layer, |layer, path| {
            layer.file(path, fs::read(path).unwrap())
        })
    }

    fn plain(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }

    fn gzip(self) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&self.plain()).unwrap();
        encoder.finish().unwrap()
    }
}

/// A host with a cache of images.
struct Images {
    host: Host,
    environments: Environments,
}

/// An unpacked image.
#[derive(Debug)]
struct Image {
    environment: Environment,
    root: Prefix,
}

impl Images {
    fn new(confinement: Confinement, user: Option<u32>) -> Self {
        let host = Host::new(confinement, user);
        let dir = host.path("opt/node/images");
        let environments =
            Environments::new(host.runner.clone(), dir.clone(), QUOTA_BYTES).unwrap();
        chown(dir, user, user).unwrap();
        Self { host, environments }
    }

    async fn unpack(&self, layers: &[Vec<u8>]) -> Result<Image, Failure> {
        let store = |layer: &Vec<u8>| {
            let hash = BlobRef::of(layer).hash;
            self.host.write(&format!("opt/node/{hash}"), layer)
        };
        self.unpack_files(layers, layers.iter().map(store).collect())
            .await
    }

    /// Reads the content of the `layers` from `files`.
    async fn unpack_files(
        &self,
        layers: &[Vec<u8>],
        files: Vec<PathBuf>,
    ) -> Result<Image, Failure> {
        let entry = |(index, layer): (usize, &Vec<u8>)| {
            (format!("{index:03}"), TreeEntry::File(BlobRef::of(layer)))
        };
        let listing = Tree::new(layers.iter().enumerate().map(entry).collect()).unwrap();
        let hashes = layers.iter().map(|layer| BlobRef::of(layer).hash);
        let platform = if ARCH == "x86_64" {
            "linux-64"
        } else {
            "linux-aarch64"
        }
        .to_owned();
        let environment = Environment {
            kind: EnvironmentKind::Image,
            platform,
            lock: BlobRef::of(&listing.to_bytes()),
            wheels: None,
            glibc_minor: None,
        };
        let tree = InputTree {
            listing,
            files: hashes.zip(files).collect(),
        };
        let root = self
            .environments
            .unpack(&environment, Arc::new(move |_, _| Ok(tree.clone())))
            .await?;
        Ok(Image { environment, root })
    }

    fn command(&self, image: &Image, args: &[&str]) -> NativeRun {
        let mut run = self.host.command(args);
        run.job.environment = Some(image.environment.clone());
        run.job.env.insert("PATH".to_owned(), "/bin".to_owned());
        NativeRun {
            environment: Some(image.root.path().to_owned()),
            ..run
        }
    }
}

test_as_each_user!(job_sees_the_image_instead_of_the_host);
async fn job_sees_the_image_instead_of_the_host(user: Option<u32>) {
    let images = Images::new(Confinement::Bubblewrap, user);
    let host = &images.host;
    let outside = host.path("home").display().to_string();
    let top = Layer::new()
        .symlink("bin", "/programs")
        .file("etc/release", "image ")
        // Mounting at these must not follow them.
        .symlink("etc/hosts", &format!("/oldroot{outside}/hosts"))
        .symlink("job", &outside)
        .symlink("var", "/moved/var")
        .file("tmp/hidden", "")
        .add(EntryType::Char, "dev/console", 0o666, "");
    let layers = [Layer::of_programs(&["sh", "cat", "ls"]).plain(), top.gzip()];
    let image = images.unpack(&layers).await.unwrap();
    assert_eq!(
        images.unpack(&layers).await.unwrap().root.path(),
        image.root.path()
    );

    let script = r#"cat /etc/release - data/set; echo result >out/file; echo >/var/tmp/a; cat /tmp/a /etc/hosts >/dev/null
        for path in /usr/bin/env /.image /.root /tmp/hidden /dev/console; do [ ! -e $path ] || echo "sees $path"; done
        for path in /new /etc/new /etc/release /programs/new data/set; do ! (echo >$path) || echo "wrote $path"; done
        while read -r name value; do
            case $name$value in Seccomp:0 | Cap*:*[1-9a-f]*) echo "has $name $value";; esac
        done </proc/self/status"#;
    fs::create_dir(host.path("data")).unwrap();
    host.write("data/set", b" data");
    let mut run = images.command(&image, &["sh", "-ec", script]);
    run.links.push(
        HostLink::read_only(HostDir::parse("data", None).unwrap(), &host.path("data")).unwrap(),
    );
    let outcome = host.succeed(run).await;
    assert_eq!(
        (outcome.stdout.as_str(), outcome.files.concat().as_str()),
        ("image input data", "result\n")
    );
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);

    // Commands are looked up in the image, and a plain job of the same task gets the host back.
    let missing = host.run(images.command(&image, &["/usr/bin/env"])).await;
    assert!(
        missing.index.exit == Exit::Code(127) && missing.stderr.contains("add it to the image"),
        "{missing:?}"
    );
    let mut script = images.command(&image, &["./script"]);
    host.mount(
        &mut script,
        "/",
        "script",
        b"#!/programs/sh\nls /etc/release",
    );
    assert_eq!(host.succeed(script).await.stdout, "/etc/release\n");
    host.succeed(host.shell("test ! -e /programs")).await;
}

#[tokio::test]
async fn working_directory_hides_nothing_of_the_image() {
    let images = Images::new(Confinement::Bubblewrap, None);
    let layer = Layer::of_programs(&["sh"])
        .file("home/lab/settings", "")
        .symlink("link", "/programs")
        .add(EntryType::Directory, "empty", 0o755, "");
    let image = images.unpack(&[layer.plain()]).await.unwrap();

    let script = b"#!/programs/sh -e\npwd -P; test -e /home/lab/settings; echo >file";
    let granted = ["/home/ana/fit", "/empty", "/tmp/fit", "/var/tmp/fit"];
    let refused = ["/home", "/home/lab", "/home/lab/settings/a", "/link/fit"];
    for dir in granted.into_iter().chain(refused) {
        let expected = if granted.contains(&dir) { dir } else { "/job" };
        let mut run = images.command(&image, &[&format!("{expected}/script")]);
        run.job.working_dir = Some(dir.to_owned());
        images.host.mount(&mut run, "/", "script", script);

        let outcome = images.host.succeed(run).await;
        assert_eq!(outcome.stdout.trim(), expected);
        assert_eq!(outcome.stderr.contains("its image has"), expected != dir);
    }
}

#[tokio::test]
async fn image_needs_no_shell() {
    let images = Images::new(Confinement::Bubblewrap, None);
    let image = images
        .unpack(&[Layer::of_programs(&["cat"]).plain()])
        .await
        .unwrap();
    assert_eq!(
        images
            .host
            .succeed(images.command(&image, &["/programs/cat"]))
            .await
            .stdout,
        "input"
    );
}

#[tokio::test]
async fn host_without_namespaces_declines_images() {
    let failure = Images::new(Confinement::Landlock, None)
        .unpack(&[Layer::new().plain()])
        .await
        .unwrap_err();
    assert!(
        failure.code == FailureCode::Declined && failure.detail.contains("a host with bubblewrap"),
        "{failure}"
    );
}

test_as_each_user!(hostile_layers_fail_and_leave_nothing);
async fn hostile_layers_fail_and_leave_nothing(user: Option<u32>) {
    let images = Images::new(Confinement::Bubblewrap, user);
    let secret = images.host.write("home/secret", b"secret");
    let secret_name = secret.to_str().unwrap();
    let climbing = format!("../../../../../../..{}", images.host.path("home").display());
    let zeros = vec![0; QUOTA_BYTES as usize / 2 + 1];
    let many_entries =
        (0..QUOTA_BYTES / 4_096 / 40 + 1).map(|index| format!("{index}{}", "/d".repeat(40)));
    let many_entries = many_entries.fold(Layer::new(), |layer, name| layer.file(&name, ""));
    let mut truncated = Layer::new().file("a", [1; 2_000]).plain();
    truncated.truncate(2_500);

    let invalid = [
        (Layer::new().file("../escaped", "").plain(), "contains `..`"),
        (
            Layer::new().hard_link("a", "../../secret").plain(),
            "contains `..`",
        ),
        (
            Layer::new().hard_link("a", secret_name).plain(),
            "No such file",
        ),
        (
            Layer::new()
                .symlink("a", &climbing)
                .file("a/secret", "")
                .plain(),
            "leads out of the image",
        ),
        (
            Layer::new()
                .symlink("a", &climbing)
                .hard_link("b", "a/secret")
                .plain(),
            "leads out of the image",
        ),
        (
            Layer::new()
                .symlink("a", &climbing)
                .file("a/.wh.secret", "")
                .plain(),
            "leads out of the image",
        ),
        (
            Layer::new().symlink("a", "a").file("a/b", "").plain(),
            "symbolic links",
        ),
        (Layer::new().file("a/.wh...", "").plain(), "names no entry"),
        (
            Layer::new()
                .add(EntryType::Block, "disk", 0o666, "")
                .plain(),
            "is a device",
        ),
        (
            Layer::new()
                .add(EntryType::GNULongName, "a", 0, &zeros[..2 << 20])
                .gzip(),
            "bytes of headers",
        ),
        (
            Layer::new()
                .add(EntryType::Directory, "a", 0, &zeros[..2 << 20])
                .gzip(),
            "bytes of headers",
        ),
        (truncated, "ends inside it"),
        (vec![0x1b; 1_024], "as a tar file"),
    ];
    for (layer, words) in invalid {
        let failure = images.unpack(&[layer]).await.unwrap_err();
        assert!(
            failure.code == FailureCode::Invalid && failure.detail.contains(words),
            "{words}: {failure}"
        );
        assert!(!failure.detail.contains('\x1b'));
    }
    // Each half of the bomb fits the quota.
    let half = Layer::new().file("a", zeros).gzip();
    let large_headers = (0..64).fold(Layer::new(), |layer, _| {
        layer
            .add(
                EntryType::XHeader,
                "a",
                0,
                format!("1000000 comment={}\n", "x".repeat(999_983)),
            )
            .add(EntryType::Directory, "d", 0o755, "")
    });
    for layers in [
        vec![half.clone(), half],
        vec![many_entries.plain()],
        vec![large_headers.gzip()],
    ] {
        let failure = images.unpack(&layers).await.unwrap_err();
        assert!(
            failure.code == FailureCode::Declined && failure.detail.contains("environments_mib"),
            "{failure}"
        );
    }
    assert_eq!(
        fs::read_dir(images.host.path("opt/node/images"))
            .unwrap()
            .count(),
        0
    );

    // An absolute link is ordinary, and means a place in the image.
    let harmless = Layer::new()
        .symlink("a", secret.parent().unwrap().to_str().unwrap())
        .file("a/secret", "replaced")
        .symlink("b", secret_name)
        .add(EntryType::Regular, "b", 0o6777, "setuid");
    let image = images.unpack(&[harmless.plain()]).await.unwrap();
    let root = image.root.path();
    assert_eq!(fs::read(root.join(&secret_name[1..])).unwrap(), b"replaced");
    assert_eq!(
        root.join("b").symlink_metadata().unwrap().mode() & 0o7777,
        0o777
    );
    assert_eq!(
        root.parent().unwrap().metadata().unwrap().mode() & 0o77,
        0,
        "other users could change the image"
    );
    assert_eq!(
        (
            fs::read(&secret).unwrap(),
            secret.metadata().unwrap().nlink()
        ),
        (b"secret".to_vec(), 1)
    );
}

#[tokio::test]
async fn endless_unpacking_ends_with_its_last_waiter_or_at_its_time_limit() {
    let mut images = Images::new(Confinement::Bubblewrap, None);
    let pipe = images.host.path("opt/node/pipe");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let _silent_writer = fs::File::options()
        .read(true)
        .write(true)
        .open(&pipe)
        .unwrap();
    let layers = [Vec::new()];
    let cache = images.host.path("opt/node/images");
    let is_cache_empty = || fs::read_dir(&cache).unwrap().next().is_none();

    tokio::select! {
        outcome = images.unpack_files(&layers, vec![pipe.clone()]) => panic!("{outcome:?}"),
        () = eventually("the build starts", || !is_cache_empty()) => {}
    }
    eventually("the build is deleted", is_cache_empty).await;
    assert!(images.host.is_clean(), "the helper has outlived its build");

    images.environments = images
        .environments
        .with_unpack_timeout(Duration::from_millis(100));
    let failure = images.unpack_files(&layers, vec![pipe]).await.unwrap_err();
    assert!(failure.detail.contains("unpacking timed out"), "{failure}");
    assert!(is_cache_empty());
}

#[tokio::test]
async fn hard_links_count_once_against_the_quota() {
    let layer = Layer::new().file("busybox", vec![1; 1 << 20]);
    let layer = (0..100).fold(layer, |layer, index| {
        layer.hard_link(&index.to_string(), "busybox")
    });
    Images::new(Confinement::Bubblewrap, None)
        .unpack(&[layer.plain()])
        .await
        .unwrap();
}
