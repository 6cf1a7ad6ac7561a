//! Full disk: the node becomes read-only before the disk is full and resumes automatically when
//! space is freed. Also tests leadership transfer on shutdown.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use mesh30k_api::problem::Problem;
use mesh30k_client::ClientError;
use mesh30k_client::wallet::WalletError;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::{Height, NodeId, Uftns};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_closely, wait_until};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// Size of the test disk, in MiB. The node's free-space thresholds follow.
const DISK_MIB: u64 = 320;
pub(crate) const READ_ONLY_MIB: u64 = 96;
pub(crate) const RESUME_MIB: u64 = 128;
/// The free space that remains after the disk is filled.
const LEFT_MIB: u64 = 48;
/// The time allowed for a node to notice a change in free space. The node checks every two seconds.
const NOTICED_MAX: Duration = Duration::from_secs(20);
/// Time limit for all validators to learn the new leader after a graceful stop. Failover after a
/// kill takes about a second longer.
const TRANSFER_MAX: Duration = Duration::from_millis(500);
/// Number of blocks by which a read-only node's final height may still grow. The node executed
/// these blocks before the disk filled.
const IN_FLIGHT_BLOCKS: u64 = 4;

/// A small tmpfs mounted over a directory, unmounted when dropped.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Restarts node `number` on a small disk, and waits until it has caught up with node `other`.
    pub(crate) fn install(mesh: &mut TestMesh, number: u32, other: u32) -> Self {
        mesh.stop(number);
        let disk = Self::over(&mesh.node(number).data_dir);
        let config = mesh.node(number).config.clone();
        let lines = format!(
            "[node]\ndisk_read_only_mib = {READ_ONLY_MIB}\ndisk_resume_mib = {RESUME_MIB}\n"
        );
        fs::write(
            &config,
            fs::read_to_string(&config)
                .unwrap()
                .replacen("[node]\n", &lines, 1),
        )
        .unwrap();
        mesh.restart(number);
        mesh.wait_caught_up(number, other);
        disk
    }

    /// Mounts the tmpfs and copies the directory's contents onto it.
    pub(crate) fn over(folder: &Path) -> Self {
        let aside = folder.with_extension("aside");
        fs::rename(folder, &aside).unwrap();
        fs::create_dir(folder).unwrap();
        let run = |program: &str, arguments: &[&str]| {
            Command::new(program)
                .args(arguments)
                .output()
                .is_ok_and(|run| run.status.success())
        };
        let from = format!("{}/.", aside.display());
        let to = folder.display().to_string();
        let is_mounted = run(
            "mount",
            &[
                "-t",
                "tmpfs",
                "-o",
                &format!("size={DISK_MIB}m,mode=0700"),
                "mesh30k-test",
                &to,
            ],
        );
        assert!(is_mounted, "this test needs root, to mount a small disk");
        let disk = Self(folder.to_owned());
        assert!(
            run("cp", &["-a", &from, &to]),
            "the data directory could not be moved"
        );
        disk
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        let found = statvfs(&self.0).unwrap();
        found.f_bavail * found.f_frsize
    }

    pub(crate) fn fill(&self) {
        self.leave_free(LEFT_MIB);
    }

    /// Fills all but `free_mib` of the disk, until [`Self::make_room`].
    pub(crate) fn leave_free(&self, free_mib: u64) {
        let file = File::create(self.0.join("ballast")).unwrap();
        fallocate(
            &file,
            FallocateFlags::empty(),
            0,
            self.free_bytes() - (free_mib << 20),
        )
        .unwrap();
    }

    pub(crate) fn make_room(&self) {
        fs::remove_file(self.0.join("ballast")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a killed node may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn full_disk_pauses_only_that_node_until_freed() {
    let mut mesh = TestMesh::start(5, 4, 20);
    let leader = mesh.leader();
    let other = (1..=4).find(|other| *other != leader).unwrap();
    // Test a validator and an observer, because they react differently.
    for number in [leader, 5] {
        let disk = SmallDisk::install(&mut mesh, number, other);
        survives_full_disk(&mut mesh, number, other, &disk);
        // The node's data directory disappears with the tmpfs.
        mesh.kill(number);
    }
}

/// Stops and restarts the leader. Returns the time until the other validators knew the next one.
fn transfer_leadership(mesh: &mut TestMesh) -> Duration {
    let leader = mesh.leader();
    let others: Vec<u32> = (1..=4).filter(|number| *number != leader).collect();
    mesh.stop(leader);
    let stopped = Stopwatch::start();
    wait_closely("another leader", OUTCOME_TIMEOUT, || {
        let said: Vec<Option<NodeId>> = others
            .iter()
            .map(|number| mesh.status(*number).unwrap().leader)
            .collect();
        let is_new =
            |one: &Option<NodeId>| one.is_some_and(|node| node != NodeId(u64::from(leader)));
        if said.iter().all(is_new) {
            Ok(())
        } else {
            Err(format!("{said:?}"))
        }
    });
    let outage = stopped.elapsed();

    mesh.pay(others[0]);
    mesh.restart(leader);
    mesh.wait_caught_up(leader, others[0]);
    outage
}

fn survives_full_disk(mesh: &mut TestMesh, number: u32, other: u32, disk: &SmallDisk) {
    assert_eq!(state(mesh, number).as_deref(), Ok("writable"));
    disk.fill();
    wait_until("the node notices", NOTICED_MAX, || {
        is(mesh, number, "read-only")
    });
    let at = mesh.height(number);
    let refused = refusal(mesh, number);
    let path = mesh.node(number).data_dir.display().to_string();
    for part in [path.as_str(), "read-only", "MiB", "node.disk_resume_mib"] {
        assert!(refused.detail.contains(part), "{}", refused.detail);
    }
    // The other nodes continue. This one stops writing and reports that it is read-only.
    for _ in 0..5 {
        mesh.pay(other);
    }
    assert!(
        mesh.height(other) > Height(at.0 + IN_FLIGHT_BLOCKS),
        "each payment took a block"
    );
    assert!(
        mesh.height(number) <= Height(at.0 + IN_FLIGHT_BLOCKS),
        "it writes nothing"
    );
    let status = mesh.status(number).unwrap();
    assert!(
        status.leader != Some(NodeId(u64::from(number))),
        "the node is not the leader"
    );
    assert!(
        status
            .not_ready
            .iter()
            .any(|reason| reason.contains("read-only")),
        "{:?}",
        status.not_ready
    );
    assert!(
        mesh.api(number)
            .text("/metrics")
            .unwrap()
            .contains("\nmesh30k_disk_read_only 1\n")
    );

    // The node can be restarted in this state and stays read-only.
    assert!(
        mesh.stop(number),
        "the node exits on request:\n{}",
        mesh.log(number)
    );
    mesh.restart(number);
    wait_until("it is read-only again", NOTICED_MAX, || {
        is(mesh, number, "read-only")
    });
    mesh.pay(other);
    assert!(
        mesh.height(number) <= Height(at.0 + IN_FLIGHT_BLOCKS),
        "it writes nothing"
    );

    disk.make_room();
    wait_until("it goes on", NOTICED_MAX, || is(mesh, number, "writable"));
    mesh.wait_caught_up(number, other);
    mesh.pay(number);
}

fn state(mesh: &TestMesh, number: u32) -> Result<String, String> {
    mesh.status(number)
        .map(|status| status.disk.state)
        .map_err(|error| error.to_string())
}

pub(crate) fn is(mesh: &TestMesh, number: u32, wanted: &str) -> Result<(), String> {
    let found = state(mesh, number)?;
    if found == wanted { Ok(()) } else { Err(found) }
}

/// Submits a payment and returns the node's error response.
fn refusal(mesh: &TestMesh, number: u32) -> Problem {
    let wallet = mesh.wallet("alice", number);
    let transfer = Transfer {
        to: mesh.account("bob"),
        amount: Uftns(1),
        memo: String::new(),
    };
    let signed = wallet
        .sign(
            wallet.row().unwrap().next_nonce,
            Operation::Transfer(transfer),
        )
        .unwrap();
    match wallet.submit(&signed) {
        Err(WalletError::Client(ClientError::Refused(problem))) => {
            assert_eq!(problem.status, 503, "{}", problem.detail);
            problem
        }
        other => panic!("a node without room took a payment: {other:?}"),
    }
}

mod timing {
    use mesh30k_tests::speed::assert_within;

    use super::*;

    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn stopped_leader_transfers_leadership_without_election_timeout() {
        let mut mesh = TestMesh::start(5, 4, 20);
        assert_within("leadership transfer", TRANSFER_MAX, || {
            transfer_leadership(&mut mesh)
        });
    }
}
