//! Members under load are drained and restarted in turn, and the mesh is frozen and thawed. No job
//! runs twice.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Duration;

use mesh30k_tests::member::Member;
use mesh30k_tests::native::{joined, ok, start, started, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;

const HOST_FLAGS: &str = "--native-jobs all --set native.network=true";
/// In each round, every member submits this many single tasks, and one task with this many parts.
const JOBS: usize = 4;
const WAIT_MAX: Duration = Duration::from_secs(300);

#[test]
#[ignore = "restarts three members under load: make soak"]
fn drains_restarts_and_a_freeze_repeat_no_job() {
    let ana = started("ana", "init", &format!("lab {HOST_FLAGS}"));
    let [ben, cleo] = ["ben", "cleo"].map(|name| joined(&ana, name, HOST_FLAGS));
    let mut members = [ana, ben, cleo];
    for member in &members {
        member.wait_validators(3);
    }
    let mut load = Load::new();

    for (turn, signal) in [Signal::TERM, Signal::KILL, Signal::INT]
        .into_iter()
        .enumerate()
    {
        load.submit(&members);
        restart(&mut members[turn], signal);
    }
    members[0].wait_validators(3);
    load.submit(&members);
    ok(&members[0], "mesh30k freeze --reason drill");
    wait_until("a job is paused", OUTCOME_TIMEOUT, || {
        let jobs: String = members
            .iter()
            .map(|member| ok(member, "mesh30k node jobs"))
            .collect();
        if jobs.contains("paused") {
            Ok(())
        } else {
            Err(jobs)
        }
    });
    ok(&members[0], "mesh30k thaw --reason over");

    for (submitter, task) in &load.tasks {
        finishes(&members[*submitter], &format!("task wait {task}"));
    }
    load.read_log();
    assert_eq!(load.started, load.submitted);
}

fn restart(member: &mut Member, signal: Signal) {
    member.prints("node jobs", "running");
    finishes(member, "node drain --wait");
    let node = member.node.take().unwrap();
    node.signal(signal);
    let output = node.ended();
    assert!(!output.stderr.contains("Stopping the node"), "{output:?}");
    member.resume();
    member.wait_ready();
    ok(member, "mesh30k node resume");
}

#[track_caller]
fn finishes(member: &Member, command: &str) {
    let output = start(member, "wait", &format!("exec mesh30k {command}")).ended_within(WAIT_MAX);
    assert_eq!(
        output.code,
        Some(0),
        "{}: {command}: {output:?}",
        member.name
    );
}

/// Jobs that send their names to a UDP socket when they start. So a run is seen even if its output
/// is discarded.
struct Load {
    log: UdpSocket,
    /// The index of each task's member, and its id.
    tasks: Vec<(usize, String)>,
    submitted: BTreeSet<String>,
    started: BTreeSet<String>,
}

impl Load {
    fn new() -> Self {
        let log = UdpSocket::bind("127.0.0.1:0").unwrap();
        log.set_nonblocking(true).unwrap();
        Self {
            log,
            tasks: Vec::new(),
            submitted: BTreeSet::new(),
            started: BTreeSet::new(),
        }
    }

    fn submit(&mut self, members: &[Member]) {
        self.read_log();
        let port = self.log.local_addr().unwrap().port();
        for (submitter, member) in members.iter().enumerate() {
            let batch = format!("{}-{}", member.name, self.tasks.len());
            let mut run = |flags: &str, name: &str| {
                let script = format!("printf {name} > /dev/udp/127.0.0.1/{port}; sleep 2");
                let task = ok(
                    member,
                    &format!("mesh30k run --allow-network --detach {flags} -- bash -c '{script}'"),
                );
                self.tasks.push((submitter, task));
            };
            for job in 0..JOBS {
                let name = format!("{batch}-task-{job}");
                run("", &name);
                write(member, &format!("inputs/{job}"), &name);
                self.submitted.extend([name, format!("{batch}-part-{job}")]);
            }
            run("--each inputs", &format!("{batch}-part-{{index}}"));
        }
    }

    fn read_log(&mut self) {
        let mut datagram = [0; 64];
        while let Ok(length) = self.log.recv(&mut datagram) {
            let name = String::from_utf8_lossy(&datagram[..length]);
            assert!(self.started.insert(name.to_string()), "{name} ran twice");
        }
    }
}
