//! A host shares its slots among people, however much each has queued.

use std::fs;
use std::time::Duration;

use mesh30k_tests::native::{Lab, ok};
use mesh30k_tests::wait::wait_until;

#[test]
fn later_backlogs_do_not_wait_for_an_earlier_one() {
    let lab = Lab::start();
    let [ana, ben, cleo] = &lab.members;
    let dir = tempfile::tempdir().unwrap();
    let shown = dir.path().display();
    let script = format!("cat >> {shown}/log; until [ -e {shown}/open ]; do sleep 0.1; done");
    ok(
        cleo,
        &format!("mesh30k agent attach gate --save --no-trial --slots 1 -- sh -c '{script}'"),
    );
    for (user, count) in [(ana, 6), (ben, 2), (cleo, 2)] {
        ok(
            user,
            &format!(
                "for n in $(seq {count}); do echo {}$n | mesh30k run gate --detach; done",
                user.name
            ),
        );
    }
    fs::write(dir.path().join("open"), "").unwrap();

    let log = wait_until("all calls have started", Duration::from_secs(60), || {
        let log = fs::read_to_string(dir.path().join("log")).map_err(|error| error.to_string())?;
        if log.lines().count() == 10 {
            Ok(log)
        } else {
            Err(log)
        }
    });
    let place = |call: &str| log.find(call).unwrap();
    assert!(place("ben1").max(place("cleo1")) < place("ana6"), "{log}");
}
