//! The Python example of the events guide acts at T, on a public network of three nodes. Other
//! programs are not called.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::Duration;

use mesh30k_api::agents::AttachedRow;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::AgentId;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

const PAGE: &str = include_str!("../../../../docs/guides/events.md");
/// Overall timeout for retrying an event. Retries are needed because a machine stall can make a
/// single event fail.
const TIMEOUT: Duration = Duration::from_secs(60);
const WINDOW_US: i64 = 10_000;

/// A Python process, killed when dropped.
struct Python(Child);

impl Drop for Python {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn documented_subscriber_acts_at_t_until_it_is_quarantined() {
    // A busy machine can delay the effect, but cannot make it early.
    check_subscriber(i64::MAX);
}

/// Runs the example, whose effect may come at most `late_max_us` after T.
fn check_subscriber(late_max_us: i64) {
    let mesh = TestMesh::start(3, 2, 6);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let node = mesh.api(1);
    let _lamp = lamp(&shell, &node);
    let calls = home.path().join("calls");
    let log = calls.to_str().unwrap();
    let plain = shell.start(&[
        "agent",
        "attach",
        "plain",
        "--allow=anyone",
        "--no-trial",
        "--",
        "touch",
        log,
    ]);
    plain.wait_for("plain is ready");
    wait_until("the lamp is ready", TIMEOUT, || {
        lamp_line(&shell, "lamp is ready")
    });

    wait_until("a cascade", TIMEOUT, || {
        let answer = shell.run(&["event", "cascade"]);
        if answer.code == Some(0) {
            Ok(())
        } else {
            Err(format!("{answer:?}"))
        }
    });
    assert!(
        !calls.exists(),
        "a probe or an event called a program that does not subscribe"
    );

    let lamp: AttachedRow = node.as_owner().unwrap().get("/v1/agents/lamp").unwrap();
    effect_happens_at_t(&shell, lamp.agent, late_max_us);

    let door = shell.start(&[
        "agent",
        "attach",
        "door",
        "--allow",
        "owner",
        "--on-event",
        "--no-trial",
        "--",
        "touch",
        log,
    ]);
    door.wait_for("door is ready");
    wait_for_miss(&shell, "door", "not_allowed");
    assert!(
        !calls.exists(),
        "the operator called a program that allows only its owner"
    );

    crate::conflicts::quarantine(&mesh, 1, lamp.agent);
    wait_for_miss(&shell, &lamp.agent.to_string(), "quarantined");

    // No later agent inherits a quarantine with a reused id.
    let owner = node.as_owner().unwrap();
    for (name, kind) in [("door", "--on-event"), ("plain", "--slots=1")] {
        let first: AttachedRow = owner.get(&format!("/v1/agents/{name}")).unwrap();
        crate::conflicts::quarantine(&mesh, 1, first.agent);
        shell.run_ok(&format!("agent detach {name}"));

        let name = format!("next-{name}");
        let program = shell.start(&["agent", "attach", &name, kind, "--no-trial", "--", "true"]);
        program.wait_for("is ready");
        let next: AttachedRow = owner.get(&format!("/v1/agents/{name}")).unwrap();
        assert_ne!(next.agent, first.agent, "{name}");
    }
}

/// Repeats a broadcast to `agent` until the report gives `reason` for its miss.
fn wait_for_miss(shell: &Shell, agent: &str, reason: &str) {
    wait_until(&format!("agent {agent} is {reason}"), TIMEOUT, || {
        let answer = shell.run(&["event", "broadcast", "red", "--to", agent, "--json"]);
        let report: Value =
            serde_json::from_str(&answer.stdout).map_err(|_| format!("{answer:?}"))?;
        let is_explained = report["acted"] == 0 && report["agents"][0].to_string().contains(reason);
        if is_explained {
            Ok(())
        } else {
            Err(report.to_string())
        }
    });
}

fn lamp(shell: &Shell, node: &ApiClient) -> Python {
    fs::write(shell.home().join("mesh30k.py"), shell.run_ok("agent sdk")).unwrap();
    let example = PAGE
        .split("```")
        .find_map(|block| block.strip_prefix("python"))
        .unwrap();
    // The guide is for a private mesh. Here, the operator has another account.
    let example = example.replace(r#"@agent("lamp")"#, r#"@agent("lamp", allow="anyone")"#);
    fs::write(shell.home().join("lamp.py"), example).unwrap();
    let mut python = Command::new("python3");
    python
        .arg("lamp.py")
        .current_dir(shell.home())
        .env("MESH30K_API", node.base());
    Python(
        python
            .stdout(File::create(shell.home().join("lamp.out")).unwrap())
            .spawn()
            .unwrap(),
    )
}

/// Searches the example program's output for a line that starts with `begin`, and returns the rest
/// of that line. If there is none, the error is the full output.
fn lamp_line(shell: &Shell, begin: &str) -> Result<String, String> {
    let printed = fs::read_to_string(shell.home().join("lamp.out")).unwrap();
    let rest = printed
        .lines()
        .find_map(|line| line.strip_prefix(begin))
        .map(str::to_owned);
    rest.ok_or(printed)
}

/// Checks that the program acts at the target time, according to its own reading of the system
/// clock. Earlier attempts are rechecked too, because the program's output may arrive after the
/// report.
fn effect_happens_at_t(shell: &Shell, lamp: AgentId, late_max_us: i64) {
    let allowed_us = -WINDOW_US..=late_max_us;
    let mut targets_us: Vec<i64> = Vec::new();
    wait_until("an effect at T", TIMEOUT, || {
        let text = format!("green-{}", targets_us.len());
        let answer = shell.run(&[
            "event",
            "broadcast",
            &text,
            "--to",
            &lamp.to_string(),
            "--json",
        ]);
        let output: Value =
            serde_json::from_str(&answer.stdout).map_err(|_| format!("{answer:?}"))?;
        targets_us.push(output["at_us"].as_i64().unwrap());
        let acted_us = |number| {
            lamp_line(shell, &format!("green-{number} "))
                .ok()?
                .parse::<i64>()
                .ok()
        };
        let errors_us: Vec<i64> = (0_u32..)
            .zip(&targets_us)
            .filter_map(|(number, at_us)| Some(acted_us(number)? - at_us))
            .collect();
        println!("effects {errors_us:?} us after T");
        let is_met = output["acted"] == 1 && errors_us.iter().any(|us| allowed_us.contains(us));
        if is_met {
            Ok(())
        } else {
            Err(format!("{errors_us:?} us after T; {output}"))
        }
    });
}

mod timing {
    use super::*;

    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn documented_subscriber_acts_within_10_ms() {
        check_subscriber(WINDOW_US);
    }
}
