//! A shared context switches at T, and a member that was offline catches up.

use std::fs;
use std::path::Path;

use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, ok, path, read, start, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

const LARGE_BYTES: usize = 100_000_000;
/// Prints and logs what it finds in its context. With the input `wait`, it first waits for the file
/// `go`.
const SOLVER: &str = r#"cd "$(dirname "$0")"
if [ "$(cat)" = wait ]; then
    printf %s "$MESH30K_CONTEXT" >held; mv held waiting
    until [ -e go ]; do sleep 0.1; done
fi
echo $(cat "$MESH30K_CONTEXT/version") $(wc -c <"$MESH30K_CONTEXT/data/weights") | tee -a seen
"#;

#[test]
fn context_switches_while_calls_run_and_an_offline_member_catches_up() {
    let mut lab = Lab::start();
    let [ana, ben, cleo] = &mut lab.members;
    let attaching = [&*ben, &*cleo].map(|host| {
        write(host, "solver.sh", SOLVER);
        start(
            host,
            "attach",
            "mesh30k agent attach solver --save --no-trial --slots 2 -- sh $PWD/solver.sh",
        )
    });
    assert_eq!(attaching.map(|attach| attach.ended().code), [Some(0); 2]);
    write(ana, "config/version", "one");
    write(ana, "config/data/weights", "w");
    ana.prints("mesh find --capability run", "solver@ben");
    ana.prints("mesh find --capability run", "solver@cleo");
    let report = broadcast(ana, "--to solver --file config");
    assert_eq!(report["acted"], 2, "{report}");
    let first = context_of(ben);

    let long_call = start(ben, "long", "mesh30k run solver@ben --text wait");
    let old_directory = wait_until("a call to start", OUTCOME_TIMEOUT, || {
        fs::read_to_string(path(ben, "waiting")).map_err(|error| error.to_string())
    });
    let calls = start(
        ben,
        "calls",
        "until [ -e go ]; do mesh30k run solver@ben --text x || exit; sleep 0.2; done",
    );
    cleo.node = None;
    write(ana, "config/version", "two");
    write(ana, "config/data/weights", vec![7; LARGE_BYTES]);
    // The report waits for the offline member until the timeout.
    let report = broadcast(ana, "--to solver --file config --in 8s --timeout 2s");
    assert!(report["selected"] == 2 && report["acted"] == 1, "{report}");
    let new = format!("two {LARGE_BYTES}");
    assert_eq!(ok(ben, "mesh30k run solver@ben --text x"), new);
    write(ben, "go", "");
    assert_eq!(long_call.ended().stdout.trim(), "one 1");
    let calls = calls.ended();
    let mut seen = Vec::from_iter(calls.stdout.lines().chain([new.as_str()]));
    seen.dedup();
    assert_eq!((calls.code, seen), (Some(0), vec!["one 1", new.as_str()]));
    wait_until("the old context to be deleted", OUTCOME_TIMEOUT, || {
        if Path::new(&old_directory).exists() {
            Err(old_directory.clone())
        } else {
            Ok(())
        }
    });

    ana.node = None;
    ana.resume();
    cleo.resume();
    ana.wait_ready();
    cleo.wait_ready();
    assert_eq!(
        ok(ana, "mesh30k run solver@cleo --timeout 5m --text x"),
        new
    );
    assert_eq!(read(cleo, "seen").trim(), new);
    assert_eq!(context_of(cleo), context_of(ben));

    let report = broadcast(ana, &format!("--to solver@ben --file {first}"));
    assert_eq!(report["acted"], 1, "{report}");
    assert_eq!(ok(ben, "mesh30k run solver@ben --text x"), "one 1");
    ana.prints("mesh find --capability run", "(differs)");

    only_allowed_agents_and_their_hosts_get_a_context(ana, ben, cleo);
}

fn only_allowed_agents_and_their_hosts_get_a_context(ana: &Member, ben: &Member, cleo: &Member) {
    ok(
        ben,
        "mesh30k agent attach vault --allow owner --save --no-trial -- cat",
    );
    ana.prints("mesh find --capability run", "vault@ben");
    write(ana, "private/version", "three");
    let report = broadcast(ana, "--to solver@ben,vault@ben --file private");
    assert!(report["selected"] == 2 && report["acted"] == 1, "{report}");

    let hash = context_of(ben);
    ok(
        cleo,
        &format!("! mesh30k node blob get {hash} --out stolen"),
    );
}

/// Returns the report, also if an agent has missed the switch.
#[track_caller]
fn broadcast(sender: &Member, options: &str) -> Value {
    let output = start(
        sender,
        "broadcast",
        &format!("mesh30k event broadcast {options} --json"),
    )
    .ended();
    serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn context_of(host: &Member) -> String {
    let agents: Value = serde_json::from_str(&ok(host, "mesh30k agent list --json")).unwrap();
    agents[0]["context"]["current"].as_str().unwrap().to_owned()
}
