//! This version reads what each release has stored, and leaves the data of later versions alone.
//!
//! `tests/fixtures/generate-homes.sh` records the private meshes, and is the source of the expected
//! values. [`network`] checks the public networks.

mod network;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use mesh30k_home::keys::keystore::{KeyName, Keystore, Passphrase};
use mesh30k_membership::private::InvitationToken;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::member::{MESH, Member};

/// Returns the archive with this name of each release.
fn fixtures(name: &str) -> Vec<PathBuf> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fixtures")
        .read_dir()
        .unwrap();
    let archives = releases.map(|release| release.unwrap().path().join(name));
    let archives: Vec<PathBuf> = archives.filter(|archive| archive.exists()).collect();
    assert!(
        !archives.is_empty(),
        "there is no {name}; see tests/fixtures/README.md"
    );
    archives
}

/// Returns a machine with new ports, and with the home directory that the member had in the
/// fixture.
fn unpack(archive: &Path, name: &'static str) -> Member {
    println!("{name} of {}", archive.display());
    let member = Member::new(name);
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "--strip-components=1", "-xzf"])
        .arg(archive)
        .arg(name);
    assert!(
        tar.current_dir(member.shell.home())
            .status()
            .unwrap()
            .success()
    );
    member
}

fn start(member: &mut Member, flags: &str) {
    let arguments = format!("--dir {} {flags}", member.dir().display());
    member.start("join", &arguments);
    member.wait_ready();
}

/// Returns a value that the generator has saved, such as the id of a task.
fn saved(founder: &Member, name: &str) -> String {
    fs::read_to_string(founder.shell.home().join(format!("{name}.txt")))
        .unwrap()
        .trim()
        .to_owned()
}

/// Checks what the founder has both in its data directory and in its backup.
fn check_founder(ana: &Member) {
    assert_eq!(
        ana.shell
            .run_ok(&format!("task result {}", saved(ana, "local"))),
        "I"
    );
    assert_eq!(
        ana.shell
            .run_ok(&format!("node blob get {}", saved(ana, "blob"))),
        "stored"
    );
    assert_eq!(ana.shell.run_ok("plan result copy").trim(), "copy.txt");
    ana.prints("plan logs copy", "file.write ended");
    ana.prints("plan show copy", "file.write");
    ana.prints("chat transcript notes", "user: remembered tally: II");
    // The token is valid, and the agent has its state.
    let guest = Shell::new(ana.shell.home()).with("MESH30K_API_TOKEN", &saved(ana, "token"));
    assert_eq!(
        guest.run_ok(&format!(
            "--api http://127.0.0.1:{} run tally --text again",
            ana.api_port
        )),
        "III"
    );
    // The ledger accepts a transaction.
    ana.invite("");
    check_nothing_was_repaired(ana, &ana.dir());
}

/// A repair must not hide that a file was unreadable.
fn check_nothing_was_repaired(member: &Member, dir: &Path) {
    assert!(!dir.join("losses.txt").exists());
    let said = member.node.as_ref().unwrap().said();
    assert!(
        !said.contains("damaged") && !said.contains("Warning:"),
        "{said}"
    );
}

#[test]
fn members_of_each_release_keep_their_data_and_finish_a_queued_task() {
    for archive in fixtures("homes.tar.gz") {
        let mut ana = unpack(&archive, "ana");
        let mut ben = unpack(&archive, "ben");
        start(&mut ana, "");
        let queued = saved(&ana, "queued");
        ana.prints("task list --state queued", &queued[..8]);
        let identity: serde_json::Value =
            serde_json::from_str(&ana.shell.run_ok("node identity --json")).unwrap();
        let peer = identity["peer"].as_str().unwrap();
        start(
            &mut ben,
            &format!(
                "--set network.bootstrap=/ip4/127.0.0.1/tcp/{}/p2p/{peer}",
                ana.p2p_port
            ),
        );
        assert_eq!(ana.shell.run_ok(&format!("task wait {queued}")), "QUEUED");
        assert_eq!(
            ana.shell
                .run_ok(&format!("task result {}", saved(&ana, "remote"))),
            "finished"
        );
        check_founder(&ana);
        check_nothing_was_repaired(&ben, &ben.dir());
        ana.add("cat").prints("mesh member list", "ben");
    }
}

#[test]
fn backup_and_other_files_of_each_release_are_readable() {
    for archive in fixtures("homes.tar.gz") {
        let mut ana = unpack(&archive, "ana");
        let invitation: InvitationToken = saved(&ana, "invitation").parse().unwrap();
        assert_eq!(invitation.context.chain.as_str(), MESH);

        ana.prints("wallet key list", "watch-only 3b6a27bcceb6a42d");
        let keystore = Keystore::new(ana.dir().with_file_name("keys"));
        let alice: KeyName = "alice".parse().unwrap();
        keystore
            .unlock(&alice, &Passphrase::new(saved(&ana, "passphrase")).unwrap())
            .unwrap();

        ana.shell
            .run_ok("node init --network data/mesh30k/lab/network.json --dir imported");
        ana.shell.run_ok("node import ledger.jsonl --dir imported");

        fs::remove_dir_all(ana.dir()).unwrap();
        ana.shell.run_ok(
            "node restore ana.backup --passphrase-file passphrase.txt --only-member --keep all",
        );
        start(&mut ana, "");
        check_founder(&ana);
    }
}

/// An update stops the node with the new binary, before any start has migrated the directory.
#[test]
fn stop_accepts_the_directory_of_each_release() {
    for (name, founder, mesh) in [
        ("homes.tar.gz", "ana", MESH),
        ("network.tar.gz", "fay", "harbour-testnet"),
    ] {
        for archive in fixtures(name) {
            let command = format!("node stop --dir data/mesh30k/{mesh}");
            unpack(&archive, founder).shell.run_ok(&command);
        }
    }
}

#[test]
fn newer_directory_is_refused_and_not_repaired() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("node");
    fs::create_dir_all(dir.join("spare.d")).unwrap();
    // This version would reject the settings, and would set the token aside as damaged.
    fs::create_dir(dir.join("attached")).unwrap();
    for (name, text) in [
        ("mesh30k-format-999", ""),
        ("node.toml", "new = 1"),
        ("attached/owner.token", "not JSON"),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
    for command in [
        "join --if-own --dir node",
        "init lab --dir node",
        "node run --config node/node.toml",
        "node backup --out backup --dir node",
        "node export --out ledger --dir node",
        "node recover --yes --dir node",
        "node config set agents.count 1 --dir node",
    ] {
        let refused = Shell::new(home.path()).run(&Vec::from_iter(command.split(' ')));
        // systemd does not restart a service that exits with code 4.
        let is_explained =
            unwrapped(&refused.stderr).contains("has data format 999, but this program supports");
        assert!(
            refused.code == Some(4) && is_explained,
            "{command}: {refused:?}"
        );
        assert_eq!(dir.read_dir().unwrap().count(), 4, "{command}");
        assert!(dir.join("attached/owner.token").exists(), "{command}");
    }
}
