//! Temporary members, started as a batch script starts them: one command line, one home, several on
//! one machine.

use std::fs;
use std::time::Duration;

use mesh30k_api::members::{MemberList, MemberRow};
use mesh30k_tests::cli::{Background, MESH_FAILED, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, exits, machine, ok, start, started};
use mesh30k_tests::wait::wait_until;
use rustix::process::Signal;

/// Time within which a killed member is removed, even if the leader changes once.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(180);

/// The home directory and the token that all temporary members share.
struct Cluster(Member);

impl Cluster {
    fn invited_by(operator: &Member) -> Self {
        let mut cluster = machine("cluster");
        cluster.shell = cluster
            .shell
            .with("MESH30K_INVITATION", &operator.invite("--temporary"));
        Self(cluster)
    }

    fn lend<const N: usize>(&self, names: [&str; N]) -> [Background; N] {
        let script =
            "export TMPDIR=$HOME/scratch SLURM_CPUS_ON_NODE=1\nexec mesh30k join --native-jobs all";
        let nodes = names.map(|name| self.0.shell.paste(name, &format!("{script} --name {name}")));
        for node in &nodes {
            node.wait_for("Ctrl-C stops the node");
        }
        nodes
    }

    fn assert_no_files_remain(&self) {
        for dir in ["scratch", "data/mesh30k/joined.d"] {
            assert_eq!(
                fs::read_dir(self.0.shell.home().join(dir)).unwrap().count(),
                0,
                "{dir}"
            );
        }
    }
}

/// Unlike [`Background::wait_for`], this also reads stderr.
fn wait_until_said(command: &Background, words: &str) {
    wait_until(words, Duration::from_secs(30), || {
        let said = unwrapped(&command.said());
        if said.contains(words) {
            Ok(())
        } else {
            Err(said)
        }
    });
}

fn terminate(node: Background) {
    node.signal(Signal::TERM);
    let output = node.ended();
    assert!(
        output.code == Some(0) && !output.stderr.contains("cannot leave"),
        "{output:?}"
    );
}

fn assert_permanent_members_are_the_validators(members: &[MemberRow]) {
    assert!(
        members
            .iter()
            .all(|member| member.is_validator != member.is_temporary),
        "{members:?}"
    );
}

#[test]
fn name_is_not_taken_while_its_agent_is_detached() {
    let ana = started("ana", "init", "lab");
    let cluster = Cluster::invited_by(&ana);
    let _nodes = cluster.lend(["guest"]);
    let attach = "mesh30k agent attach --save --no-trial";

    // The restricted name is never called while it is attached.
    ok(&ana, &format!("{attach} diary --allow owner -- echo own"));
    ok(&ana, &format!("{attach} payroll -- echo own"));
    assert_eq!(ok(&ana, "mesh30k run payroll --text x"), "own");

    let _agents = ["diary", "payroll"].map(|name| {
        let script = format!("exec mesh30k agent attach {name} --no-trial -- echo guest");
        start(&cluster.0, name, &script)
    });
    for (name, reason) in [("diary", "allowlist"), ("payroll", "temporary members")] {
        ok(&ana, &format!("mesh30k agent detach {name}"));
        ana.prints(&format!("run {name}@* --text x"), "guest");
        let call = format!("mesh30k run {name} --text x");
        exits(&ana, MESH_FAILED, &call, &[reason, "@*"]);
    }
}

#[test]
fn temporary_members_work_and_leave_nothing_behind() {
    let ana = started("ana", "init", "lab --set tasks.enabled=false");
    exits(
        &ana,
        MESH_FAILED,
        "mesh30k run --remote -- true",
        &["remove --remote"],
    );
    let cluster = Cluster::invited_by(&ana);
    let job = start(
        &ana,
        "job",
        "exec mesh30k run --remote -- sh -c 'echo begun >&2; sleep 3; echo finished'",
    );
    wait_until_said(&job, "if it is a mistake, cancel it");
    let [first] = cluster.lend(["first"]);
    wait_until_said(&job, "begun");
    terminate(first);
    assert_eq!(
        ana.api()
            .get::<MemberList>("/v1/members")
            .unwrap()
            .members
            .len(),
        1
    );

    let [second, third] = cluster.lend(["second", "third"]);
    let output = job.ended();
    assert!(
        output.code == Some(0) && output.stdout.contains("finished"),
        "{output:?}"
    );
    assert_permanent_members_are_the_validators(
        &ana.wait_members("three members", |members| members.len() == 3),
    );

    ana.shell.run_ok("mesh member remove second");
    terminate(third);
    let removed = second.ended();
    assert!(
        unwrapped(&removed.stderr).contains("run the same command"),
        "{removed:?}"
    );
    cluster.assert_no_files_remain();
}

#[test]
#[ignore = "starts fifty nodes, and waits for the eviction of the killed ones: make soak"]
fn fifty_temporary_members_come_and_go() {
    let lab = Lab::start();
    let ana = lab.ana();
    let cluster = Cluster::invited_by(ana);
    for round in 0..10 {
        let names = [0, 1, 2, 3, 4].map(|index| format!("lent-{round}-{index}"));
        let nodes = cluster.lend(names.each_ref().map(String::as_str));
        for name in &names {
            assert_eq!(
                &ok(ana, &format!("mesh30k run --host {name} -- echo {name}")),
                name
            );
        }
        assert_permanent_members_are_the_validators(&ana.wait_members("the list", |_| true));
        // The last round kills none, because only a later member deletes the files of a killed one.
        let killed = [2, 5, 0][(round + 2) % 3];
        for node in nodes.into_iter().skip(killed) {
            terminate(node);
        }
    }
    let members = wait_until(
        "only the permanent members remain",
        EVICTION_TIMEOUT,
        || {
            let members = ana.api().get::<MemberList>("/v1/members").unwrap().members;
            if members.len() == 3 {
                Ok(members)
            } else {
                Err(format!("{members:?}"))
            }
        },
    );
    assert_permanent_members_are_the_validators(&members);
    ana.wait_members("all work is recorded", |members| {
        members[0].usage.requested.parts == 50
    });
    cluster.assert_no_files_remain();
}
