//! A job with `--checkpoint` continues after each kind of interruption, and never from a torn save.

use std::net::UdpSocket;
use std::time::Duration;

use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, read, start, started, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;

/// Each run saves its number in another way. The fourth one then begins a save that it never
/// finishes.
const JOB: &str = r#"set -e
run=$(($(cat ckpt/latest 2>/dev/null || echo 0) + 1))
save() { mkdir -p ckpt; echo $run >ckpt/state; ln -sf state ckpt/latest; }
echo $run >>runs.log
case $run in
1) rm todo; touch -d 2020-01-01 old; trap 'save; exit 0' TERM; echo "run 1" ;;
2) exec 3>ckpt/state; echo "run 2"; sleep 2; echo 2 >&3; exec 3>&- ;;
3) mkfifo ~/never; (read line <~/never) & worker=$!
   trap 'sleep 0.2; kill -0 $worker; save; exit 1' TERM; echo "run 3" ;;
4) exec 4>>runs.log; echo "run 4"; save; until [ -e "$1/tear" ]; do sleep 0.1; done
   exec 3>ckpt/state; echo 7 >&3; sleep 2; echo torn ;;
*) [ ! -e todo ]; echo "run $run in $(date -r old +%Y)"; exit 0 ;;
esac
sleep 1000 & wait"#;

#[test]
fn job_continues_after_a_drain_a_restart_a_retry_and_a_kill() {
    let signals = tempfile::tempdir().unwrap();
    let signals_dir = signals.path().display();
    let mut ana = started("ana", "init", "lab");
    let mut ben = joined(
        &ana,
        "ben",
        &format!("--native-jobs all --set native.paths={signals_dir}"),
    );
    write(&ana, "job.sh", JOB);
    write(&ana, "todo", "");
    exits(
        &ana,
        2,
        "mesh30k run --checkpoint ../ckpt -- true",
        &["below the job's working directory"],
    );
    let options = "--project --host ben --checkpoint ckpt/ --checkpoint-interval 1s --detach";
    let id = ok(
        &ana,
        &format!("mesh30k run {options} -- sh job.sh {signals_dir}"),
    );
    let logs = format!("task logs {id}");

    wait_for(&ana, &logs, "run 1");
    assert_eq!(
        ok(&ana, &format!("mesh30k task files {id}")),
        "size path 0 B old 2 B runs.log"
    );
    assert_eq!(
        ok(
            &ana,
            &format!("mesh30k task files {id} --out ../look --keep-names; cat ../look/runs.log")
        ),
        "1"
    );
    let renamed = format!("mesh30k task files {id} --out ../safe; ls ../safe/old*");
    assert_eq!(ok(&ana, &renamed), "../safe/old.untrusted");
    ok(&ben, "mesh30k node drain --wait");
    assert_eq!(
        exits(
            &ana,
            0,
            &format!("mesh30k task files {id} ckpt/state"),
            &["last checkpoint"]
        )
        .stdout,
        "1\n"
    );
    stop(&mut ana, Signal::KILL);
    ok(&ben, "mesh30k node resume");
    restart(&mut ana);

    wait_for(&ana, &logs, "run 2");
    stop(&mut ben, Signal::TERM);
    restart(&mut ben);

    wait_for(&ana, &logs, "run 3");
    ok(&ana, &format!("mesh30k task cancel {id}"));
    wait_for(&ana, "task list", "cancelled");
    ok(&ana, &format!("mesh30k task retry --detach {id}"));

    wait_for(
        &ana,
        &format!("task files {id} --from-checkpoint ckpt/state"),
        "4",
    );
    std::fs::write(signals.path().join("tear"), "").unwrap();
    wait_for(&ana, &logs, "torn");
    stop(&mut ben, Signal::KILL);
    restart(&mut ben);

    let end = exits(
        &ana,
        0,
        &format!("mesh30k task wait {id} --out ../end --keep-names"),
        &["had not flushed: runs.log"],
    );
    assert_eq!(end.stdout, "run 1\nrun 2\nrun 3\nrun 4\nrun 5 in 2020\n");
    assert_eq!(
        [
            read(&ana, "../end/runs.log"),
            read(&ana, "../end/ckpt/latest")
        ],
        ["1\n2\n3\n4\n5\n", "4\n"]
    );
}

#[test]
fn failed_save_after_sigterm_does_not_replace_the_good_one() {
    let ana = started("ana", "init", "lab");
    for handler in [": >state; exit 1", "echo half >state; kill -9 $$"] {
        write(
            &ana,
            "job.sh",
            format!(
                "cat state && exit; echo good >state; trap '{handler}' TERM; echo ready >&2; sleep \
                 1000 & wait"
            ),
        );
        let id = ok(&ana, "mesh30k run --checkpoint state --detach -- sh job.sh");
        wait_for(&ana, &format!("task logs {id} 2>&1"), "ready");
        ok(&ana, &format!("mesh30k task cancel {id}"));
        wait_for(&ana, &format!("task show {id}"), "cancelled");
        assert_eq!(
            exits(
                &ana,
                0,
                &format!("mesh30k task retry {id}"),
                &["not restored"]
            )
            .stdout,
            "good\n"
        );
    }
    exits(
        &ana,
        1,
        "mesh30k run --checkpoint ckpt -- sh -c 'mkdir a; ln -s a ckpt; false'",
        &["cannot read ckpt"],
    );
}

#[test]
#[ignore = "needs root, installs PyTorch, and takes minutes: make soak"]
fn training_survives_ten_drains_and_ten_kills() {
    /// One interval of 3 s at ten steps a second, and the steps between two of the program's own
    /// saves.
    const KILL_LOSS_MAX: u32 = 30 + 5;
    let mut ana = started("ana", "init", "lab");
    let mut hosts = ["ben", "cleo", "dev"]
        .map(|name| joined(&ana, name, "--native-jobs all --set native.network=true"));
    let installed = start(
        &ana,
        "lab",
        concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/lab.sh"),
    )
    .ended_within(LONG);
    let python = format!("{}/bin/python", installed.stdout.trim());
    write(&ana, "train.py", include_str!("train.py"));
    let expected = start(&ana, "local", &format!("{python} train.py 0"))
        .ended_within(LONG)
        .stdout;
    assert_eq!(expected.trim().len(), 64);

    let mut witness = Witness {
        socket: UdpSocket::bind("127.0.0.1:0").unwrap(),
        run: String::new(),
        step: 0,
    };
    witness.socket.set_read_timeout(Some(LONG)).unwrap();
    let port = witness.socket.local_addr().unwrap().port();
    let options =
        "--project --remote --allow-network --checkpoint ckpt --checkpoint-interval 3s --detach";
    let id = ok(
        &ana,
        &format!("mesh30k run {options} -- {python} train.py {port}"),
    );
    witness.next_run();
    let mut drained: Option<usize> = None;
    for round in 0..20 {
        let index = hosts
            .iter()
            .position(|host| ok(host, "mesh30k node jobs").contains("running"))
            .unwrap();
        let is_drain = round % 2 == 0;
        // In these rounds, only the host has the last checkpoints.
        let is_submitter_off = round % 10 == 5;
        if is_submitter_off {
            stop(&mut ana, Signal::KILL);
        }
        witness.skip_steps(45 + round);
        let lost = if is_drain {
            // The previous host is still drained, so the job visits all three.
            ok(&hosts[index], "mesh30k node drain");
            let lost = witness.next_run();
            if let Some(previous) = drained.replace(index) {
                ok(&hosts[previous], "mesh30k node resume");
            }
            lost
        } else if round % 10 == 3 {
            // A failover. The host returns when its own checkpoint is out of date.
            stop(&mut hosts[index], Signal::KILL);
            let lost = witness.next_run();
            witness.skip_steps(40);
            restart(&mut hosts[index]);
            lost
        } else {
            stop(&mut hosts[index], Signal::KILL);
            if is_submitter_off {
                ana.resume();
            }
            restart(&mut hosts[index]);
            witness.next_run()
        };
        println!(
            "round {round}: a {} on {} lost {lost} steps",
            if is_drain { "drain" } else { "kill" },
            hosts[index].name
        );
        assert!(lost <= if is_drain { 1 } else { KILL_LOSS_MAX });
    }
    let result = start(&ana, "wait", &format!("mesh30k task wait {id}")).ended_within(LONG);
    assert_eq!(
        (result.code, &result.stdout),
        (Some(0), &expected),
        "{}",
        result.stderr
    );
}

const LONG: Duration = Duration::from_secs(600);

/// Receives the steps of a training directly from its program.
struct Witness {
    socket: UdpSocket,
    run: String,
    step: u32,
}

impl Witness {
    /// Waits for a step. If it is the first of a run, returns how many steps that run repeats.
    fn receive(&mut self) -> Option<u32> {
        let mut bytes = [0; 64];
        let length = self.socket.recv(&mut bytes).unwrap();
        let (run, step) = std::str::from_utf8(&bytes[..length])
            .unwrap()
            .split_once(' ')
            .unwrap();
        let previous = std::mem::replace(&mut self.step, step.parse().unwrap());
        (std::mem::replace(&mut self.run, run.to_owned()) != run).then(|| previous + 1 - self.step)
    }

    fn skip_steps(&mut self, count: u32) {
        for _ in 0..count {
            assert_eq!(
                self.receive(),
                None,
                "the job has started again without a cause"
            );
        }
    }

    fn next_run(&mut self) -> u32 {
        std::iter::repeat_with(|| self.receive())
            .flatten()
            .next()
            .unwrap()
    }
}

#[track_caller]
pub(super) fn wait_for(user: &Member, command: &str, words: &str) {
    wait_until(words, OUTCOME_TIMEOUT, || {
        let output = start(user, "poll", &format!("mesh30k {command}")).ended();
        if output.stdout.contains(words) {
            Ok(())
        } else {
            Err(format!("{output:?}"))
        }
    });
}

fn stop(member: &mut Member, signal: Signal) {
    let node = member.node.take().unwrap();
    node.signal(signal);
    node.ended();
}

fn restart(member: &mut Member) {
    member.resume();
    member.wait_ready();
}
