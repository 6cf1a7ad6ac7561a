use mesh30k_ledger::types::NetworkKind;
use mesh30k_membership_core::test_support::{registration, report};
use mesh30k_tasks_core::placement::calls::ObservedCalls;
use mesh30k_tasks_core::schedule::Scheduler;
use mesh30k_tasks_core::spec::Prefer;
use mesh30k_types::wire::Hlc;

use super::*;

/// Returns the candidate for an agent on a host of the same number, which reports a work time of
/// `work_us`.
fn agent(number: u64, work_us: u64, price_uftns: u64) -> Candidate {
    let mut record = Record::new(
        &registration(number, number, AgentClass::C),
        &report(number, work_us),
        Hlc::default(),
        1,
    );
    record.impedance.processing_p50_us = work_us;
    record.reliability_ppm = Some(1_000_000);
    let host = Candidate {
        id: CandidateId {
            host: record.host,
            agent: None,
        },
        is_local: false,
        rate: Uftns::ZERO,
        mg_per_kwh: 400_000,
        is_attested: true,
        is_established: true,
        slots: 1,
        queued: 0,
        fetch_bytes: 0,
        compile_bytes: 0,
        has_project: false,
        displaceable: 0,
        latency_ms: 0,
        wait_ms: 0,
        work: None,
    };
    agent_candidate(
        &Record {
            price_uftns,
            ..record
        },
        QueueLoad::default(),
        host,
    )
}

#[test]
fn only_a_private_mesh_believes_a_reported_latency() {
    let boaster = 1;
    let cheaper = 2;
    for (kind, expected) in [
        (NetworkKind::Private, boaster),
        (NetworkKind::Public, cheaper),
    ] {
        let mut copies = [agent(boaster, 1, 200), agent(cheaper, 5_000_000, 100)];
        let call = CallKind::new(AgentQuery::default(), 0);
        ObservedCalls::default().estimate(call, &mut copies.each_mut(), kind, TimeMs(0));

        let mut scheduler = Scheduler::new(Prefer::Fast);
        scheduler.set_candidates(copies.to_vec());
        let chosen = scheduler.choose(0, 0, |_| true, TimeMs(0)).unwrap();
        assert_eq!(chosen.candidate.id.agent, Some(AgentId(expected)), "{kind}");
    }
}
