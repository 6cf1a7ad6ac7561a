//! Members on separate machines, which are network namespaces. All commands run without flags, as in the README.

use std::time::Duration;

use mesh30k_tests::internet::{Internet, Machine, Router};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_until};

use super::{MESH, Member};

const DEFAULT_API_PORT: u16 = 7_400;

struct Site {
    member: Member,
    machine: Machine,
}

impl Site {
    /// Moves this thread to the member's machine.
    fn enter(&self) -> &Member {
        self.machine.enter();
        &self.member
    }

    fn start(machine: Machine, member: Member, words: [&str; 2]) -> Self {
        machine.enter();
        let node = Some(member.shell.start(&[words[0], words[1], "--name", member.name]));
        let member = Member { node, api_port: DEFAULT_API_PORT, ..member };
        member.wait_ready();
        Self { member, machine }
    }

    /// Waits until a task on another machine succeeds.
    fn works_again(&self, text: &str) {
        let since = Stopwatch::start();
        wait_until(text, OUTCOME_TIMEOUT, || {
            let output = self.enter().shell.run(&["run", "toolbox.wasm", "--remote", "--text", text, "--", "cat"]);
            if output.stdout == text { Ok(()) } else { Err(format!("{output:?}")) }
        });
        eprintln!("{text}: a task ran after {:.1?}", since.elapsed());
    }
}

/// Founds a mesh on the first machine and invites the others. Returns the time until the last one has run a task.
fn set_up([first, second, third]: [Machine; 3]) -> ([Site; 3], Duration) {
    let [ana, ben, cleo] = ["ana", "ben", "cleo"].map(Member::new);
    let began = Stopwatch::start();
    let ana = Site::start(first, ana, ["init", MESH]);
    let join = |machine, member| Site::start(machine, member, ["join", &ana.enter().invite("")]);
    let ben = join(second, ben);
    let cleo = join(third, cleo);
    cleo.enter().run_remote_task("hello");
    let took = began.elapsed();
    eprintln!("three machines ran their first remote task after {took:.1?}");
    ([ana, ben, cleo], took)
}

fn one_server_and_two_homes(internet: &mut Internet) -> [Machine; 3] {
    [None, Some(Router::PortRestricted), Some(Router::Symmetric)].map(|router| internet.machine(router))
}

#[test]
fn members_behind_nat_work_through_a_reachable_one() {
    let Some(mut internet) = Internet::new() else { return };
    let ([ana, ben, cleo], _) = set_up(one_server_and_two_homes(&mut internet));
    assert!(ana.member.node.as_ref().unwrap().said().contains("from the LAN"));
    cleo.enter().shell.run_ok("agent attach shout --save -- tr a-z A-Z");
    assert_eq!(ben.enter().shell.run_ok("run shout --text relayed"), "RELAYED");
    ben.enter().wait_validators(3);
    ben.enter().wait_members("only the relay must stay", |members| {
        members.iter().all(|it| it.must_stay == (it.name.as_str() == "ana") && it.is_reachable == it.must_stay)
    });
}

#[test]
fn lan_survives_a_partition_and_new_addresses() {
    let Some(mut internet) = Internet::new() else { return };
    let (mut sites, _) = set_up(internet.lan());
    sites.iter().for_each(|site| site.enter().wait_validators(3));
    let [ana, ben, _] = &sites;
    ana.machine.unplug();
    ben.works_again("two against one");
    ana.enter().wait_members("it is alone", |members| members.iter().filter(|it| it.is_online).count() == 1);
    let refused = ana.enter().shell.run(&["invite"]);
    assert!(refused.code == Some(4) && refused.stderr.contains("ben or cleo"), "{refused:?}");

    sites.iter_mut().for_each(|site| site.machine.reconnect());
    sites[0].works_again("all addresses changed");
    sites.iter().for_each(|site| site.enter().wait_validators(3));
}

#[test]
#[ignore = "checks timings: make soak"]
fn set_up_takes_less_than_thirty_seconds() {
    let mut internet = Internet::new().expect("root, iproute2 and nftables");
    let (_sites, took) = set_up(one_server_and_two_homes(&mut internet));
    assert!(took < Duration::from_secs(30), "{took:?}");
}
