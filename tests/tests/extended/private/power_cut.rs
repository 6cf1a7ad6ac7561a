//! All members lose power in the middle of a write. They must return unaided, with everything that
//! they have acknowledged.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::member::{MESH, Member};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;
use tempfile::TempDir;

const SECTOR_BYTES: usize = 512;
const CUTS: usize = 3;
/// Sends `EXT4_IOC_SHUTDOWN`, with the flag that writes neither data nor the journal.
const SHUT_DOWN: &str = "mountpoint -q disk && python3 -c \"import fcntl, os, struct; \
    fcntl.ioctl(os.open('disk', os.O_RDONLY), 0x8004587D, struct.pack('I', 2))\"";

/// An ext4 file system in an image file.
struct Disk(TempDir);

impl Disk {
    fn new() -> Self {
        let disk = Self(tempfile::tempdir().unwrap());
        let is_mounted =
            disk.run("mkdir disk && mkfs.ext4 -q image 4G && mount -o loop image disk");
        assert!(is_mounted, "this test needs root and a loop device");
        disk
    }

    fn run(&self, script: &str) -> bool {
        let status = Command::new("sh")
            .args(["-c", script])
            .current_dir(&self.0)
            .status();
        status.is_ok_and(|status| status.success())
    }

    fn member(&self, name: &'static str) -> Member {
        let member = Member::new(name);
        assert!(self.run(&format!("mkdir disk/{name} && sync -f disk")));
        symlink(
            self.0.path().join("disk").join(name),
            member.shell.home().join("data"),
        )
        .unwrap();
        member
    }

    /// Kills the members, and discards all that they have not synced.
    fn cut_power(&self, members: &mut [Member]) {
        for member in &*members {
            member.node.as_ref().unwrap().signal(Signal::STOP);
        }
        assert!(self.run(&format!("echo lost >disk/unsynced && {SHUT_DOWN}")));
        for member in members {
            member.node = None;
        }
    }

    fn power_on(&self) {
        wait_until("the disk is free", OUTCOME_TIMEOUT, || {
            self.run("umount disk")
                .then_some(())
                .ok_or_else(|| "it is in use".to_owned())
        });
        assert!(self.run("mount -o loop image disk && test ! -s disk/unsynced"));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.run("umount --lazy disk");
    }
}

/// Ends the write-ahead log and the manifest of both databases with a record of which only the first
/// sector has arrived.
fn tear_logs(data_dir: &Path) {
    for database in ["db", "store"].map(|name| data_dir.join(name)) {
        let manifest = fs::read_to_string(database.join("CURRENT")).unwrap();
        for log in [newest_log(&database), database.join(manifest.trim_end())] {
            let mut bytes = fs::read(&log).unwrap();
            // A checksum, a length of two sectors, and the type of a whole record.
            bytes.extend([1, 2, 3, 4, 0, 4, 1]);
            let end = bytes.len() + 2 * SECTOR_BYTES;
            bytes.resize(bytes.len().next_multiple_of(SECTOR_BYTES), 7);
            bytes.resize(end, 0);
            fs::write(log, bytes).unwrap();
        }
    }
}

fn newest_log(database: &Path) -> PathBuf {
    let files = database.read_dir().unwrap().map(|it| it.unwrap().path());
    files
        .filter(|file| file.extension().is_some_and(|it| it == "log"))
        .max()
        .unwrap()
}

#[track_caller]
fn assert_kept(member: &Member, titles: &[String]) {
    member.wait_ready();
    for title in titles {
        member.prints("gov list --json", title);
    }
    let losses = fs::read_to_string(member.dir().join("losses.txt"));
    assert!(losses.is_err(), "{losses:?}");
}

#[test]
fn torn_tails_lose_nothing() {
    let mut ana = Member::init("ana");
    ana.shell.run_ok("gov propose text acknowledged");
    ana.node = None;
    tear_logs(&ana.dir());
    ana.resume();
    assert_kept(&ana, &["acknowledged".to_owned()]);
    ana.invite("");
}

#[test]
#[ignore = "needs a loop device, and restarts a mesh three times: make soak"]
fn three_validators_survive_power_cuts_with_torn_tails() {
    let disk = Disk::new();
    let mut members = ["ana", "ben", "cleo"].map(|name| disk.member(name));
    let [ana, others @ ..] = &mut members;
    ana.start("init", MESH);
    ana.wait_ready();
    for member in others {
        member.start("join", &ana.invite(""));
        member.wait_ready();
    }
    ana.wait_validators(3);
    let shell = Shell::new(ana.shell.home());

    let mut titles = Vec::new();
    for cut in 0..CUTS {
        let text = format!("cut-{cut}");
        let task = shell.run_ok(&format!(
            "run toolbox.wasm --detach --remote --text {text} -- cat"
        ));
        let has_power = AtomicBool::new(true);
        thread::scope(|scope| {
            // Other writes are in flight when the power fails.
            scope.spawn(|| {
                while has_power.load(Ordering::Relaxed) {
                    if shell.run(&["invite"]).code != Some(0) {
                        break;
                    }
                }
            });
            let proposed = members[1].shell.run(&["gov", "propose", "text", &text]);
            has_power.store(false, Ordering::Relaxed);
            disk.cut_power(&mut members);
            assert_eq!(proposed.code, Some(0), "{proposed:?}");
        });
        titles.push(text.clone());

        disk.power_on();
        for member in &mut members {
            tear_logs(&member.dir());
            member.resume();
        }
        for member in &members {
            assert_kept(member, &titles);
        }
        assert_eq!(shell.run_ok(&format!("task wait {}", task.trim())), text);
        members[0].invite("");
    }
}
