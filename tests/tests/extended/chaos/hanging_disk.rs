//! Hanging disk: the node still answers, and applies and passes on a freeze.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// A data directory on its own file system, which is unmounted when dropped.
struct LoopDisk(PathBuf);

impl LoopDisk {
    /// Runs a script in which `$0` is the directory.
    fn run(&self, script: &str) -> bool {
        let status = Command::new("sh")
            .args(["-c", script])
            .arg(&self.0)
            .status();
        status.is_ok_and(|status| status.success())
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        self.run("mountpoint -q $0 && fsfreeze --unfreeze $0; umount -l $0");
    }
}

fn wait_for_freezes(mesh: &TestMesh, expected: impl Fn(&[bool]) -> bool) {
    wait_until("both nodes show the freezes", OUTCOME_TIMEOUT, || {
        for number in [1, 2] {
            let freezes = mesh.status(number).unwrap().freezes;
            let recorded: Vec<bool> = freezes.iter().map(|freeze| freeze.recorded).collect();
            if !expected(&recorded) {
                return Err(format!("node {number}: {freezes:?}"));
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs a loop device: make soak"]
fn validator_and_observer_freeze_the_mesh_while_their_disk_hangs() {
    for number in [1, 2] {
        let mut mesh = TestMesh::start(2, 1, 4);
        mesh.stop(number);
        let disk = LoopDisk(mesh.node(number).data_dir.clone());
        assert!(disk.run("mkfs.ext4 -q -d $0 $0.image 4G && mount -o loop $0.image $0"));
        assert!(disk.run("chmod 700 $0 && rmdir $0/lost+found"));
        mesh.restart(number);
        mesh.wait_caught_up(number, mesh.others(number)[0]);
        mesh.pay(number);
        // Let the nodes join each other's gossip.
        std::thread::sleep(Duration::from_secs(10));

        // The first freeze causes writes, which the second finds hanging.
        assert!(disk.run("fsfreeze --freeze $0"));
        let operator = Requester::at(&mesh, number);
        operator.ok("freeze --scope sector:0 --reason first");
        operator.ok("freeze --reason second");
        wait_for_freezes(&mesh, |recorded| recorded.len() == 2);

        assert!(disk.run("fsfreeze --unfreeze $0"));
        wait_for_freezes(&mesh, |recorded| recorded == [true, true]);
    }
}
