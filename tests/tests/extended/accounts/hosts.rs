//! Key rotation for a host and its agents. Covers manual rotation on a running and on a stopped
//! host, and automatic rotation after 30 days.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use mesh30k_api::status::{Duty, DutyState};
use mesh30k_ledger::types::Hash;
use mesh30k_tests::audit::Audit;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::tasks::{paid_cat, sandbox_workers};
use mesh30k_tests::wait::{wait_closely, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{DUE_MAX, json};

/// The timeout for a full key rotation. A node checks its keys every ten seconds, and needs two
/// checks if it must first generate new ones.
const REPLACED_MAX: Duration = Duration::from_secs(90);
/// A host compiles and runs a module at idle priority, so other tests can delay it for minutes.
const IDLE_WORK_MAX: Duration = Duration::from_secs(300);
const MONTH: Duration = Duration::from_secs(31 * 86_400);

struct Host {
    number: u32,
    config: String,
    keys: PathBuf,
}

impl Host {
    fn of(mesh: &TestMesh, number: u32) -> Self {
        let node = mesh.node(number);
        Self {
            number,
            config: node.config.to_str().unwrap().to_owned(),
            keys: node.data_dir.join("keys"),
        }
    }

    fn identity(&self, shell: &Shell) -> Value {
        json(shell, &["node", "identity", "--config", &self.config])
    }

    fn rotate(&self, shell: &Shell) -> Value {
        json(shell, &["node", "rotate", "--config", &self.config])
    }

    /// Waits until all keys of a generation are registered on the ledger.
    fn is_at(&self, mesh: &TestMesh, generation: u32) {
        wait_until("all keys are replaced", REPLACED_MAX, || {
            let status = mesh
                .status(self.number)
                .map_err(|error| error.to_string())?;
            let row = status
                .duties
                .into_iter()
                .find(|row| row.duty == Duty::Keys)
                .ok_or("no duties yet")?;
            let is_it =
                row.subject == format!("generation {generation}") && row.state == DutyState::Done;
            if is_it {
                Ok(())
            } else {
                Err(format!("{row:?}"))
            }
        });
    }

    /// Waits until another node's view matches `is_heard`: either all agents are active, or some
    /// are not. Agents are active only while their host's signed heartbeats are accepted.
    fn is_heard(&self, mesh: &TestMesh, is_heard: bool) {
        let other = mesh.others(self.number)[0];
        wait_until("what others hear of the host", DUE_MAX * 2, || {
            let tree = mesh.tree(other).map_err(|error| error.to_string())?;
            let (all, active) = tree.sectors.iter().fold((0, 0), |(all, active), sector| {
                (all + sector.agents, active + sector.active)
            });
            if all > 0 && (active == all) == is_heard {
                Ok(())
            } else {
                Err(format!("{active} of {all} are active"))
            }
        });
    }
}

/// Starts a task on a host and suspends its sandbox, so that the part stays pending. Returns the
/// suspended processes.
fn pending(mesh: &mut TestMesh, user: &Requester, host: &Host) -> (Hash, Vec<Pid>) {
    let task = user.detach(&format!(
        "toolbox.wasm --host {} --text kept --key alice -- spin 5000",
        mesh.id(host.number)
    ));
    let node = mesh.pid(host.number);
    let suspended = wait_closely("the host works on the part", DUE_MAX, || {
        let mut workers = sandbox_workers(node);
        workers.retain(|worker| kill_process(*worker, Signal::STOP).is_ok());
        if workers.is_empty() {
            Err(format!("{:?}", user.tasks()))
        } else {
            Ok(workers)
        }
    });
    (task, suspended)
}

#[test]
#[ignore = "is slow: make soak"]
fn host_key_rotation_loses_no_pending_work() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(3, 3, 12);
    let shell = Shell::of(home.path(), &mesh);
    let user = Requester::at(&mesh, 1);
    let host = Host::of(&mesh, 2);
    let audit = Audit::begin(&mesh, 1, "alice");
    let (task, suspended) = pending(&mut mesh, &user, &host);
    let before = host.identity(&shell);

    let done = host.rotate(&shell);
    assert_eq!(
        (done["generation"].as_u64(), done["is_in_force"].as_bool()),
        (Some(2), Some(true)),
        "{done}"
    );
    let after = host.identity(&shell);
    assert_eq!(after["account"], before["account"]);
    assert_eq!(after["host_key"], done["host_key"]);
    assert_ne!(after["host_key"], before["host_key"]);
    // Work that began before the rotation is paid, although the ledger rejects receipts signed with
    // the old keys.
    for worker in suspended {
        // A worker that was already exiting is gone.
        let _ = kill_process(worker, Signal::CONT);
    }
    let waiting = user.start("wait", &format!("task wait {task}"));
    let waited = waiting.ended_within(IDLE_WORK_MAX);
    assert_eq!(waited.code, Some(0), "{waited:?}");
    assert_eq!(waited.stdout, "kept");
    assert_eq!(audit.finish().payments.len(), 1);
    host.is_heard(&mesh, true);

    // Rotate the keys while the host is stopped. The host restarts with the keys that are
    // registered on the ledger, and then switches to the new ones.
    assert!(mesh.stop(host.number));
    host.is_heard(&mesh, false);
    let made = host.rotate(&shell);
    assert_eq!(
        (made["generation"].as_u64(), made["is_in_force"].as_bool()),
        (Some(3), Some(false)),
        "{made}"
    );
    mesh.restart(host.number);
    host.is_at(&mesh, 3);
    host.is_heard(&mesh, true);

    // Kill the host and backdate its key by a month, which triggers an automatic rotation.
    mesh.kill(host.number);
    let file = File::options()
        .write(true)
        .open(host.keys.join("host-3.key"))
        .unwrap();
    file.set_modified(file.metadata().unwrap().modified().unwrap() - MONTH)
        .unwrap();
    host.is_heard(&mesh, false);
    mesh.restart(host.number);
    host.is_at(&mesh, 4);
    host.is_heard(&mesh, true);
    paid_cat(&mesh.wallet("alice", 1), &[mesh.id(host.number)], b"hello").unwrap();
}

#[test]
#[ignore = "waits for a readiness check to time out; `private::failover` covers the change of keys: \
    make soak ARGS=validator_key_rotation"]
fn validator_key_rotation_keeps_a_bare_quorum() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(3, 3, 12);
    let shell = Shell::of(home.path(), &mesh);
    let host = Host::of(&mesh, 1);
    let old = host.identity(&shell)["validator_key"].clone();
    mesh.kill(3);

    let rotate = ["node", "rotate", "validator", "--config", &host.config];
    let new = json(&shell, &rotate)["validator_key"].clone();
    assert_ne!(new, old);
    assert_eq!(host.identity(&shell)["validator_key"], new);

    // The payment needs a vote with the new key.
    json(&shell, &["wallet", "send", "1", "bob", "--key", "alice"]);
    assert_eq!(mesh.api(1).validators().unwrap().validators.len(), 3);
    assert_eq!(shell.run(&rotate).code, Some(4), "only once a day");
}
