//! The debug log must explain a bug report without any other source. Run with `--no-capture` to see
//! the lines.

use mesh30k_tests::member::{MESH, Member};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// A subscriber that takes a minute to prepare.
const SLOW_AGENT: &str = r#"mesh30k agent sdk > mesh30k.py
exec python3 -c 'import time; from mesh30k import *; serve([Subscriber("slow", lambda event: time.sleep(60))])' 2>&1"#;

fn founder() -> Member {
    let mut ana = Member::new("ana");
    ana.shell = ana
        .shell
        .with("MESH30K_LOG_LEVEL", "debug")
        .with("MESH30K_LOG_FORMAT", "human");
    ana.start("init", MESH);
    ana.wait_ready();
    ana
}

fn log_of(member: &Member) -> String {
    member.node.as_ref().unwrap().said()
}

/// Waits for one line that contains all `parts`.
#[track_caller]
fn wait_for_line(member: &Member, parts: &[&str]) {
    let line = wait_until(&format!("a line has {parts:?}"), OUTCOME_TIMEOUT, || {
        let log = log_of(member);
        let line = log
            .lines()
            .find(|line| parts.iter().all(|part| line.contains(part)))
            .map(str::to_owned);
        line.ok_or(log)
    });
    eprintln!("{line}");
}

#[test]
fn log_says_why_a_peer_was_refused() {
    let ana = founder();
    let token = ana.invite("");
    let [mut ben, mut eve] = ["ben", "eve"].map(Member::new);
    ben.start("join", &token);
    ben.wait_ready();
    eve.start("join", &token);
    wait_for_line(&ana, &["peer{peer=", "refused", "already used"]);
    assert!(!log_of(&ana).contains(&token));
}

#[test]
fn log_says_why_a_transaction_waits() {
    let ana = founder();
    let others = ["ben", "cleo"].map(|name| ana.add(name));
    ana.wait_validators(3);
    drop(others);
    let _submission = ana.shell.start(&["gov", "propose", "text", "hello"]);
    wait_for_line(
        &ana,
        &[
            "transaction{id=",
            "waits: too few validators",
            "connected=1 quorum=2",
        ],
    );
}

#[test]
fn log_says_why_an_agent_missed_t() {
    let ana = founder();
    let agent = ana.shell.paste("agent", SLOW_AGENT);
    agent.wait_for("slow is ready");
    // An event is refused until the registry lists its subscriber.
    wait_until("the event runs", OUTCOME_TIMEOUT, || {
        let output = ana
            .shell
            .run(&["event", "broadcast", "hi", "--to", "slow", "--in", "2s"]);
        if output.stdout.contains("not ready in time") {
            Ok(())
        } else {
            Err(format!("{output:?}"))
        }
    });
    wait_for_line(&ana, &["event{id=", "agent missed T", "not ready in time"]);
}
