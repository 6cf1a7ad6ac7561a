//! A job's stdin and stdout are streams. One that is cut never passes for a whole one.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::Command;

use mesh30k_api::tasks::{TaskState, TaskStatus};
use mesh30k_tests::cli::{Background, MESH_FAILED, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, path, read, start, started, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::{Pid, Signal, kill_process};

/// Repeats its input. Only after end-of-file does it print more, and succeed.
const ECHO: &str = "sh -c 'cat; echo whole'";

/// A `mesh30k run` whose stdin the test writes.
struct Piped {
    command: Background,
    stdin: File,
}

impl Piped {
    fn start(user: &Member, name: &str, arguments: &str) -> Self {
        write(user, &format!("{name}.pid"), "");
        let fifo = path(user, name);
        assert!(
            Command::new("mkfifo")
                .arg(&fifo)
                .status()
                .unwrap()
                .success()
        );

        // The shell's own stdin must differ, or the command leaves it for a loop.
        let script = format!(
            "exec 3<{name}; mesh30k run --name {name} {arguments} <&3 & echo $! >{name}.pid; wait $!"
        );
        Self {
            command: start(user, name, &script),
            stdin: File::options().write(true).open(fifo).unwrap(),
        }
    }

    /// Sends a line, and waits until it has come back.
    fn echo(&mut self, line: &str) {
        writeln!(self.stdin, "{line}").unwrap();
        self.command.wait_for(line);
    }
}

#[test]
fn stdin_and_stdout_stream_and_survive_failures() {
    let mut ana = started("ana", "init", "lab --native-jobs all");
    let mut ben = joined(&ana, "ben", "--native-jobs all");

    lines_come_back_one_by_one(&ana);
    job_may_end_before_its_input(&ana);
    killed_command_fails_its_task(&ana);
    retry_gets_the_whole_stream(&ana);
    output_crosses_the_network_once(&ana);
    second_attempt_gets_every_byte(&ana, &mut ben);
    restart_of_the_requester_cuts_the_stream(&mut ana);
}

fn lines_come_back_one_by_one(user: &Member) {
    for (name, place) in [("here", "--local"), ("there", "--remote")] {
        let job = "sh -c 'cat /dev/stdin; echo whole'";
        let mut piped = Piped::start(user, name, &format!("{place} -- {job}"));
        piped.echo("first");
        piped.echo("second");
        drop(piped.stdin);
        let output = piped.command.ended();
        assert_eq!(output.stdout, "first\nsecond\nwhole\n");
        assert_eq!(output.code, Some(0));
    }
}

fn job_may_end_before_its_input(user: &Member) {
    assert_eq!(ok(user, "yes | mesh30k run --remote -- head -n 2"), "y y");

    exits(
        user,
        1,
        "yes | mesh30k run --local --name early -- false",
        &[],
    );
    let retry = "mesh30k task retry --failed early";
    exits(user, MESH_FAILED, retry, &["ended before its piped stdin"]);
}

fn killed_command_fails_its_task(user: &Member) {
    let mut piped = Piped::start(user, "killed", &format!("--remote -- {ECHO}"));
    piped.echo("half");
    let pid = Pid::from_raw(read(user, "killed.pid").trim().parse().unwrap());
    kill_process(pid.unwrap(), Signal::KILL).unwrap();

    let task = ended_task(user, "killed");
    assert_eq!(task.state, TaskState::Failed);
    assert!(task.reason.unwrap().contains("its stdin was cut off"));
    let logs = ok(user, "mesh30k task logs killed");
    assert!(logs.ends_with("half"), "{logs}");
}

fn retry_gets_the_whole_stream(user: &Member) {
    let mut piped = Piped::start(user, "again", "--local -- sh -c 'cat; exit 3'");
    piped.echo("one");
    piped.echo("two");
    drop(piped.stdin);
    assert_eq!(piped.command.ended().code, Some(3));
    let retried = exits(user, 3, "mesh30k task retry --failed again", &[]);
    assert_eq!(retried.stdout, "one\ntwo\n");
}

fn output_crosses_the_network_once(user: &Member) {
    const BYTES: u64 = 6_000_000;
    let before = received_bytes(user);
    // The job ends only after its output has been printed, and returns a file too.
    let job = format!(
        "sh -c 'head -c {BYTES} /dev/urandom | tee out/copy | cksum >out/sum; \
        cat out/copy; rm out/copy; cat'"
    );
    let piped = Piped::start(
        user,
        "once",
        &format!("--remote --out saved >printed -- {job}"),
    );
    wait_until("the output is printed", OUTCOME_TIMEOUT, || {
        let printed = fs::metadata(path(user, "printed")).map_or(0, |it| it.len());
        (printed == BYTES)
            .then_some(())
            .ok_or(format!("{printed} bytes"))
    });
    drop(piped.stdin);
    assert_eq!(piped.command.ended().code, Some(0));

    let traffic = received_bytes(user) - before;
    assert!((BYTES..BYTES * 5 / 4).contains(&traffic), "{traffic}");
    let expected = unwrapped(&read(user, "saved/sum"));
    assert_eq!(ok(user, "cksum <printed"), expected);
    assert_eq!(
        ok(user, "mesh30k task result once --out again.d | cksum"),
        expected
    );
}

fn second_attempt_gets_every_byte(user: &Member, host: &mut Member) {
    let lines = |from: u32, to: u32| String::from_iter((from..to).map(|it| format!("{it}\n")));
    let mut piped = Piped::start(user, "moved", &format!("--remote -- {ECHO}"));
    piped.stdin.write_all(lines(0, 200_000).as_bytes()).unwrap();
    piped.echo("before");

    host.node = None;
    piped
        .stdin
        .write_all(lines(200_000, 300_000).as_bytes())
        .unwrap();
    host.resume();
    piped.echo("after");
    drop(piped.stdin);

    let output = piped.command.ended();
    let expected = lines(0, 200_000) + "before\n" + &lines(200_000, 300_000) + "after\nwhole\n";
    assert!(output.stdout == expected, "{}", output.stderr);
    assert!(output.stderr.contains("runs again"), "{}", output.stderr);
    assert_eq!(output.code, Some(0));
}

fn restart_of_the_requester_cuts_the_stream(user: &mut Member) {
    let mut piped = Piped::start(user, "restarted", &format!("--remote -- {ECHO}"));
    piped.echo("half");
    user.node = None;
    user.resume();
    drop(piped.stdin);

    let output = piped.command.ended();
    assert_eq!(output.stdout, "half\n");
    assert_eq!(output.code, Some(MESH_FAILED));
    let stderr = unwrapped(&output.stderr);
    assert!(stderr.contains("its stdin was cut off"), "{stderr}");
}

fn ended_task(user: &Member, name: &str) -> TaskStatus {
    let api = user.api();
    let mut tasks = api.tasks().unwrap().into_iter();
    let task = tasks.find(|task| task.name.as_deref() == Some(name));
    api.wait_task(&task.unwrap().id).unwrap()
}

fn received_bytes(member: &Member) -> u64 {
    let metrics = member.api().text("/metrics").unwrap();
    let values = metrics
        .lines()
        .filter(|line| line.starts_with("mesh30k_p2p_wire_bytes_in_total"))
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
    values.sum()
}
