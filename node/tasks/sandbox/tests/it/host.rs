//! A sandbox in a temporary directory, and helpers that build jobs for it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mesh30k_ledger::features::priority::SchedulingPriority;
use mesh30k_ledger::types::NodeId;
use mesh30k_sandbox::programs::TOOLBOX;
use mesh30k_sandbox::{
    DiskGuard, Execution, FuelMeter, Run, Sandbox, SandboxError, SandboxSettings, StartGate,
};
use mesh30k_tasks_core::host::queue::GivingWay;
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::job::{ENGINE_VERSION, Job, Limits, Mount};
use mesh30k_types::native::Capacity;
use mesh30k_types::output::{Exit, OutputIndex};
use tempfile::TempDir;

pub(crate) const WORKER: &str = env!("CARGO_BIN_EXE_sandbox-run");

pub(crate) struct Host {
    pub(crate) sandbox: Sandbox,
    pub(crate) dir: TempDir,
    runs: AtomicU32,
}

/// An execution with its unpacked archive.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) execution: Execution,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) files: BTreeMap<String, String>,
}

impl Output {
    /// Returns what must be the same on every host.
    pub(crate) fn result(&self) -> (Exit, u64, BlobRef) {
        (
            self.execution.exit.clone(),
            self.execution.fuel,
            self.execution.output,
        )
    }
}

impl Host {
    /// Creates a host with one slot.
    pub(crate) fn new() -> Self {
        Self::start(tempfile::tempdir().unwrap(), &[WORKER, "sandbox-worker"])
    }

    pub(crate) fn start(dir: TempDir, worker: &[&str]) -> Self {
        let worker = worker.iter().map(OsString::from).collect();
        let cache_dir = dir.path().join("cache");
        let machine = Capacity {
            cpus: 2,
            memory_bytes: 4 << 30,
            gpus: 0,
        };
        let sandbox = Sandbox::new(SandboxSettings {
            worker,
            cache_dir,
            parallel: 1,
            machine,
            foreign_memory_bytes: 4 << 30,
            backs_off_when_busy: true,
        });
        Self {
            sandbox: sandbox.unwrap(),
            dir,
            runs: AtomicU32::new(0),
        }
    }

    pub(crate) fn store(&self, bytes: &[u8]) -> (BlobRef, PathBuf) {
        let blob = BlobRef::of(bytes);
        let path = self.dir.path().join(blob.hash.to_string());
        if !path.exists() {
            fs::write(&path, bytes).unwrap();
        }
        (blob, path)
    }

    pub(crate) fn job(&self, wasm: &[u8], command: &str, stdin: &str) -> Run {
        let module = self.store(wasm);
        let stdin = self.store(stdin.as_bytes());
        let args = ["program"]
            .into_iter()
            .chain(command.split_whitespace())
            .map(str::to_owned)
            .collect();
        let env = BTreeMap::new();
        let mounts = Vec::new();
        let limits = Limits::default();
        Run {
            job: Job {
                engine: ENGINE_VERSION,
                module: module.0,
                args,
                env,
                stdin: stdin.0,
                mounts,
                limits,
            },
            module: module.1,
            stdin: stdin.1,
            mounts: Vec::new(),
            files: BTreeMap::new(),
            output: self.dir.path().join(format!(
                "output-{}",
                self.runs.fetch_add(1, Ordering::Relaxed)
            )),
            priority: SchedulingPriority::default(),
            giving_way: GivingWay::Never,
            person: NodeId(0).into(),
            disk: DiskGuard::default(),
            reserved: None,
            gate: StartGate::default(),
            is_foreign: false,
            timeout: Duration::from_secs(600),
            meter: FuelMeter::unlimited(),
        }
    }

    pub(crate) fn toolbox(&self, command: &str) -> Run {
        self.job(TOOLBOX, command, "")
    }

    /// Returns a job whose module has these items, one page of memory, and a `_start` function with
    /// this body.
    pub(crate) fn wat(&self, items: &str, body: &str) -> Run {
        let text = format!(
            r#"(module {items} (memory (export "memory") 1) (func (export "_start") {body}))"#
        );
        self.job(&wat::parse_str(text).unwrap(), "", "")
    }

    pub(crate) fn mount(&self, run: &mut Run, path: &str, files: &[(&str, &str)]) {
        let entries = files.iter().map(|(name, content)| {
            let (blob, path) = self.store(content.as_bytes());
            run.files.insert(blob.hash, path);
            ((*name).to_owned(), TreeEntry::File(blob))
        });
        let tree = Tree::new(entries.collect()).unwrap();
        run.job.mounts.push(Mount {
            path: path.to_owned(),
            tree: BlobRef::of(&tree.to_bytes()),
        });
        run.mounts.push(tree);
    }

    pub(crate) async fn run(&self, run: Run) -> Output {
        let path = run.output.clone();
        let execution = self.sandbox.run(run).await.unwrap();
        let archive = fs::read(path).unwrap();
        let mut rest = archive.as_slice();
        let index = OutputIndex::read(&mut rest).unwrap();
        assert_eq!(
            (BlobRef::of(&archive), &index.exit),
            (execution.output, &execution.exit)
        );
        let mut take = |size: u64| {
            String::from_utf8_lossy(rest.split_off(..size as usize).unwrap()).into_owned()
        };
        let stdout = take(index.stdout_bytes);
        let stderr = take(index.stderr_bytes);
        let files = index
            .files
            .into_iter()
            .map(|(path, size)| (path, take(size)))
            .collect();
        assert!(rest.is_empty());
        Output {
            execution,
            stdout,
            stderr,
            files,
        }
    }

    pub(crate) async fn exit(&self, run: Run) -> Exit {
        self.run(run).await.execution.exit
    }

    pub(crate) async fn error(&self, run: Run) -> SandboxError {
        self.sandbox.run(run).await.unwrap_err()
    }
}

/// Imports a WASI function under its own name.
pub(crate) fn import(name: &str, params: &str) -> String {
    let result = if name == "proc_exit" {
        ""
    } else {
        "(result i32)"
    };
    format!(
        r#"(import "wasi_snapshot_preview1" "{name}" (func ${name} (param {params}) {result}))"#
    )
}

pub(crate) async fn until(mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), polling)
        .await
        .unwrap();
}
