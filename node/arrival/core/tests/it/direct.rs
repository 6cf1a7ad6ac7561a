//! An orchestrator whose tree is dead. Agent `n` is on host `n`.

use mesh30k_arrival_core::event::{
    AgentAnswer, AgentLink, AnswerBody, ArrivalParams, Decision, Delivery, Enrolment, Event,
    EventKind, HostReply, MINIMUM_CHECK_US, Milestone, MissReason, ParentAction, ParentMachine,
    Preparation, Prepare, Stage, Strategy, UpMessage,
};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, ChainId, ClusterId, Hash, NodeId, Scope, SectorId,
};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

const START: MeshTimeUs = MeshTimeUs(0);
const T: MeshTimeUs = MeshTimeUs(5_000_000);

fn start(minimum: u32) -> (ParentMachine, Event) {
    let event = Event {
        minimum,
        prepare_ms: 60_000,
        ..EventKind::Broadcast.event(Strategy::Hold, T, Vec::new(), &[1; 32])
    };
    let context = ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash::ZERO,
    };
    let signed = event.clone().sign(&context, &SecretKey::from_seed([3; 32]));
    let sector = Enrolment {
        child: Scope::Sector(SectorId(0)),
        agents: [2, 0, 0, 0, 0, 0],
        has_attached: true,
    };
    let mut root = ParentMachine::new(Scope::Global, ArrivalParams::default());
    root.on_prepare(
        START,
        &Prepare {
            deadline: event.deadline,
            event: signed,
            sent_at: START,
        },
        &[sector],
    );
    let capabilities = Capabilities::ATTACHED.0;
    let link = |n| AgentLink {
        agent: AgentId(n),
        host: NodeId(n),
        class: AgentClass::A,
        capabilities,
    };
    assert_eq!(
        decisions(root.open_direct(START, event.id, &[link(0), link(1)])),
        [Decision::Prepare; 2]
    );
    (root, event)
}

fn decisions(actions: Vec<ParentAction>) -> Vec<Decision> {
    let decision = |action| {
        if let ParentAction::ToHost { order, .. } = action {
            Some(order.decision)
        } else {
            None
        }
    };
    actions.into_iter().filter_map(decision).collect()
}

/// Returns a reply in which host 0 also answers for the agent of host 1.
fn reply(body: &AnswerBody) -> HostReply {
    let answers = [0, 1]
        .map(AgentId)
        .map(|agent| AgentAnswer {
            agent,
            slot: agent,
            body: body.clone(),
        })
        .to_vec();
    HostReply {
        cluster: ClusterId {
            sector: SectorId(0),
            index: 0,
        },
        host: NodeId(0),
        answers,
    }
}

#[test]
fn hosts_hear_whether_the_minimum_is_met() {
    for (minimum, stays_online, decision) in [
        (1, true, Decision::Go),
        (2, true, Decision::Cancel),
        (1, false, Decision::Cancel),
    ] {
        let (mut root, event) = start(minimum);
        let at = LocalTimeUs(0);
        let armed = AnswerBody::Armed {
            event: event.id,
            received: at,
            started: at,
            armed: at,
        };
        root.on_direct_reply(START, &reply(&armed));
        let roll_call = T.minus_us(2_000_000);
        assert_eq!(decisions(root.poll(roll_call)), [Decision::Prepare; 2]);
        if stays_online {
            root.on_direct_reply(roll_call, &reply(&armed));
        }
        assert_eq!(
            decisions(root.poll(T.minus_us(MINIMUM_CHECK_US)))[..2],
            [decision; 2]
        );
        assert_eq!(decisions(root.on_cancel(event.id)), [Decision::Cancel; 2]);
    }
}

#[test]
fn summary_has_a_conflict_after_a_start_and_silent_hosts_are_reminded() {
    let (
        mut root,
        Event {
            id: event,
            deadline,
            ..
        },
    ) = start(0);
    let released = LocalTimeUs(T.0 + 7);
    let started = AnswerBody::Released {
        event,
        released,
        late: false,
        is_running: true,
        clock_bound_us: None,
    };
    root.on_direct_reply(T, &reply(&started));
    root.on_direct_reply(
        T,
        &reply(&AnswerBody::Missed {
            event,
            miss: MissReason::Conflict.into(),
        }),
    );
    let actions = root.poll(deadline);
    let ParentAction::ToParent(UpMessage::Aggregate(summary)) = &actions[0] else {
        panic!("{actions:?}")
    };
    let rows = summary.tally.outcomes.iter();
    let rows: Vec<_> = rows
        .map(|row| {
            (
                row.stage,
                row.start_error_us,
                row.miss.as_ref().unwrap().reason,
            )
        })
        .collect();
    assert_eq!(
        rows,
        [
            (Stage::Started, Some(7), MissReason::Conflict),
            (Stage::Selected, None, MissReason::NoAnswer)
        ]
    );
    assert!(summary.tally.is_consistent());
    assert_eq!(decisions(actions), [Decision::Prepare]);
    assert!(
        root.next_wakeup() > Some(deadline),
        "a due timer would spin"
    );
}

/// Delivers the answer of each host at `now`, and returns the milestones that they complete.
fn both_answer(root: &mut ParentMachine, now: MeshTimeUs, body: &AnswerBody) -> Vec<Milestone> {
    let mut milestones = Vec::new();
    for host in [0, 1].map(NodeId) {
        assert_eq!(milestones, [], "one of two programs is not 95 %");
        for action in root.on_direct_reply(
            now,
            &HostReply {
                host,
                ..reply(body)
            },
        ) {
            if let ParentAction::Reached { milestone, .. } = action {
                milestones.push(milestone);
            }
        }
    }
    milestones
}

#[test]
fn direct_answers_complete_each_milestone_once() {
    let (mut root, Event { id: event, .. }) = start(0);
    let at = LocalTimeUs(0);
    let armed = AnswerBody::Armed {
        event,
        received: at,
        started: at,
        armed: at,
    };
    let started = AnswerBody::Released {
        event,
        released: LocalTimeUs(T.0),
        late: false,
        is_running: true,
        clock_bound_us: None,
    };
    let received = AnswerBody::Received { event };
    for (now, body, milestones) in [
        (START, &received, &[][..]),
        (START, &armed, &[Milestone::Ready]),
        (START, &armed, &[]),
        (T, &started, &[Milestone::Acted]),
        (T, &AnswerBody::Finished { event }, &[]),
    ] {
        assert_eq!(both_answer(&mut root, now, body), milestones, "{body:?}");
    }
}

#[test]
fn next_lead_time_follows_the_round_trip_unless_a_program_was_too_slow() {
    for (reason, lead_ms) in [(MissReason::Refused, 523), (MissReason::NotReady, 3_300)] {
        let (mut root, event) = start(0);
        let received = AnswerBody::Received { event: event.id };
        both_answer(&mut root, START.plus_us(200_000), &received);
        both_answer(&mut root, START.plus_us(900_000), &received);
        let missed = AnswerBody::Missed {
            event: event.id,
            miss: reason.into(),
        };
        both_answer(&mut root, T, &missed);
        root.poll(event.deadline);

        let delivery = Delivery {
            tree_us: Some(10_000),
            paths: root.host_paths(),
        };
        let next = Preparation::of(event.deadline, [(NodeId(0), 500)], delivery, None);
        assert_eq!(next.ample_us / 1_000, lead_ms);
    }
}
