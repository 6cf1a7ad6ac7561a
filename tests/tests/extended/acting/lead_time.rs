//! The lead time that a node chooses for programs, over a link of 150 ms with jitter.

use std::thread;
use std::time::Duration;

use mesh30k_api::events::EventReport;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::distant_pair;

use super::witness::{Witness, broadcast, wait_attached};

/// Longer than the time after which nodes close an idle stream.
const IDLE_PAUSE: Duration = Duration::from_secs(75);

#[test]
#[ignore = "bounds the lead time, and waits for streams to close: make soak"]
fn measured_lead_time_is_short_and_no_program_misses_it() {
    let [ana, ben] = distant_pair();
    let mut witness = Witness::new(&ana.shell);
    let programs = [
        witness.attach_sdk(ben.api().base(), &["lamp"]),
        witness.attach_plain(ben.api().base(), "camera", "--on-event", ""),
    ];
    wait_attached(&ana.shell, &programs, 2);

    let unmeasured = both_act(&ana, &mut witness);
    assert!(unmeasured.lead_us > 2_000_000, "{unmeasured:?}");
    let leads_us: Vec<i64> = (0..20)
        .map(|_| both_act(&ana, &mut witness).lead_us)
        .collect();
    let shortest_us = *leads_us.iter().min().unwrap();
    assert!(shortest_us < 1_300_000, "{leads_us:?}");

    thread::sleep(IDLE_PAUSE);
    both_act(&ana, &mut witness);
}

/// Lets the node choose T, and checks the report's times against the link and the programs' log.
fn both_act(ana: &Member, witness: &mut Witness) -> EventReport {
    let report = witness.check(&broadcast(&ana.shell, "").ended()).counts;
    assert_eq!(report.acted, 2, "{report:?}");
    let ready_us = report.ready_after_us.unwrap() as i64;
    let acted_us = report.acted_after_us.unwrap() as i64;
    println!(
        "lead {} ms, ready after {} ms, acted after {} ms",
        report.lead_us / 1_000,
        ready_us / 1_000,
        acted_us / 1_000
    );

    // No news can cross the link in less than 50 ms.
    let calls = witness.calls("prepare");
    let prepared_us = calls.last().unwrap().time_us - (report.at_us - report.lead_us);
    assert!(
        ready_us > prepared_us.max(100_000) && ready_us < report.lead_us,
        "the handler ran after {prepared_us} us: {report:?}"
    );
    assert!(acted_us > report.lead_us + 50_000, "{report:?}");
    report
}
