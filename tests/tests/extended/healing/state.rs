//! An agent's state survives a crash, a freeze, bit flips and a lost disk.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_api::agents::CheckpointRow;
use mesh30k_api::heal::{HealCommand, HealReport};
use mesh30k_ledger::types::Scope;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use rustix::process::Signal;

use super::procedures::{AFTER_A_FREEZE, DAILY_CHECK, follow};
use super::{
    WAIT_MAX, ask, attach_counter, block, heal, living, only_counter, paste, saying, shell_at,
    signal,
};

/// The agent's host. It is a validator and a voter of the only sector.
const HOST: u32 = 2;

#[test]
fn agent_state_survives_crash_corruption_and_disk_loss() {
    let mut mesh = TestMesh::start(4, 4, 16);
    let there = shell_at(&mesh, 1);
    let here = shell_at(&mesh, HOST);
    let _counter = attach_counter(&here);
    assert_eq!(ask(&mesh, HOST, "counter"), "1");
    paste(&here, block("node backup --config"));
    signal(only_counter(&here), Signal::KILL);
    assert_eq!(ask(&mesh, HOST, "counter"), "2");
    program_keeps_state_and_exits_on_hangup(&mesh, &here);

    there.run_ok("freeze --scope sector:0 --reason drill");
    wait_until("the freeze has it saved", WAIT_MAX, || {
        match here.run_ok("node logs --json") {
            journal if journal.contains("checkpoint saved") => Ok(()),
            journal => Err(journal),
        }
    });
    let [own, copy, _] = files(&mesh, &here);
    let before = flip(&copy);
    flip(&own);
    let refused = there.run(&["doctor", "--fix", "global", "--key", "alice"]);
    assert!(
        refused.code == Some(4) && refused.stderr.contains("not an operator key"),
        "{refused:?}"
    );
    let reports = heal([&here, &there], "global");
    assert_eq!(saying(&reports, "damaged file rewritten"), 1, "{reports:?}");
    assert_ne!(fs::read(&copy).unwrap(), before, "{reports:?}");
    let order = mesh
        .wallet("operator", 1)
        .order(HealCommand {
            scope: Scope::Global,
            nonce: 0,
        })
        .unwrap();
    let give = |number| mesh.api(number).post::<_, HealReport>("/v1/heal", &order);
    give(HOST).unwrap();
    let replayed = [give(1).unwrap()];
    assert!(saying(&replayed, "already executed") > 0, "{replayed:?}");
    follow(&there, AFTER_A_FREEZE, |_| ());
    follow(&there, DAILY_CHECK, |_| ());

    lost_disk_is_restored(&mut mesh, &here, &there);
}

fn program_keeps_state_and_exits_on_hangup(mesh: &TestMesh, here: &Shell) {
    for expected in ["I", "II"] {
        let tally = here.paste("tally", &format!("exec {}", block("attach tally")));
        assert_eq!(ask(mesh, HOST, "tally"), expected);
        assert_eq!(tally.interrupt().code, Some(0));
    }
    here.run_ok("agent detach --delete-state tally");
    // Reset SIGHUP, because the test runner may ignore it (as under `nohup`).
    let script = "exec env --default-signal=HUP mesh30k agent attach tally --allow anyone -- sh -c 'test ! -s \
        $MESH30K_WORK_STATE || exit; sleep 99 & echo $$ $! > sleepers; wait'";
    let sleepers = |count: usize| match living(here, "sleepers") {
        pids if pids.len() == count => Ok(()),
        pids => Err(format!("{pids:?}")),
    };
    let attached = here.paste("tally", script);
    wait_until(
        "it works, without the state that was forgotten",
        WAIT_MAX,
        || sleepers(2),
    );
    attached.signal(Signal::HUP);
    assert!(attached.ended().stdout.contains("is detached"));
    wait_until(
        "its program has ended, and what that forked",
        WAIT_MAX,
        || sleepers(0),
    );
}

fn lost_disk_is_restored(mesh: &mut TestMesh, here: &Shell, there: &Shell) {
    let refuses = |backup: &str, words: &str| {
        let answer = here.run(&["node", "restore", backup, "--dir", "restored"]);
        assert!(
            answer.stderr.contains(words) && !here.home().join("restored").exists(),
            "{answer:?}"
        );
    };
    refuses("node.backup", "is still running");
    fs::copy(here.home().join("node.backup"), here.home().join("rotten")).unwrap();
    flip(&here.home().join("rotten"));
    refuses("rotten", "is damaged");

    let last: u32 = ask(mesh, HOST, "counter").parse().unwrap();
    paste(there, "mesh30k doctor --fix global");
    let [_, copy, _] = files(mesh, here);
    mesh.kill(HOST);
    flip(&copy);
    fs::remove_dir_all(&mesh.node(HOST).data_dir).unwrap();
    let reports = heal([there], "global --dry-run");
    assert_eq!(
        saying(&reports, &format!("node:{HOST} not responding")),
        1,
        "{reports:?}"
    );

    paste(here, &format!("{} --keep all", block("node restore")));
    fs::rename(here.home().join("restored"), &mesh.node(HOST).data_dir).unwrap();
    mesh.restart(HOST);
    assert_eq!(
        ask(mesh, HOST, "counter"),
        (last + 1).to_string(),
        "the backup has 1"
    );
    only_counter(here);
    assert!(
        !mesh.node(HOST).data_dir.join("signlog").exists(),
        "a restored validator is to sign nothing"
    );
    // The node is a sector voter, so it learns about leases only from its own Raft log.
    paste(here, "mesh30k doctor --fix global");
    mesh.pay(HOST);
}

/// Returns the paths of the counter agent's checkpoint and of its two replicas.
fn files(mesh: &TestMesh, here: &Shell) -> [PathBuf; 3] {
    wait_until("it has two copies", WAIT_MAX, || {
        let listed = paste(here, &format!("{} --json", block("agent checkpoints")));
        let rows: Vec<CheckpointRow> = serde_json::from_str(&listed).unwrap();
        let [one, other] = rows[0].copies[..] else {
            return Err(listed);
        };
        let places = [
            (HOST, "own"),
            (mesh.number_of(one), "held"),
            (mesh.number_of(other), "held"),
        ];
        Ok(places.map(|(node, folder)| {
            mesh.node(node)
                .data_dir
                .join(format!("checkpoints/{folder}/{}", rows[0].agent))
        }))
    })
}

/// Flips one bit of a file and returns the new contents.
fn flip(path: &Path) -> Vec<u8> {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, &bytes).unwrap();
    bytes
}
