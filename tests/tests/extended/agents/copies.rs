//! Two members attach copies of one program, and the preferred copy becomes ten times slower. The
//! programs print their own names, which tells who has answered.

use std::time::Duration;
use std::{fs, thread};

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::tasks::{Choice, LeftReason, TimelineEntry, WorkSource};
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::{Background, unwrapped};
use mesh30k_tests::member::{MESH, Member};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_until};
use serde_json::Value;

const PROGRAM: &str = r#"cat > /dev/null; sleep "$(cat seconds)"; printf %s "$0""#;
const HEALTHY_SECONDS: &str = "0.3";
const SLOW_SECONDS: &str = "3";
const CALLS_MAX: usize = 200;

/// Ana calls, and the others attach the copies. Ben's is cleaner, and cheaper where calls are paid.
struct Pool {
    ana: Member,
    ben: Member,
    _cleo: Member,
    _programs: [Background; 2],
    /// The name that stands for both copies.
    name: String,
}

struct Answer {
    task: String,
    member: String,
    choice: Option<Choice>,
}

impl Answer {
    /// Returns why the other copy did not get the call.
    fn reason(&self) -> Option<LeftReason> {
        Some(self.choice.as_ref()?.left.first()?.reason)
    }
}

impl Pool {
    fn private() -> Self {
        let ana = start("ana", &format!("init {MESH} --name ana --region KE"));
        ana.wait_ready();
        let hosts = [("ben", "KE"), ("cleo", "BD")].map(|(name, region)| {
            let join = format!("join {} --name {name} --region {region}", ana.invite(""));
            let member = start(name, &join);
            member.wait_ready();
            member
        });
        Self::attach(ana, hosts, ["0", "0"])
    }

    fn public() -> Self {
        let port = Ports::default().free().unwrap();
        let launch = format!(
            "network launch {MESH} --address 127.0.0.1 --set network.publish=127.0.0.1:{port}"
        );
        let ana = start("ana", &launch);
        ana.wait_ready();

        let said = ana.node.as_ref().unwrap().said();
        let mut commands = said
            .lines()
            .filter_map(|line| line.trim().strip_prefix("mesh30k "));
        let join = commands.find(|it| it.starts_with("join http")).unwrap();
        let hosts = ["ben", "cleo"].map(|name| start(name, &format!("{join} --agents 1")));
        for host in &hosts {
            host.wait_ready();
        }
        Self::attach(ana, hosts, ["0.001", "0.002"])
    }

    /// Attaches the copies, and calls each by its full name.
    fn attach(ana: Member, hosts: [Member; 2], prices: [&str; 2]) -> Self {
        let programs = [0, 1].map(|index| {
            let host = &hosts[index];
            set_work(host, HEALTHY_SECONDS);
            let attach = format!(
                "exec mesh30k agent attach twin --no-trial --allow anyone --price {} -- \
                 sh -c '{PROGRAM}' {}",
                prices[index], host.name
            );
            host.shell.paste("twin", &attach)
        });

        let accounts = hosts.each_ref().map(|host| {
            let balance = host.shell.run_ok("wallet balance --json");
            let row: AccountRow = serde_json::from_str(&balance).unwrap();
            let full_name = format!("twin@{}", row.account);
            wait_until("the copy answers", OUTCOME_TIMEOUT, || {
                let answer = ana.shell.run(&["run", &full_name, "--text", "?"]);
                if answer.stdout == host.name {
                    Ok(())
                } else {
                    Err(format!("{answer:?}"))
                }
            });
            ana.shell.run_ok(&format!("run {full_name} --text ?"));
            row.account.to_string()
        });

        let [ben, cleo] = hosts;
        Self {
            ana,
            ben,
            _cleo: cleo,
            _programs: programs,
            name: format!("twin@{}", accounts.join(",")),
        }
    }

    fn call(&self) -> Answer {
        let command = format!("--json run {} --text ?", self.name);
        let report: Value = serde_json::from_str(&self.ana.shell.run_ok(&command)).unwrap();
        let timeline: Vec<TimelineEntry> =
            serde_json::from_value(report["timeline"].clone()).unwrap();
        let choice = timeline.into_iter().rev().find_map(|entry| entry.choice);
        Answer {
            task: report["task"]["id"].as_str().unwrap().to_owned(),
            member: report["parts"][0]["stdout"].as_str().unwrap().to_owned(),
            choice: choice.map(|choice| *choice),
        }
    }

    fn calls(&self, count: usize) -> Vec<Answer> {
        (0..count).map(|_| self.call()).collect()
    }

    /// Ben asks all copies, and then tries to compare only his own.
    fn own_copy_does_not_hide_the_other(&self, network: &str) {
        let all = ["run", &self.name, "--all", "--text", "?"];
        wait_until("both copies answer Ben", OUTCOME_TIMEOUT, || {
            let output = self.ben.shell.run(&all);
            let has_both = output.stdout.contains(": ben") && output.stdout.contains(": cleo");
            has_both
                .then_some(())
                .ok_or(format!("{network}: {output:?}"))
        });

        let alone = [all.as_slice(), &["--compare", "--local"]].concat();
        let refused = self.ben.shell.run(&alone);
        assert!(
            refused.stdout.is_empty()
                && unwrapped(&refused.stderr).contains("at least two outputs"),
            "{network}: {refused:?}"
        );
    }

    /// Slows Ben's copy down. Returns the number of slow answers until a call leaves it for that
    /// reason. Cleo may get calls before that, whenever Ben's last heartbeat shows him busy.
    fn slow_down(&self) -> usize {
        set_work(&self.ben, SLOW_SECONDS);
        let mut slow_calls = 0;
        for _ in 0..CALLS_MAX {
            let answer = self.call();
            if answer.member == "ben" {
                slow_calls += 1;
                assert!(slow_calls < 10, "ten calls have gone to the slow copy");
            } else if slow_calls > 0 && answer.reason() == Some(LeftReason::Slower) {
                return slow_calls;
            }
        }
        panic!("none of {CALLS_MAX} calls has left Ben's copy for being slower");
    }
}

/// Runs `mesh30k COMMAND`, which starts a node, on a new machine.
fn start(name: &'static str, command: &str) -> Member {
    let mut member = Member::new(name);
    member.shell = member
        .shell
        .with("MESH30K_PASSPHRASE", "known to one person");
    let line = format!(
        "exec mesh30k {command} --listen /ip4/127.0.0.1/tcp/{} --api-listen 127.0.0.1:{} \
         --set p2p.port_mapping=false --set p2p.lan_discovery=false",
        member.p2p_port, member.api_port
    );
    member.node = Some(member.shell.paste("node", &line));
    member
}

fn set_work(host: &Member, seconds: &str) {
    fs::write(host.shell.home().join("seconds"), seconds).unwrap();
}

fn count_of_ben(answers: &[Answer]) -> usize {
    answers.iter().filter(|it| it.member == "ben").count()
}

fn on_both_networks(check: fn(&Pool, &str)) {
    thread::scope(|scope| {
        scope.spawn(|| check(&Pool::private(), "private mesh"));
        check(&Pool::public(), "public network");
    });
}

#[test]
fn calls_leave_a_slow_copy_and_task_show_says_why() {
    on_both_networks(|pool, network| {
        pool.own_copy_does_not_hide_the_other(network);
        pool.slow_down();
        let answers = pool.calls(10);
        assert!(count_of_ben(&answers) <= 1, "{network}");

        let answer = answers.iter().find(|it| it.member == "cleo").unwrap();
        let choice = answer.choice.as_ref().unwrap();
        let left = choice.left[0];
        assert_eq!(
            (left.estimate.host, left.reason, left.estimate.work_source),
            (
                pool.ben.api().status().unwrap().node.unwrap(),
                LeftReason::Slower,
                WorkSource::Measured
            ),
            "{network}: {choice:?}"
        );
        let shown = pool.ana.shell.run_ok(&format!("task show {}", answer.task));
        assert!(unwrapped(&shown).contains("which is slower"), "{shown}");
    });
}

mod timing {
    use super::*;

    #[test]
    #[ignore = "takes minutes: make soak"]
    fn recovered_copy_has_its_share_back_within_two_minutes() {
        on_both_networks(|pool, network| {
            assert_eq!(count_of_ben(&pool.calls(20)), 20, "{network}");

            let slow_calls = pool.slow_down();
            let answers = pool.calls(100);
            let while_slow = count_of_ben(&answers);
            assert!(while_slow <= 10, "{network}: {while_slow} of 100");

            // The recovery comes just after a probe, which is the worst time.
            let probe = (0..200).map(|_| pool.call()).find(|it| it.member == "ben");
            let probe = probe.expect("the slow copy gets no probe").choice.unwrap();
            assert_eq!(probe.left[0].reason, LeftReason::Probe, "{network}");
            set_work(&pool.ben, HEALTHY_SECONDS);
            let recovered_at = Stopwatch::start();
            while pool.call().member != "ben" {
                assert!(
                    recovered_at.elapsed() < Duration::from_secs(120),
                    "{network}"
                );
            }
            let back_after = recovered_at.elapsed();
            assert_eq!(count_of_ben(&pool.calls(20)), 20, "{network}");

            eprintln!(
                "{network}: left after {slow_calls} slow calls, then got {while_slow} of 100, and \
                 was back {back_after:.0?} after its recovery"
            );
        });
    }
}
