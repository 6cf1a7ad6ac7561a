//! The time until a change of an agent shows on another member of a private mesh.

use std::time::Duration;

use mesh30k_api::mesh::{AgentParams, AgentRow};
use mesh30k_api::routes;
use mesh30k_tests::internet::Internet;
use mesh30k_tests::speed::assert_within;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, pause, wait_closely};

use super::{COMMAND_TIMEOUT, Site, init};

/// The links have no delay, so this includes no round trip.
const VISIBLE_WITHIN: Duration = Duration::from_secs(1);
const ROUNDS: u32 = 5;
/// It is no multiple of the heartbeat interval, so the rounds start at different offsets from it.
const BETWEEN_CHANGES: Duration = Duration::from_millis(2_300);

/// Returns the agent named "nap", as `mesh agents` lists it on `site`.
fn row(site: &Site) -> Option<AgentRow> {
    let request = routes::MESH_AGENTS.query(&AgentParams::default());
    let rows = site.api().call(request).unwrap();
    rows.into_iter()
        .find(|row| row.name.is_some_and(|name| name.to_string() == "nap"))
}

/// Returns the time until the agent's row on `site` passes `test`.
fn time_until(site: &Site, what: &str, test: impl Fn(&AgentRow) -> bool) -> Duration {
    let began = Stopwatch::start();
    wait_closely(what, OUTCOME_TIMEOUT, || match row(site) {
        Some(row) if test(&row) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let took = began.elapsed();
    println!("| {what} | {} ms |", took.as_millis());
    took
}

#[test]
#[ignore = "checks a time limit: make soak"]
fn freeze_thaw_and_slowdown_show_on_another_member_within_a_second() {
    let root = tempfile::tempdir().unwrap();
    let mut internet = Internet::create();
    let sites = ["a", "b", "c", "host", "reader"]
        .map(|name| Site::new(root.path(), name, internet.machine(None)));
    init(&sites[..3], &sites[3..]);
    let [operator, .., host, reader] = &sites;

    for _ in 0..ROUNDS {
        // A new agent has no history, so its median follows its first calls.
        assert_within("a slowdown", VISIBLE_WITHIN, || {
            host.script("mesh30k agent detach nap || true", COMMAND_TIMEOUT);
            host.run("agent attach nap --save --no-trial -- sh -c 'sleep $(cat)'");
            host.run("run nap --text 0");
            time_until(reader, "a first call", |row| {
                row.processing_us_p50.is_some_and(|us| us < 500_000)
            });
            pause(BETWEEN_CHANGES);

            host.run("run nap --text 1");
            time_until(reader, "a slowdown", |row| {
                row.processing_us_p50 >= Some(500_000)
            })
        });

        let agent = row(reader).unwrap().agent.0;
        assert_within("a freeze or a thaw", VISIBLE_WITHIN, || {
            let times = [("freeze", "frozen"), ("thaw", "active")].map(|(command, state)| {
                pause(BETWEEN_CHANGES);
                // The time includes the start of the command.
                let running = operator.spawn(&format!(
                    "exec mesh30k {command} --scope agent:{agent} --reason test"
                ));
                let took = time_until(reader, command, |row| row.state == state);
                assert_eq!(running.ended_within(COMMAND_TIMEOUT).code, Some(0));
                took
            });
            times[0].max(times[1])
        });
    }
}
