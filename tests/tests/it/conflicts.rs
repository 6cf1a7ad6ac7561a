//! The conflict log across a change of the validators.

use mesh30k_api::conflicts::ConflictChain;
use mesh30k_api::harness::Injection;
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, SectorId, TimeMs};
use mesh30k_membership_core::conflict::{
    ChallengeResponse, Conflict, Finding, Observation, SignedChallengeResponse,
};
use mesh30k_tests::member::Member;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_types::time::TimeUs;

const LOG: &str = "/v1/conflicts/log?sector=0";

fn wrong_digest(agent: AgentId) -> Conflict {
    let event = EventId::new(TimeUs(0), &[0; 32]);
    let observation = Observation::Digest {
        event,
        expected: Hash::ZERO,
        said: "no".to_owned(),
    };
    let response = ChallengeResponse {
        agent,
        input: Hash::ZERO,
        digest: Hash::ZERO,
        context: Hash::ZERO,
    };
    let finding = Finding::Asked(SignedChallengeResponse {
        response,
        signature: Signature([0; 64]),
    });
    Conflict {
        at: TimeMs(0),
        agent,
        reporter: NodeId(1),
        observation,
        finding,
    }
}

#[test]
fn quarantine_outlasts_a_change_of_validators() {
    let mut ana = Member::new("ana");
    ana.start("init", "lab --set harness.enabled=true");
    ana.wait_ready();
    let owner = ana.api().as_owner().unwrap();
    let injection = Injection::Conflicts {
        sector: SectorId(0),
        conflicts: vec![wrong_digest(AgentId(1_000_000))],
    };
    wait_until("the conflict is logged", OUTCOME_TIMEOUT, || {
        owner
            .post::<_, ()>("/v1/harness/conflicts", &injection)
            .map_err(|error| error.to_string())
    });
    let logged = owner.get::<ConflictChain>(LOG).unwrap().records;
    assert!(logged[0].case.quarantines());

    let others = ["ben", "cleo"].map(|name| ana.add(name));
    wait_until("the new voters have the log", OUTCOME_TIMEOUT, || {
        let has_log = |member: &Member| member.dir().join("conflicts/0").exists();
        if others.iter().all(has_log) {
            Ok(())
        } else {
            Err(String::new())
        }
    });
    let inherited = wait_until("the coordinator answers", OUTCOME_TIMEOUT, || {
        owner
            .get::<ConflictChain>(LOG)
            .map_err(|error| error.to_string())
    });
    assert_eq!(inherited.records, logged);
}
