//! Which programs an event calls: names, minimums, cancellation and plans.

use mesh30k_tests::native::{distant_pair, exits, ok, path, read, start, write};
use serde_json::Value;

#[test]
fn event_calls_only_selected_subscribers_and_only_once() {
    let [ana, ben] = distant_pair();
    ok(&ana, "mesh30k event ask state");
    exits(
        &ana,
        4,
        "mesh30k event broadcast",
        &["no agent subscribes", "--on-event"],
    );

    let log = path(&ana, "camera.log");
    let attach = format!(
        "exec mesh30k agent attach camera --on-event -- sh -c 'od -An -tx1 >> {}'",
        log.display()
    );
    let _camera = start(&ben, "camera", &attach);
    let _broken = start(
        &ana,
        "broken",
        "exec mesh30k agent attach broken --on-event -- false",
    );
    ok(
        &ana,
        "until mesh30k event cascade --dry-run --to camera,broken; do :; done",
    );
    let calls = || {
        read(&ana, "camera.log")
            .lines()
            .map(|line| line.trim().to_owned())
            .collect::<Vec<_>>()
    };

    let sent = ok(
        &ana,
        r"printf '\377\000' | mesh30k event broadcast - --to camera@ben --json",
    );
    let report: Value = serde_json::from_str(&sent).unwrap();
    assert!(
        report["selected"] == 1 && report["acted"] == 1 && report["emulated"] == 0,
        "{report}"
    );
    assert!(
        report["agents"][0]["name"] == "camera" && report["agents"][0]["member"] == "ben",
        "{report}"
    );
    assert_eq!(calls(), ["ff 00"]);
    exits(
        &ana,
        4,
        &format!("mesh30k event cancel {}", report["event"]),
        &["too late"],
    );
    let id = report["event"].as_str().unwrap();
    ok(
        &ana,
        &format!("mesh30k event show {id:.16} && mesh30k doctor late {id:.16}"),
    );

    let interrupt = "mesh30k event broadcast c --in 30s 2>said &\n\
        until grep -qs Ctrl-C said; do :; done; kill $!; wait $!";
    let cancelled = exits(&ana, 130, interrupt, &[]);
    assert!(cancelled.stdout.contains("cancelled"), "{cancelled:?}");

    let failed = exits(
        &ana,
        1,
        "mesh30k event broadcast a",
        &["too few agents succeeded (1 of 2)"],
    );
    assert!(failed.stdout.contains("but 1 then failed"), "{failed:?}");
    let list = exits(&ana, 0, "mesh30k event list", &[]).stdout;
    assert_eq!(
        list.lines()
            .skip(1)
            .filter(|row| row.contains("failed"))
            .count(),
        1,
        "{list}"
    );
    write(
        &ana,
        "go.plan",
        r#"event.start(payload="b", to=["camera", "broken"], min="100%");"#,
    );
    let run = ok(&ana, "! mesh30k plan run go.plan --yes 2>&1");
    assert!(run.contains("the minimum is 2"), "{run}");
    assert_eq!(calls(), ["ff 00", "61", "62"]);
}
