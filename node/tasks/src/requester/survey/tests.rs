use mesh30k_ledger::types::TimeMs;
use mesh30k_membership_core::test_support::{registration, report};
use mesh30k_tasks_core::schedule::Scheduler;
use mesh30k_tasks_core::spec::Prefer;
use mesh30k_types::wire::Hlc;

use super::*;

/// Returns the candidate for an agent on a host of the same number, which reports a response time
/// of `z_us`.
fn agent(number: u64, z_us: u64, price_uftns: u64, kind: NetworkKind) -> Candidate {
    let record = Record::new(
        &registration(number, number, AgentClass::C),
        &report(number, z_us),
        Hlc::default(),
        1,
    );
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
        displaceable: 0,
        latency_ms: 0,
        wait_ms: 0,
    };
    agent_candidate(
        &Record {
            price_uftns,
            ..record
        },
        host,
        kind,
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
        let mut scheduler = Scheduler::new(Prefer::Fast);
        scheduler.set_candidates(vec![
            agent(boaster, 1, 200, kind),
            agent(cheaper, 5_000_000, 100, kind),
        ]);
        let chosen = scheduler.choose(0, 0, |_| true, TimeMs(0)).unwrap();
        assert_eq!(chosen.candidate.id.agent, Some(AgentId(expected)), "{kind}");
    }
}
