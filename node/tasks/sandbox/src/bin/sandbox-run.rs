//! Runs one module in the sandbox, without a node. Use it to try real programs and to measure the
//! sandbox.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use mesh30k_ledger::features::priority::SchedulingPriority;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_platform::files::confined::{ConfinedDir, Rules};
use mesh30k_sandbox::{DiskGuard, FuelMeter, Run, Sandbox, SandboxSettings, StartGate};
use mesh30k_tasks_core::host::queue::GivingWay;
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::job::{ENGINE_VERSION, Job, Limits, Mount};
use mesh30k_types::native::Capacity;
use mesh30k_types::output::OutputIndex;

const USAGE: &str =
    "usage: sandbox-run WORK_DIR [--mount DIR:/GUEST] [--env NAME=VALUE] [--repeat N] MODULE [ARGS]
WORK_DIR receives the compiled modules, and the program's /out as WORK_DIR/out.";

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if args.first().is_some_and(|word| word == "sandbox-worker") {
        mesh30k_sandbox::worker::main();
    }
    ExitCode::from(run(&args).unwrap_or_else(|error| {
        drop(writeln!(io::stderr(), "sandbox-run: {error}"));
        125
    }))
}

fn run(args: &[String]) -> Result<u8> {
    let (dir, mut args) = args
        .split_first()
        .map(|(dir, rest)| (Path::new(dir), rest))
        .ok_or(USAGE)?;

    let worker = vec![std::env::current_exe()?.into(), "sandbox-worker".into()];
    let machine = Capacity::default();
    let settings = SandboxSettings {
        worker,
        cache_dir: dir.join("cache"),
        parallel: 1,
        machine,
        foreign_memory_bytes: 0,
        backs_off_when_busy: false,
    };
    let sandbox = Sandbox::new(settings)?;

    let mut env = BTreeMap::new();
    let mut mounts = Vec::new();
    let mut repeat = 1;
    while let [option, value, rest @ ..] = args {
        match option.as_str() {
            "--mount" => mounts.push(value.split_once(':').ok_or(USAGE)?),
            "--env" => env.extend([value
                .split_once('=')
                .map(|(name, value)| (name.into(), value.into()))
                .ok_or(USAGE)?]),
            "--repeat" => repeat = value.parse()?,
            _ => break,
        }
        args = rest;
    }

    let mut run = new_run(dir, args, env)?;
    for (host_dir, path) in mounts {
        let mut entries = BTreeMap::new();
        scan(Path::new(host_dir), "", &mut entries, &mut run.files)?;
        let tree = Tree::new(entries)?;
        run.job.mounts.push(Mount {
            path: path.to_owned(),
            tree: BlobRef::of(&tree.to_bytes()),
        });
        run.mounts.push(tree);
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    for _ in 0..repeat {
        writeln!(
            io::stderr(),
            "sandbox-run: {:?}",
            runtime.block_on(sandbox.run(run.clone()))?
        )?;
    }
    unpack(&run.output, &dir.join("out"))
}

fn new_run(dir: &Path, args: &[String], env: BTreeMap<String, String>) -> Result<Run> {
    let module = PathBuf::from(args.first().ok_or(USAGE)?);
    let stdin = dir.join("stdin");
    let mut input = File::create(&stdin)?;
    if !io::stdin().is_terminal() {
        io::copy(&mut io::stdin(), &mut input)?;
    }

    let name = module
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let job = Job {
        engine: ENGINE_VERSION,
        module: hash_file(&module)?,
        args: [name]
            .into_iter()
            .chain(args.iter().skip(1).cloned())
            .collect(),
        env,
        stdin: hash_file(&stdin)?,
        mounts: Vec::new(),
        limits: Limits::default(),
    };

    let output = dir.join("archive");
    let timeout = Duration::from_secs(3_600);
    let meter = FuelMeter::unlimited();
    let mounts = Vec::new();
    let files = BTreeMap::new();
    let person = NodeId(0).into();
    let gate = StartGate::default();
    Ok(Run {
        job,
        module,
        stdin,
        mounts,
        files,
        output,
        disk: DiskGuard::default(),
        person,
        reserved: None,
        priority: SchedulingPriority::default(),
        giving_way: GivingWay::Never,
        is_foreign: false,
        timeout,
        meter,
        gate,
    })
}

fn hash_file(path: &Path) -> Result<BlobRef> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(
        File::open(path).map_err(|error| format!("cannot open {}: {error}", path.display()))?,
    )?;
    Ok(BlobRef {
        hash: Hash(*hasher.finalize().as_bytes()),
        size: hasher.count(),
    })
}

fn scan(
    dir: &Path,
    prefix: &str,
    entries: &mut BTreeMap<String, TreeEntry>,
    files: &mut BTreeMap<Hash, PathBuf>,
) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            scan(&path, &format!("{name}/"), entries, files)?;
            entries.insert(name, TreeEntry::Directory);
        } else {
            let blob = hash_file(&path)?;
            entries.insert(name, TreeEntry::File(blob));
            files.insert(blob.hash, path);
        }
    }
    Ok(())
}

/// Prints stdout and stderr, writes the files, and returns the exit code.
fn unpack(archive: &Path, out: &Path) -> Result<u8> {
    let mut archive = File::open(archive)?;
    let index = OutputIndex::read(&mut archive)?;
    io::copy(&mut (&archive).take(index.stdout_bytes), &mut io::stdout())?;
    io::copy(&mut (&archive).take(index.stderr_bytes), &mut io::stderr())?;

    fs::create_dir_all(out)?;
    let out = ConfinedDir::open(
        out,
        Rules {
            allows_hidden: true,
            is_durable: false,
        },
    )?;
    for (path, size) in index.files {
        out.replace(Path::new(&path), |file| {
            io::copy(&mut (&archive).take(size), file).map(drop)
        })?;
    }
    Ok(index.exit.code())
}
