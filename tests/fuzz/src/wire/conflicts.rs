//! Fuzz target for conflict detection messages: challenges, suspicions and conflict logs.

#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/repair/src/conflicts/wire.rs"]
mod wire;

use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, SectorId, TimeMs};
use mesh30k_membership_core::conflict::{
    ChallengeResponse, Conflict, ConflictDecision, ConflictRecord, Decider, Finding, Intake,
    LogCopy, Observation, Outbox, Resolution, ResolveCommand, Rule, Suspicion, verify_chain,
};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::lead::{SectorEntry, SectorState};
use mesh30k_types::command::SignedCommand;
use mesh30k_types::time::TimeUs;
use wire::{Chain, Challenge, ConflictRequest};

use super::MAX_BYTES;
use crate::common::key;
use crate::request::{Request as _, Table as _};
use crate::samples::Message;
use crate::strict::{choose, strict, through_json};
use crate::world::CERTIFIED;

const SECTOR: SectorId = SectorId(0);

/// Decodes a request, a response, or the log entries that a coordinator proposes.
pub fn conflict_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 3) else {
        return;
    };
    match kind {
        0 => {
            if let Some(ConflictRequest::Report { suspicions, .. }) = strict(bytes, MAX_BYTES) {
                let mut outbox = Outbox::default();
                assert!(
                    suspicions
                        .into_iter()
                        .filter(Suspicion::is_coherent)
                        .all(|it| outbox.push(it))
                );
            }
        }
        1 => {
            ConflictRequest::visit(&mut super::Answers(bytes));
            if let Ok(Ok(all)) = Challenge::decode_answer(bytes) {
                let mut signed = all
                    .iter()
                    .filter(|it| it.is_signed_by(&key(1).public(), &CERTIFIED.world.context));
                assert!(
                    signed.all(|it| it.response == testimony()),
                    "this response was never signed: {all:?}"
                );
            }
            if let Ok(Ok(records)) = Chain::decode_answer(bytes) {
                through_json(&records);
            }
        }
        _ => drop(strict(bytes, MAX_BYTES).map(apply)),
    }
}

/// Applies the entries to a conflict log. Asserts that its hash chain verifies, that the quarantine
/// list matches its cases, and that it survives a snapshot round trip.
fn apply(entries: Vec<SectorEntry>) -> SectorState {
    let mut state = SectorState::new(SECTOR);
    for (index, entry) in (1..).zip(entries) {
        if matches!(
            entry,
            SectorEntry::Conflicts(_) | SectorEntry::Resolutions(_) | SectorEntry::Inherited(_)
        ) {
            state.apply(FencingToken::new(1, index), &entry.encode());
        }
    }
    let log = state.conflicts();
    assert_eq!(verify_chain(log.chain(0)), Ok(log.head()));
    let held = log
        .cases()
        .filter(|case| case.quarantines())
        .map(|case| case.conflict.agent);
    assert_eq!(log.quarantine().agents, held.collect());
    let mut intake = Intake::new(log, TimeMs(0));
    assert!(
        log.cases()
            .filter(|case| !case.is_closed())
            .all(|case| intake.admit(&case.conflict).is_err())
    );
    assert_eq!(
        SectorState::restore(SECTOR, &state.snapshot())
            .expect("its own snapshot")
            .conflicts(),
        log
    );
    state
}

fn testimony() -> ChallengeResponse {
    let hash = Hash([1; 32]);
    ChallengeResponse {
        agent: AgentId(1),
        input: hash,
        digest: hash,
        context: hash,
    }
}

/// Returns the seed inputs.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let agent = AgentId(1);
    let at = TimeMs(1);
    let signed = testimony().sign(&CERTIFIED.world.context, &key(1));
    let event = EventId::new(TimeUs(0), &[0; 32]);
    let observation = Observation::Digest {
        event,
        expected: Hash([1; 32]),
        said: "no".to_owned(),
    };
    let report = ConflictRequest::Report {
        sector: SECTOR,
        suspicions: vec![Suspicion::new(agent, observation.clone())],
    };
    let found = |finding| Conflict {
        at,
        agent,
        reporter: NodeId(2),
        observation: observation.clone(),
        finding,
    };
    let entries = vec![
        SectorEntry::Conflicts(vec![found(Finding::Asked(signed)), found(Finding::Nothing)]),
        SectorEntry::Resolutions(vec![(
            1,
            Resolution {
                at,
                decision: ConflictDecision::Released,
                by: Decider::Rule(Rule::Reload),
            },
        )]),
    ];
    let answer = |answer: bytes::Bytes| [&[1], &answer[..]].concat();
    vec![
        ("report", encode(&(0_u8, report))),
        ("testimony", answer(Challenge::answer(&Ok(vec![signed])))),
        ("entries", encode(&(2_u8, &entries))),
        (
            "chain",
            answer(Chain::answer(&Ok(apply(entries)
                .conflicts()
                .chain(0)
                .cloned()
                .collect()))),
        ),
    ]
}

pub(crate) fn messages() -> Vec<Message> {
    vec![
        Message::borsh::<ConflictRecord>("conflict-record"),
        Message::borsh::<LogCopy>("conflict-log-copy"),
        Message::borsh::<SignedCommand<ResolveCommand>>("resolve-command"),
    ]
}
