//! Key rotation for a host and its agents. Covers manual rotation on a running and on a stopped host, and automatic
//! rotation after 30 days.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use mesh30k_api::status::{BackgroundJob, BackgroundJobState};
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

use super::{DUE_MAX, json, shown};

/// The timeout for a full key rotation. A node checks its keys every ten seconds, and needs two checks if it must first
/// generate new ones.
const REPLACED_MAX: Duration = Duration::from_secs(90);
const MONTH: Duration = Duration::from_secs(31 * 86_400);

struct Host {
    number: u32,
    config: String,
    keys: PathBuf,
}

impl Host {
    fn of(mesh: &TestMesh, number: u32) -> Self {
        let node = mesh.node(number);
        Self { number, config: node.config.to_str().unwrap().to_owned(), keys: node.data_dir.join("keys") }
    }

    fn identity(&self, shell: &Shell) -> Value {
        json(shell, &["node", "identity", "--config", &self.config])
    }

    fn rotate(&self, shell: &Shell) -> Value {
        json(shell, &["node", "rotate", "--config", &self.config])
    }

    fn account_key(&self) -> String {
        self.keys.join("account.key").to_str().unwrap().to_owned()
    }

    /// Waits until all keys of a generation are registered on the ledger.
    fn is_at(&self, mesh: &TestMesh, generation: u32) {
        wait_until("all keys are replaced", REPLACED_MAX, || {
            let status = mesh.status(self.number).map_err(|error| error.to_string())?;
            let row =
                status.background_jobs.into_iter().find(|row| row.job == BackgroundJob::Keys).ok_or("no duties yet")?;
            let is_it = row.subject == format!("generation {generation}") && row.state == BackgroundJobState::Done;
            if is_it { Ok(()) } else { Err(format!("{row:?}")) }
        });
    }

    /// Waits until another node's view matches `is_heard`: either all agents are active, or some are not. Agents are
    /// active only while their host's signed heartbeats are accepted.
    fn is_heard(&self, mesh: &TestMesh, is_heard: bool) {
        let other = mesh.others(self.number)[0];
        wait_until("what others hear of the host", DUE_MAX * 2, || {
            let tree = mesh.tree(other).map_err(|error| error.to_string())?;
            let (all, active) =
                tree.sectors.iter().fold((0, 0), |(all, active), sector| (all + sector.agents, active + sector.active));
            if all > 0 && (active == all) == is_heard { Ok(()) } else { Err(format!("{active} of {all} are active")) }
        });
    }
}

/// Runs one task part for Alice and leaves it unpaid. Returns the escrow id and the host that ran the part.
fn unpaid(shell: &Shell, mesh: &TestMesh) -> (String, Host) {
    let opened = json(shell, &["task", "open", "hello", "--key", "alice"]);
    let escrow = opened["escrow"].as_str().unwrap().to_owned();
    let done = json(shell, &["task", "work", &escrow, "hello", "--unpaid", "--key", "alice"]);
    let host = done[0]["answer"]["host"].as_u64().unwrap();
    let is_it = |number: &u32| mesh.status(*number).unwrap().node.is_some_and(|node| node.0 == host);
    (escrow, Host::of(mesh, mesh.numbers().into_iter().find(is_it).unwrap()))
}

#[test]
fn host_key_rotation_loses_no_pending_work() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(3, 3, 12);
    let shell = Shell::of(home.path(), &mesh);
    let (escrow, host) = unpaid(&shell, &mesh);
    let before = host.identity(&shell);

    let done = host.rotate(&shell);
    assert_eq!((done["generation"].as_u64(), done["is_in_force"].as_bool()), (Some(2), Some(true)), "{done}");
    let after = host.identity(&shell);
    assert_eq!(after["account"], before["account"]);
    assert_eq!(after["host_key"], done["host_key"]);
    assert_ne!(after["host_key"], before["host_key"]);
    // The host can still claim payment for work done before the rotation, although the ledger rejects receipts signed
    // with the old keys.
    let (key, api) = (host.account_key(), mesh.node(host.number).api_url());
    shown(&shell, &["stake", "add", "20", "--role", "host", "--key", &key]);
    shown(&shell, &["market", "claim", "part", &escrow, "0", "--key", &key, "--api", &api]);
    host.is_heard(&mesh, true);

    // Rotate the keys while the host is stopped. The host restarts with the keys that are registered on the ledger, and
    // then switches to the new ones.
    assert!(mesh.stop(host.number));
    host.is_heard(&mesh, false);
    let made = host.rotate(&shell);
    assert_eq!((made["generation"].as_u64(), made["is_in_force"].as_bool()), (Some(3), Some(false)), "{made}");
    mesh.restart(host.number);
    host.is_at(&mesh, 3);
    host.is_heard(&mesh, true);

    // Kill the host and backdate its key by a month, which triggers an automatic rotation.
    mesh.kill(host.number);
    let file = File::options().write(true).open(host.keys.join("host-3.key")).unwrap();
    file.set_modified(file.metadata().unwrap().modified().unwrap() - MONTH).unwrap();
    host.is_heard(&mesh, false);
    mesh.restart(host.number);
    host.is_at(&mesh, 4);
    host.is_heard(&mesh, true);
    json(&shell, &["task", "run", "hello", "--key", "alice"]);
}
