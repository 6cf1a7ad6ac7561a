//! A runner in a temporary directory, for each kind of confinement and user.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::Read as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_native::{
    Archive, Confinement, InputTree, Logs, NativeExecution, NativeRun, Runner, RunnerSettings,
};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::connectivity::Connectivity;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Mount;
use mesh30k_types::native::{Capacity, NativeJob, Outputs, ResourceRequest};
use mesh30k_types::output::{Exit, LogStream, OutputIndex};
use tempfile::TempDir;
use tokio::sync::watch;

pub(crate) const HELPER: &str = env!("CARGO_BIN_EXE_native-helper");
const MODES: [Confinement; 2] = [Confinement::Bubblewrap, Confinement::Landlock];
pub(crate) const NOBODY: u32 = 65_534;
/// A library that reports Landlock's version 3, as Linux 6.2 does.
const OLD_LANDLOCK: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
long syscall(long number, long a, long b, long c, long d, long e, long f) {
    long (*real)(long, ...) = dlsym(RTLD_NEXT, "syscall");
    return number == 444 && (int) c == 1 ? 3 : real(number, a, b, c, d, e, f);
}
"#;

pub(crate) struct Host {
    pub(crate) runner: Runner,
    pub(crate) settings: RunnerSettings,
    pub(crate) confinement: Confinement,
    /// The node's user, if it is not that of the test.
    pub(crate) user: Option<u32>,
    dir: TempDir,
    runs: AtomicU32,
}

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) execution: NativeExecution,
    pub(crate) index: OutputIndex,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) files: Vec<String>,
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Declares two tests that call a function with the node's user: one for root, and one for an
/// ordinary user.
macro_rules! test_as_each_user {
    ($name:ident) => {
        mod $name {
            use $crate::host::{NOBODY, is_root};

            #[tokio::test]
            async fn as_root() {
                assert!(is_root(), "this test needs root");
                Box::pin(super::$name(None)).await;
            }

            #[tokio::test]
            async fn as_ordinary_user() {
                Box::pin(super::$name(is_root().then_some(NOBODY))).await;
            }
        }
    };
}
pub(crate) use test_as_each_user;

impl Host {
    /// Returns a host for each kind of confinement.
    pub(crate) fn each_mode() -> impl Iterator<Item = Self> {
        Self::each_mode_as(None)
    }

    pub(crate) fn each_mode_as(user: Option<u32>) -> impl Iterator<Item = Self> {
        MODES.into_iter().map(move |mode| Self::new(mode, user))
    }

    /// The old Landlock runs only as the test's own user.
    pub(crate) fn each_mode_and_old_landlock(user: Option<u32>) -> impl Iterator<Item = Self> {
        let old = std::iter::once_with(Self::with_old_landlock).take(usize::from(user.is_none()));
        Self::each_mode_as(user).chain(old)
    }

    /// Returns a host that uses only the oldest version of Landlock that we accept.
    fn with_old_landlock() -> Self {
        let mut host = Self::new(Confinement::Landlock, None);
        let library = host.path("old.so").display().to_string();
        let mut compiler = std::process::Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", "-o", &library])
            .arg(host.write("old.c", OLD_LANDLOCK.as_bytes()));
        assert!(compiler.status().unwrap().success());
        host.settings.helper = ["env", &format!("LD_PRELOAD={library}"), HELPER]
            .map(Into::into)
            .into();
        host.runner = Runner::with_candidates(host.settings.clone(), &[host.confinement]).unwrap();
        host
    }

    /// Returns a host whose jobs read only the system's directories, so that it builds spares.
    pub(crate) fn with_spares(user: Option<u32>) -> Self {
        let mut host = Self::new(Confinement::Bubblewrap, user);
        host.settings.extra_paths.clear();
        host.runner = Runner::with_candidates(host.settings.clone(), &[host.confinement]).unwrap();
        host
    }

    /// Jobs can read `opt/`, except for the node's directory in it.
    pub(crate) fn new(confinement: Confinement, user: Option<u32>) -> Self {
        println!("{confinement}, user {user:?}");
        let dir = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o755))
            .tempdir()
            .unwrap();
        for name in [
            "home",
            "opt",
            "opt/node",
            "opt/node/jobs",
            "opt/node/jobs/parts",
        ] {
            fs::create_dir(dir.path().join(name)).unwrap();
            chown(dir.path().join(name), user, user).unwrap();
        }
        let switch = user.map(|id| format!("setpriv --reuid {id} --regid {id} --clear-groups"));
        let settings = RunnerSettings {
            dir: dir.path().join("opt/node/jobs"),
            private_dirs: vec![dir.path().join("opt/node")],
            extra_paths: vec![dir.path().join("opt")],
            allows_unconfined: false,
            disk_reserve_bytes: 0,
            backs_off_when_busy: true,
            helper: switch
                .iter()
                .flat_map(|line| line.split(' '))
                .chain([HELPER])
                .map(Into::into)
                .collect(),
        };
        let runner = Runner::with_candidates(settings.clone(), &[confinement]).unwrap();
        // The helper must be able to write the files that this process creates for it.
        if user.is_some() {
            let_everyone_write_new_files(&settings.dir.join("parts"));
        }
        Self {
            runner,
            settings,
            confinement,
            user,
            dir,
            runs: AtomicU32::new(0),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates a file of the node's user.
    pub(crate) fn write(&self, name: &str, content: &[u8]) -> PathBuf {
        fs::write(self.path(name), content).unwrap();
        chown(self.path(name), self.user, self.user).unwrap();
        self.path(name)
    }

    /// All parts belong to one task, so most of them run in a sandbox that an earlier one has used.
    pub(crate) fn command(&self, args: &[&str]) -> NativeRun {
        let job = NativeJob {
            args: args.iter().copied().map(Into::into).collect(),
            env: BTreeMap::new(),
            stdin: BlobRef::of(b"input"),
            mounts: Vec::new(),
            working_dir: None,
            start_dir: None,
            outputs: Outputs::OutDir,
            data: Vec::new(),
            caches: Vec::new(),
            environment: None,
            resources: ResourceRequest {
                time_ms: Some(120_000),
                ..ResourceRequest::default()
            },
            needs_network: false,
            needs_confinement: false,
            checkpoint: None,
            connectivity: Connectivity::default(),
        };
        let number = self.runs.fetch_add(1, Ordering::Relaxed);
        NativeRun {
            task: Hash::of(b"task"),
            submitter: (NodeId(1), None),
            job,
            part: 0,
            portal: mesh30k_native::Portal::default(),
            stdin: self.write(&format!("opt/node/stdin-{number}"), b"input"),
            trees: Arc::new(|_, _| Err(Failure::internal("no such tree"))),
            environment: None,
            links: Vec::new(),
            grant: Capacity {
                cpus: 1,
                memory_bytes: 512 << 20,
                gpus: 0,
            },
            gpus: Vec::new(),
            scratch_bytes: Some(256 << 20),
            output: self.write(&format!("opt/node/output-{number}"), b""),
            stdin_pipe: None,
            logs: Logs::default(),
            usage: watch::Sender::default(),
            is_foreign: false,
            suspended: watch::channel(false).1,
            stop: watch::channel(false).1,
            hold: None,
            checkpointing: None,
            file_queries: mesh30k_native::FileQueries::default(),
        }
    }

    pub(crate) fn shell(&self, script: &str) -> NativeRun {
        self.command(&["sh", "-ec", script])
    }

    /// Mounts one file, which is executable if it starts with `#!`. Returns the path of its blob.
    pub(crate) fn mount(
        &self,
        run: &mut NativeRun,
        dir: &str,
        name: &str,
        content: &[u8],
    ) -> PathBuf {
        let blob = BlobRef::of(content);
        let tree = Tree::new(
            [(
                name.to_owned(),
                TreeEntry::of_file(blob, content.starts_with(b"#!")),
            )]
            .into(),
        )
        .unwrap();
        let path = self.write(&format!("opt/node/{}", blob.hash), content);
        add_mount(
            run,
            dir,
            InputTree {
                listing: tree,
                files: [(blob.hash, path.clone())].into(),
            },
        );
        path
    }

    pub(crate) async fn run(&self, run: NativeRun) -> Outcome {
        let output = run.output.clone();
        let execution = self.runner.run(run).await.unwrap();
        let bytes = match &execution.archive {
            Archive::InMemory(bytes) => bytes.clone(),
            Archive::InFile => fs::read(output).unwrap(),
        };
        let mut archive = bytes.as_slice();
        let index = OutputIndex::read(&mut archive).unwrap();
        assert_eq!(index.exit, execution.exit);
        let mut next = |size| {
            let mut bytes = Vec::new();
            (&mut archive).take(size).read_to_end(&mut bytes).unwrap();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let stdout = next(index.stdout_bytes);
        let stderr = next(index.stderr_bytes);
        let files = index.files.values().copied().map(next).collect();
        assert!(archive.is_empty());
        Outcome {
            execution,
            index,
            stdout,
            stderr,
            files,
        }
    }

    /// Runs a job that must succeed.
    pub(crate) async fn succeed(&self, run: NativeRun) -> Outcome {
        let args = run.job.args.clone();
        let outcome = self.run(run).await;
        assert_eq!(
            outcome.index.exit,
            Exit::Code(0),
            "{args:?}: {}",
            outcome.stderr
        );
        outcome
    }

    /// Returns whether no sandbox and no log is left.
    pub(crate) fn is_clean(&self) -> bool {
        fs::read_dir(self.settings.dir.join("parts"))
            .unwrap()
            .next()
            .is_none()
    }

    /// Ends the idle sandbox at once: it gives way to another task, whose part leaves no reusable
    /// sandbox.
    pub(crate) async fn evict_sandbox(&self) {
        let mut run = self.shell("echo too long");
        run.job.resources.output_bytes = Some(1);
        self.run(NativeRun {
            task: Hash::of(run.output.as_os_str().as_encoded_bytes()),
            ..run
        })
        .await;
    }
}

pub(crate) fn add_mount(run: &mut NativeRun, dir: &str, tree: InputTree) {
    let root = BlobRef::of(&tree.listing.to_bytes());
    run.job.mounts.push(Mount {
        path: dir.to_owned(),
        tree: root,
    });
    let others = Arc::clone(&run.trees);
    run.trees = Arc::new(move |hash, files| {
        if *hash == root.hash {
            Ok(tree.clone())
        } else {
            others(hash, files)
        }
    });
}

/// Sets a default ACL: its version, and `rwx` for the user, the group and others.
fn let_everyone_write_new_files(dir: &Path) {
    let acl = [
        2,
        0x7_0001,
        u32::MAX,
        0x7_0004,
        u32::MAX,
        0x7_0020,
        u32::MAX,
    ]
    .map(u32::to_le_bytes)
    .concat();
    rustix::fs::setxattr(
        dir,
        "system.posix_acl_default",
        &acl,
        rustix::fs::XattrFlags::empty(),
    )
    .unwrap();
}

pub(crate) fn stdout(logs: &Logs) -> Vec<u8> {
    logs.read(LogStream::Stdout, 0, 1 << 16).unwrap()
}

pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..6_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting until {what}");
}
