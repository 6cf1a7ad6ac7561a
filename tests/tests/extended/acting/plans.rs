//! A plan's `retries` never makes an agent act twice.

use mesh30k_tests::native::{exits, ok, read, started, write};

/// The first event fails after the program has acted. The second one succeeds, but its block fails.
const PLAN: &str = r#"
first = event.start(payload="jam\n", to=["camera"], retries=2, on_failure="skip");
do(retries=2, after=first) {
  second = event.start(payload="shoot\n", to=["camera"]);
  file.join(from=[second.id], check=false);
}"#;

#[test]
fn retries_do_not_repeat_an_event() {
    let ana = started("ana", "init", "lab");
    write(
        &ana,
        "camera.sh",
        r#"read -r order; echo "$order" >> calls; [ "$order" = shoot ]"#,
    );
    write(&ana, "go.plan", PLAN);
    ok(
        &ana,
        "mesh30k agent attach camera --on-event --save -- sh camera.sh",
    );
    exits(&ana, 1, "mesh30k plan run go.plan --yes", &["file.join"]);
    assert_eq!(read(&ana, "calls"), "jam\nshoot\n");
}
