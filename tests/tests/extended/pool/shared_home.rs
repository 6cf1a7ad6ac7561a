//! Machines that share a home directory. They are network namespaces with one host name and one
//! machine id.

use mesh30k_api::members::MemberList;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::internet::{Internet, Machine};
use mesh30k_tests::member::Member;

const READY: &str = "Ctrl-C stops the node";

#[test]
fn machines_with_one_home_each_become_a_member() {
    let mut internet = Internet::create();
    let [ana, ben, cleo] = internet.lan();
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    let start = |machine: &Machine, log: &str, command: &str| {
        machine.enter();
        shell.paste(log, &format!("exec mesh30k {command}"))
    };
    let own_name = |machine: &Machine| {
        machine.enter();
        let list: MemberList =
            serde_json::from_str(&shell.run_ok("mesh member list --json")).unwrap();
        list.members
            .iter()
            .find(|member| member.is_self)
            .unwrap()
            .name
            .to_string()
    };
    let founder = start(&ana, "ana", "init lab --name ana");
    founder.wait_for(READY);
    let token = shell.run_ok("invite --uses 2").trim_end().to_owned();

    let refused = start(&ben, "refused", "init lab").ended();
    assert!(
        refused.code == Some(2) && unwrapped(&refused.stderr).contains("another machine"),
        "{refused:?}"
    );

    let second = start(&ben, "ben", &format!("join {token} --name ben"));
    let third = start(
        &cleo,
        "cleo",
        &format!("join {token} --name cleo --api-listen 127.0.0.1:7555"),
    );
    second.wait_for(READY);
    third.wait_for(READY);
    assert_eq!([&ana, &ben, &cleo].map(own_name), ["ana", "ben", "cleo"]);

    ben.enter();
    shell.run_ok("node backup --out ben.backup");
    second.interrupt();
    // At boot, a machine starts the services of all machines. Its own node runs, and it must leave
    // the stopped one.
    let boot =
        "for dir in data/mesh30k/lab* local-elsewhere; do mesh30k join --if-own --dir $dir; done";
    cleo.enter();
    let booted = shell.paste("boot", boot).ended();
    let skipped = unwrapped(&booted.stderr)
        .matches("nothing was started")
        .count();
    assert!(booted.code == Some(0) && skipped == 3, "{booted:?}");
    shell.run_ok("node restore ben.backup --dir restored --keep all");
    assert!(home.path().join("restored/machine.json").exists());

    ben.enter();
    let rename = "exec unshare --uts sh -c 'hostname renamed && exec mesh30k join'";
    let renamed = shell.paste("renamed", rename);
    renamed.wait_for(READY);
    assert_eq!(own_name(&ben), "ben");
}

#[test]
fn both_copies_of_a_cloned_member_say_so() {
    let ana = Member::init("ana");
    let mut ben = ana.add("ben");
    let mut clone = Member::new("ben");
    ben.node.take().unwrap().interrupt();
    clone
        .shell
        .script_ok(&format!("cp -a {} copy", ben.dir().display()));

    ben.resume();
    ben.wait_ready();
    clone.start("join", "--dir copy");
    ben.prints("status", "second copy of this node");
    clone.prints("doctor", "second copy of this node");
}
