//! Each module is compiled once, and damaged code is never run.

use std::fs;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use mesh30k_ledger::types::Hash;
use mesh30k_types::output::Exit;

use crate::host::{Host, WORKER};

fn restart(host: Host) -> Host {
    Host::start(host.dir, &[WORKER, "sandbox-worker"])
}

fn cached_file(host: &Host) -> PathBuf {
    let files: Vec<_> = fs::read_dir(host.dir.path().join("cache"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    assert_eq!(files.len(), 1);
    files[0].clone()
}

async fn compiles(host: &Host) -> bool {
    let execution = host.run(host.wat("", "")).await.execution;
    assert_eq!(execution.exit, Exit::Code(0));
    execution.compile_us > 0
}

#[tokio::test]
async fn module_is_compiled_once_across_runs_and_restarts() {
    let host = Host::new();
    let module = host.wat("", "").job.module.hash;
    assert!(!host.sandbox.is_compiled(&module));
    assert_eq!(
        tokio::join!(compiles(&host), compiles(&host), compiles(&host)),
        (true, false, false)
    );
    let host = restart(host);
    assert!(host.sandbox.is_compiled(&module));
    assert!(!compiles(&host).await);
}

#[tokio::test]
async fn damaged_missing_or_stale_code_is_compiled_again() {
    let flip_bit = |path: PathBuf| {
        let mut code = fs::read(&path).unwrap();
        // This is padding or machine code, which wasmtime does not check.
        code[4_096] ^= 1;
        fs::write(&path, code).unwrap();
        fs::File::open(path)
            .unwrap()
            .set_modified(UNIX_EPOCH)
            .unwrap();
    };
    let host = Host::new();
    assert!(compiles(&host).await);
    flip_bit(cached_file(&host));
    assert!(compiles(&host).await);
    fs::remove_file(cached_file(&host)).unwrap();
    assert!(compiles(&host).await);
    flip_bit(cached_file(&host));
    let host = restart(host);
    assert!(compiles(&host).await);

    // This file matches its checksum, but wasmtime cannot load it.
    let path = cached_file(&host);
    let stale = b"from another wasmtime";
    let checksum = Hash::of(&fs::read(&path).unwrap()).to_string();
    fs::write(
        path.to_str()
            .unwrap()
            .replace(&checksum, &Hash::of(stale).to_string()),
        stale,
    )
    .unwrap();
    fs::remove_file(path).unwrap();
    let host = restart(host);
    assert!(compiles(&host).await);
    assert_eq!(cached_file(&host).extension().unwrap(), "cwasm");
}
