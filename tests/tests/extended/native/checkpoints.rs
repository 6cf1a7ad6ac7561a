//! A job with `--checkpoint` continues after each kind of interruption, and never from a torn save.

use std::net::UdpSocket;
use std::time::Duration;

use mesh30k_tests::cli::{MESH_FAILED, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, read, start, started, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

/// Each run saves its number in another way. The fourth one then begins a save that it never
/// finishes.
const JOB: &str = r#"set -e
run=$(($(cat ckpt/latest 2>/dev/null || echo 0) + 1))
save() { mkdir -p ckpt; echo $run >ckpt/state; ln -sf state ckpt/latest; }
echo $run | tee -a runs.log >>~/.runs
case $run in
1) rm todo; touch -d 2020-01-01 old; trap 'save; exit 0' TERM; echo "run 1" ;;
2) exec 3>ckpt/state; echo "run 2"; sleep 2; echo 2 >&3; exec 3>&- ;;
3) mkfifo ~/never; (read line <~/never) & worker=$!
   trap 'sleep 0.2; kill -0 $worker; save; exit 143' TERM; echo "run 3" ;;
4) exec 4>>runs.log; echo "run 4"; save; until [ -e "$1/tear" ]; do sleep 0.1; done
   exec 3>ckpt/state; echo 7 >&3; sleep 2; echo torn ;;
*) [ ! -e todo ]; cmp runs.log ~/.runs; echo "run $run in $(date -r old +%Y)"; exit 0 ;;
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
        &format!(
            "mesh30k run {options} --send todo --leave-out {signals_dir} -- sh job.sh {signals_dir}"
        ),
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
    assert_eq!(ok(&ana, &renamed), "../safe/old");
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

/// Saves two files in one of several ways. A second run prints what it finds.
const SAVER: &str = r#"
cat ckpt/* 2>/dev/null && exit
in_place() { mkdir -p ckpt; echo $1 >ckpt/a; echo $1 >ckpt/b; }
one_by_one() { mkdir -p ckpt; for name in a b; do echo $1 >new; mv new ckpt/$name; done; }
renamed() { mkdir new; echo $1 >new/a; echo $1 >new/b; rm -rf ckpt; mv new ckpt; }
marked() { rm -f ckpt/COMPLETE; in_place $1; touch ckpt/COMPLETE; }
eval "$1"
echo ready >&2
sleep 1000 & wait"#;

#[test]
fn only_exact_rules_confirm_a_checkpoint() {
    let ana = started("ana", "init", "lab");
    write(&ana, "job.sh", SAVER);
    let cases = [
        ("renamed 1", true),
        ("marked 1", true),
        (r#"trap "in_place 1; exit 0" TERM"#, true),
        ("mkdir ckpt; (echo 1; echo 1) >ckpt/a", true),
        (r#"trap "in_place 1; exit 3" TERM"#, false),
        (r#"in_place 1; trap "exit 0" TERM"#, false),
        ("one_by_one 1", false),
    ];
    for (script, is_confirmed) in cases {
        let submit = format!("mesh30k run --checkpoint ckpt --detach -- sh job.sh '{script}'");
        let id = ok(&ana, &submit);
        wait_for(&ana, &format!("task logs {id} 2>&1"), "ready");
        ok(&ana, &format!("mesh30k task cancel {id}"));
        wait_for(&ana, &format!("task show {id}"), "cancelled");

        let mut retry = format!("mesh30k task retry {id}");
        if !is_confirmed {
            retry = advice(&exits(&ana, MESH_FAILED, &retry, &["unconfirmed"]).stderr);
        }
        assert_eq!(ok(&ana, &retry), "1 1", "{script}");
    }
}

/// Returns the command with which a message offers to continue.
fn advice(stderr: &str) -> String {
    let text = unwrapped(stderr);
    let command = text.split('`').find(|it| it.ends_with("checkpoint last"));
    command.unwrap().to_owned()
}

#[test]
fn long_pause_within_a_save_is_harmless_with_a_marker_and_stops_the_part_without() {
    let signals = tempfile::tempdir().unwrap();
    let dir = signals.path().display();
    let ana = started("ana", "init", &format!("lab --set native.paths={dir}"));
    write(&ana, "job.sh", SAVER);

    for save in ["marked", "in_place"] {
        let script = format!(
            "{save} 1; until [ -e {dir}/{save} ]; do sleep 0.1; done; rm -f ckpt/COMPLETE; \
             echo 2 >ckpt/a; sleep 3; [ {save} = in_place ] || exit 1"
        );
        let options = "--checkpoint ckpt --checkpoint-interval 1s --detach";
        let id = ok(
            &ana,
            &format!("mesh30k run {options} -- sh job.sh '{script}'"),
        );
        let copy = format!("task files {id} --from-checkpoint");
        let wait = format!("mesh30k task wait {id}");
        let retry = format!("mesh30k task retry --failed {id}");
        wait_for(&ana, &format!("{copy} ckpt/b"), "1");
        ok(&ana, &format!("touch {dir}/{save}"));

        if save == "marked" {
            exits(&ana, 1, &wait, &[]);
            assert_eq!(ok(&ana, &retry), "1 1");
        } else {
            wait_for(&ana, &format!("{copy} ckpt/a"), "2");
            ok(&ana, "mesh30k node drain --wait && mesh30k node resume");
            let stopped = exits(&ana, MESH_FAILED, &wait, &["unconfirmed"]);
            let retry = advice(&stopped.stderr).replace("last", "previous");
            assert_eq!(ok(&ana, &retry), "1 1");
        }
    }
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
    let mut training = Training::start(&ana, 1_500, "3s");
    let witness = &mut training.witness;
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
    training.check_weights(&ana);
}

/// The owner's program takes the job's only core for three quarters of the time.
/// It spares the seconds in which PyTorch starts.
#[test]
#[ignore = "needs root, installs PyTorch, and takes minutes: make soak"]
fn training_survives_twenty_kills_on_a_busy_host() {
    const OWNER: &str = "while :; do timeout 0.9 sh -c 'while :; do :; done'; sleep 0.3; done";
    let ana = started("ana", "init", "lab");
    // Whatever this thread starts from now on inherits the core.
    let mut core = CpuSet::new();
    core.set(sched_getcpu());
    sched_setaffinity(None, &core).unwrap();
    let mut ben = joined(&ana, "ben", "--native-jobs all --set native.network=true");

    let mut training = Training::start(&ana, 500, "1s");
    let witness = &mut training.witness;
    witness.next_run();
    let copied = format!("task files {} --from-checkpoint", training.id);
    wait_for(&ana, &copied, "state.pt");
    for round in 0..20 {
        let owner = start(&ben, "owner", OWNER);
        witness.skip_steps(14 + round % 5);
        stop(&mut ben, Signal::KILL);
        drop(owner);
        restart(&mut ben);
        let lost = witness.next_run();
        println!("round {round}: lost {lost} steps, now at {}", witness.step);
    }
    assert!(witness.step > 100, "the checkpoints have saved little work");
    training.check_weights(&ana);
}

const LONG: Duration = Duration::from_secs(600);

/// A run of `train.py` on another member.
struct Training {
    id: String,
    witness: Witness,
    /// What an uninterrupted run prints.
    expected: String,
}

impl Training {
    fn start(user: &Member, steps: u32, interval: &str) -> Self {
        let install = concat!(env!("CARGO_MANIFEST_DIR"), "/../.tools/lab.sh");
        let installed = start(user, "lab", install).ended_within(LONG);
        let train = format!("{}/bin/python train.py {steps}", installed.stdout.trim());
        write(user, "train.py", include_str!("train.py"));
        let local = start(user, "local", &format!("{train} 0")).ended_within(LONG);
        assert_eq!(local.stdout.trim().len(), 64);

        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(LONG)).unwrap();
        let port = socket.local_addr().unwrap().port();
        let options = "--project --remote --allow-network --detach --checkpoint ckpt";
        let submit =
            format!("mesh30k run {options} --checkpoint-interval {interval} -- {train} {port}");
        Self {
            id: ok(user, &submit),
            witness: Witness {
                socket,
                run: String::new(),
                step: 0,
            },
            expected: local.stdout,
        }
    }

    fn check_weights(&self, user: &Member) {
        let wait = format!("mesh30k task wait {}", self.id);
        let result = start(user, "wait", &wait).ended_within(LONG);
        assert_eq!(
            (result.code, &result.stdout),
            (Some(0), &self.expected),
            "{}",
            result.stderr
        );
    }
}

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

pub(super) fn stop(member: &mut Member, signal: Signal) {
    let node = member.node.take().unwrap();
    node.signal(signal);
    node.ended();
}

pub(super) fn restart(member: &mut Member) {
    member.resume();
    member.wait_ready();
}
