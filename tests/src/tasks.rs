//! Paid tasks for tests, and the processes that run them.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_api::tasks::{MAX_COST_DEFAULT, PartRun, TaskSpec, TaskState, TaskStatus};
use mesh30k_client::tasks::wasm_task;
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::{Hash, NodeId};
use rustix::process::Pid;

/// The timeout of a task in [`paid_cat`], in milliseconds. It ends a task that waits for an
/// unavailable host.
const CAT_TIMEOUT_MS: u64 = 60_000;

/// Returns the path of one of the repository's own WASI programs, `toolbox.wasm` or
/// `colstats.wasm`.
pub fn wasi_program(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../node/tasks/sandbox/programs")
        .join(name)
}

/// Stores the inputs in the node of `owner`, and describes a task that runs `toolbox.wasm` on each
/// of them.
pub fn toolbox_task(
    owner: &ApiClient,
    args: &[&str],
    inputs: &[impl AsRef<[u8]>],
) -> Result<TaskSpec, ClientError> {
    let module = owner.put_blob_file(&wasi_program("toolbox.wasm"))?;
    let stdins = inputs
        .iter()
        .map(|input| owner.put_blob_bytes(input.as_ref()))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(wasm_task("toolbox", module, args, &stdins))
}

/// Submits a task to the wallet's node, with a mandate of the wallet's account. Returns the task's
/// id.
///
/// # Panics
/// Panics if the node is not on the ledger.
pub fn submit(payer: &Wallet, mut spec: TaskSpec) -> Result<Hash, ClientError> {
    let owner = payer.client().as_owner()?;
    let node = owner.node_account(owner.status()?.node.expect("a registered node"))?;
    spec.options.mandate = Some(
        payer
            .mandate(node, spec.id, MAX_COST_DEFAULT)
            .expect("a secret key signs"),
    );
    Ok(owner.submit_task(&spec)?.id)
}

/// Has one of `hosts` copy `input`, bypassing the cache. `hosts` must not include the wallet's own
/// node.
///
/// # Panics
/// Panics if the task ends with another output or was not paid.
pub fn paid_cat(payer: &Wallet, hosts: &[NodeId], input: &[u8]) -> Result<PartRun, String> {
    let run = || -> Result<Result<PartRun, TaskStatus>, ClientError> {
        let owner = payer.client().as_owner()?;
        let mut spec = toolbox_task(&owner, &["cat"], &[input])?;
        spec.options.hosts = hosts.to_vec();
        spec.options.no_cache = true;
        spec.options.timeout_ms = Some(CAT_TIMEOUT_MS);
        let status = owner.wait_task(&submit(payer, spec)?)?;
        if status.state != TaskState::Done {
            return Ok(Err(status));
        }
        assert!(
            owner.part_stdout(&status.id, 0)? == input,
            "the output is not the input: {status:?}"
        );
        let run = owner
            .task_parts(&status.id)?
            .remove(0)
            .result
            .and_then(|result| result.run)
            .expect("a run");
        assert!(
            run.payment.is_some() && hosts.contains(&run.host),
            "{run:?}"
        );
        Ok(Ok(run))
    };
    run()
        .map_err(|error| error.to_string())?
        .map_err(|status| format!("{status:?}"))
}

/// Returns the sandbox worker processes of the node whose process id is `node`.
pub fn sandbox_workers(node: u32) -> Vec<Pid> {
    let worker = |path: PathBuf| {
        let status = fs::read_to_string(path.join("status")).ok()?;
        // The fork server has another name, and a worker that has ended has no command line.
        let is_worker = status.contains(&format!("\nPPid:\t{node}\n"))
            && status.starts_with("Name:\tmesh30k-sandbox\n")
            && fs::read_to_string(path.join("cmdline"))
                .ok()?
                .contains("sandbox-worker");
        Pid::from_raw(path.file_name()?.to_str()?.parse().ok()?).filter(|_| is_worker)
    };
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| worker(entry.path()))
        .collect()
}
