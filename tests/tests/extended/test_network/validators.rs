//! Validators join and leave a test network, and the chain never stops.

use mesh30k_api::validators::ValidatorsAnswer;
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::{Person, READY};

#[track_caller]
fn wait_for_seats(person: &Person, what: &str, holds: impl Fn(&ValidatorsAnswer) -> bool) {
    wait_until(what, OUTCOME_TIMEOUT, || match person.client.validators() {
        Ok(answer) if holds(&answer) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn absent_candidate_is_seated_when_it_returns_and_the_founder_leaves() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [ana, ben, cem] =
        ["ana", "ben", "cem"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let founder_node = ana.starts(&format!(
        "mesh30k network launch harbour --address 127.0.0.1 --parameter voting_ms=10s --parameter \
         timelock_ms=0s --set network.publish=127.0.0.1:{}",
        ports.free().unwrap()
    ));
    founder_node.wait_for(READY);
    let refused = ana.shell.run(&["node", "leave"]);
    assert!(
        refused.code == Some(4) && unwrapped(&refused.stderr).contains("the last validator"),
        "{refused:?}"
    );

    // Ben applies, and presses Ctrl-C before the vote ends.
    let said = founder_node.said();
    let applications: Vec<&str> = said
        .lines()
        .map(str::trim)
        .filter(|line| line.contains(" --validator "))
        .collect();
    let ben_node = ben.starts(applications[0]);
    let _cem_node = cem.starts(applications[1]);
    ben_node.wait_for("applied for a seat");
    ben_node.interrupt();
    wait_for_seats(&ana, "only Ben is missing", |seats| {
        seats.candidates.len() == 2 && seats.absent.len() == 1
    });
    let shown = unwrapped(&ana.shell.run_ok("gov info validators"));
    assert_eq!(shown.matches("is approved").count(), 2, "{shown}");
    ana.shell.run_ok("wallet send 1 node:2");

    let _ben_node = ben.starts("mesh30k join");
    wait_for_seats(&ana, "both are seated", |seats| seats.validators.len() == 3);

    // Leaving also unseats Ben or Cem, so it needs consent.
    for (options, code) in [(&["--dry-run"][..], 0), (&[], 4)] {
        let warned = ana.shell.run(&[&["node", "leave"], options].concat());
        assert!(
            warned.code == Some(code) && unwrapped(&warned.stderr).contains("also loses its seat"),
            "{warned:?}"
        );
    }
    wait_for_seats(&ana, "nobody is leaving", |seats| {
        seats.validators.len() == 3 && seats.leaving.is_empty()
    });

    assert!(unwrapped(&ana.shell.run_ok("node leave --yes")).contains("safe to stop"));
    drop(founder_node);
    wait_for_seats(&cem, "one validates and one waits", |seats| {
        (seats.validators.len(), seats.candidates.len()) == (1, 1)
    });
    for person in [&ben, &cem] {
        person.shell.run_ok("wallet send 1 node:1");
    }
}
