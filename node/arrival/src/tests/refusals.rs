use std::time::Duration;

use bytes::Bytes;
use mesh30k_api::events::{PlanRequest, Recipient};
use mesh30k_arrival_core::event::{
    AgentAnswer, AggregatedAck, AnswerBody, DownMessage, Event, EventId, EventKind, HostReply,
    InvalidEvent, LeadTimeReport, MAX_NAMED_AGENTS, MAX_RUNS, Prepare, Probe, Session, SignedEvent,
    Strategy, Tally, UpMessage,
};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, Scope, SectorId};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::lead::{Rank, Tenure};
use mesh30k_runtime::clock::wall_us;
use mesh30k_types::time::TimeUs;

use super::super::wire::{
    AnswerGroup, Bundled, ClusterLeadTimes, EventAnswers, Message, MessageCodec,
};
use super::super::*;
use super::fixture::{AGENTS, Trio, cluster_of, context, host_key, signed, unsigned};
use super::until::holds_within;

/// Test fixture that starts invalid events on node 1 and tracks the expected refusal counters.
struct Bench {
    trio: Trio,
    counted: Vec<&'static str>,
}

impl Bench {
    async fn refusal(&mut self, event: SignedEvent, counter: &'static str) -> EventError {
        self.counted.push(counter);
        self.trio.nodes[0]
            .start(event, Admission::Anyway)
            .await
            .unwrap_err()
    }

    /// Asserts that every refusal incremented its own counter and that no event was sent.
    fn settle(&self) {
        let counters = self.trio.nodes[0].counters();
        for name in &self.counted {
            let wanted = self.counted.iter().filter(|other| *other == name).count() as u64;
            assert_eq!(counters.get(name), Some(&wanted), "{name} in {counters:?}");
            let line = format!("mesh30k_arrival_refused_total{{reason=\"{name}\"}} {wanted}");
            assert!(
                self.trio.metrics(1).lines().any(|found| found == line),
                "no {line}"
            );
        }
        assert_eq!(self.trio.sent_down(), 0);
    }
}

fn soon_event(at_us: i64) -> Event {
    unsigned(EventKind::Cascade, Strategy::Hold, at_us, b"")
}

#[tokio::test]
async fn each_invalid_event_has_distinct_error() {
    let mut bench = Bench {
        trio: Trio::start(),
        counted: Vec::new(),
    };
    let soon = wall_us() + 60_000_000;
    let cascade = |at_us| signed(EventKind::Cascade, Strategy::Hold, at_us, b"");
    let sign = |event: Event| event.sign(&context(), &super::fixture::operator());

    let mut forged = cascade(soon);
    forged.event.payload = b"more".to_vec();
    assert!(matches!(
        bench.refusal(forged, "start_signature").await,
        EventError::Event(InvalidEvent::Signature)
    ));

    let stranger = SecretKey::from_seed([9; 32]);
    let foreign = soon_event(soon).sign(&context(), &stranger);
    let refused = bench.refusal(foreign, "start_not_an_operator").await;
    assert!(
        matches!(refused, EventError::Event(InvalidEvent::NotAnOperator(key)) if key == stranger.public())
    );

    let elsewhere = ChainContext {
        genesis: Hash::of(b"other genesis"),
        ..context()
    };
    let other_chain = soon_event(soon).sign(&elsewhere, &super::fixture::operator());
    let refused = bench.refusal(other_chain, "start_foreign_chain").await;
    assert!(
        matches!(refused, EventError::Event(InvalidEvent::ForeignChain { found, expected }) if found != expected)
    );

    let past = cascade(wall_us() - 1_500_000);
    assert!(matches!(
        bench.refusal(past, "start_in_past").await,
        EventError::InPast { past_ms: 1_500.. }
    ));
    for (age_us, effects) in [(60_000_000, false), (1_000_000, true)] {
        let backdated = Event {
            effects,
            ttl_ms: 600_000,
            ..unsigned(
                EventKind::Ask,
                Strategy::AtOnce,
                wall_us() - age_us,
                b"state",
            )
        };
        assert!(matches!(
            bench.refusal(sign(backdated), "start_in_past").await,
            EventError::InPast { .. }
        ));
    }
    let over = cascade(wall_us() - 60_000_000);
    assert!(matches!(
        bench.refusal(over, "start_expired").await,
        EventError::Expired { late_ms: 50_000.. }
    ));
    let far = cascade(wall_us() + 90_000_000_000);
    assert!(matches!(
        bench.refusal(far, "start_too_far_ahead").await,
        EventError::TooFarAhead { .. }
    ));

    let large = signed(
        EventKind::Broadcast,
        Strategy::Hold,
        soon,
        &[7; 64 * 1024 + 1],
    );
    let refused = bench.refusal(large, "start_payload").await;
    assert!(matches!(
        refused,
        EventError::Event(InvalidEvent::PayloadTooLarge {
            bytes: 65_537,
            limit: 65_536
        })
    ));
    let urgent = sign(Event {
        priority: 4,
        ..soon_event(soon)
    });
    let refused = bench.refusal(urgent, "start_limit").await;
    assert!(matches!(
        refused,
        EventError::Event(InvalidEvent::Limit {
            field: "priority",
            value: 4,
            limit: 3
        })
    ));

    let nobody = sign(Event {
        scope: Scope::Sector(SectorId(77)),
        ..soon_event(soon)
    });
    assert!(matches!(
        bench.refusal(nobody, "start_empty_set").await,
        EventError::EmptySet
    ));
    bench.settle();
}

#[tokio::test]
async fn named_agents_and_sessions_checked_before_sending() {
    let mut bench = Bench {
        trio: Trio::start(),
        counted: Vec::new(),
    };
    let soon = wall_us() + 60_000_000;
    let sign = |event: Event| event.sign(&context(), &super::fixture::operator());
    let naming = |agents: Vec<u64>| {
        let agents = agents.into_iter().map(AgentId).collect();
        sign(Event {
            agents,
            ..soon_event(soon)
        })
    };
    let refused = bench
        .refusal(
            naming(vec![5, AGENTS + 1, AGENTS + 2]),
            "start_unknown_agents",
        )
        .await;
    assert!(
        matches!(
            refused,
            EventError::UnknownAgents {
                first: AgentId(61),
                unknown: 2
            }
        ),
        "{refused:?}"
    );
    let refused = bench
        .refusal(naming(vec![5, 4]), "start_agents_out_of_order")
        .await;
    assert!(matches!(
        refused,
        EventError::Event(InvalidEvent::AgentsOutOfOrder(AgentId(4)))
    ));
    let many = naming((0..=MAX_NAMED_AGENTS as u64).collect());
    let refused = bench.refusal(many, "start_limit").await;
    let limit = InvalidEvent::Limit {
        field: "number of named agents",
        value: 4_097,
        limit: 4_096,
    };
    assert!(matches!(refused, EventError::Event(found) if found == limit));

    let helper = SecretKey::from_seed([77; 32]);
    let session = |until| {
        Session::grant(
            &context(),
            &super::fixture::operator(),
            helper.public(),
            TimeUs(until),
        )
    };
    let by = |session, key: &SecretKey| soon_event(soon).sign_by_session(&context(), key, session);
    let refused = bench
        .refusal(by(session(soon - 1), &helper), "start_session_expired")
        .await;
    assert!(
        matches!(refused, EventError::Event(InvalidEvent::SessionExpired { expires, target }) if expires < target)
    );
    let stranger = SecretKey::from_seed([9; 32]);
    let refused = bench
        .refusal(by(session(soon), &stranger), "start_forged_session")
        .await;
    assert!(matches!(
        refused,
        EventError::Event(InvalidEvent::ForgedSession(_))
    ));

    let plan = PlanRequest {
        to: vec![Recipient::Id(AgentId(AGENTS + 9))],
        ..PlanRequest::default()
    };
    let refused = bench.trio.nodes[0].plan(&plan, Directory::default()).await;
    assert!(matches!(
        refused,
        Err(EventError::UnknownAgents {
            first: AgentId(69),
            unknown: 1
        })
    ));
    let plan = PlanRequest {
        capabilities: vec!["fly".to_owned()],
        ..PlanRequest::default()
    };
    assert!(matches!(
        bench.trio.nodes[0].plan(&plan, Directory::default()).await,
        Err(EventError::UnknownValue {
            field: "capability",
            ..
        })
    ));
    let plan = PlanRequest {
        capabilities: vec!["infer".to_owned()],
        ..PlanRequest::default()
    };
    assert!(matches!(
        bench.trio.nodes[0].plan(&plan, Directory::default()).await,
        Err(EventError::EmptySet)
    ));
    bench.settle();

    let good = by(session(soon), &helper);
    let id = bench.trio.nodes[0]
        .start(good, Admission::Anyway)
        .await
        .unwrap();
    assert_eq!(
        bench.trio.nodes[0].report(id).unwrap().selected,
        AGENTS,
        "a valid session is accepted"
    );
}

/// Number of network messages needed to deliver one event or cancellation to both coordinators and
/// their cluster leads.
const MESSAGES_OF_EVENT: u64 = 4;

#[tokio::test]
async fn duplicate_and_excess_events_are_refused() {
    let mut bench = Bench {
        trio: Trio::start(),
        counted: Vec::new(),
    };
    let soon = wall_us() + 60_000_000;
    let twice = signed(EventKind::Cascade, Strategy::Hold, soon, b"twice");
    let id = bench.trio.nodes[0]
        .start(twice.clone(), Admission::Anyway)
        .await
        .unwrap();
    assert!(bench.trio.nodes[0].cancel(id).await.unwrap());
    assert_eq!(bench.trio.nodes[0].report(id).unwrap().state, "cancelled");
    assert_eq!(bench.trio.nodes[0].report(id).unwrap().selected, AGENTS);
    let other = |n: usize| {
        signed(
            EventKind::Cascade,
            Strategy::Hold,
            soon + n as i64 * 1_000,
            b"one of many",
        )
    };
    for n in 1..MAX_RUNS {
        bench.trio.nodes[0]
            .start(other(n), Admission::Anyway)
            .await
            .unwrap();
    }
    // Nodes send from their own threads, so wait until all prepare messages and the cancellation
    // have been sent.
    let sent = MESSAGES_OF_EVENT * (MAX_RUNS as u64 + 1);
    while bench.trio.sent_down() < sent {
        tokio::task::yield_now().await;
    }
    let refused = bench.refusal(twice, "start_duplicate").await;
    assert!(
        matches!(refused, EventError::Duplicate(known) if known == id),
        "a cancelled id is still known"
    );
    let refused = bench.refusal(other(MAX_RUNS), "start_too_many").await;
    assert!(
        matches!(
            refused,
            EventError::TooMany {
                under_way: MAX_RUNS,
                limit: MAX_RUNS
            }
        ),
        "{refused:?}"
    );
    assert_eq!(bench.trio.sent_down(), sent, "neither was sent");
}

#[tokio::test]
async fn insufficient_lead_error_reports_earliest_target() {
    let trio = Trio::start();
    trio.warm().await;
    let asked = wall_us() + 20_000;
    let event = signed(EventKind::Cascade, Strategy::Hold, asked, b"");
    match trio.nodes[0].start(event, Admission::InTime).await {
        Err(EventError::InsufficientLead {
            needs_ms,
            has_ms,
            earliest_us,
            ..
        }) => {
            assert!(
                needs_ms > has_ms && earliest_us > asked,
                "needs {needs_ms} has {has_ms}"
            );
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(
        trio.nodes[0].counters().get("start_insufficient_lead"),
        Some(&1)
    );
    assert_eq!(trio.sent_down(), 0);
}

/// Delivers frames from `from` to node 1 and waits until they are processed. Returns the value of
/// `counter`.
async fn judged(trio: &Trio, from: u64, frames: &[Bytes], counter: &str) -> u64 {
    for frame in frames {
        trio.nodes[0].deliver(NodeId(from), wall_us(), frame.clone());
    }
    // Inputs are processed in order, so the reply to a later request means that the frames were
    // processed.
    let _ = trio.nodes[0]
        .plan(&PlanRequest::default(), Directory::default())
        .await;
    trio.nodes[0].counters().get(counter).copied().unwrap_or(0)
}

fn sealed(context: ChainContext, node: u64, key: u64, at_us: i64, message: &Message) -> Bytes {
    // Derive the counter from the time so that different frames get different message ids.
    let counter = u32::try_from(at_us % 1_000_000_000).unwrap();
    let mut codec = MessageCodec::new(context, NodeId(node), host_key(key), counter);
    codec
        .seal(
            &Now {
                wall_us: at_us,
                mesh: TimeUs(at_us),
                corrected_us: 0,
                bound_us: Some(0),
            },
            message,
        )
        .unwrap()
}

/// Builds the summary of a cluster with no participating agents.
fn nobody_released(event: EventId, from: Scope, sent_at: TimeUs) -> AggregatedAck {
    AggregatedAck {
        event,
        from,
        revision: 0,
        is_final: true,
        sent_at,
        prepare_delay_us: 0,
        tally: Tally::default(),
    }
}

#[tokio::test]
async fn unauthorised_messages_are_dropped_and_counted() {
    let trio = Trio::start();
    let now = wall_us();
    let led = cluster_of(3);
    let tenure = Tenure {
        fencing: FencingToken::new(1, 1),
        rank: Rank::Lead,
    };
    let item = |cluster, agent| Bundled::Probe {
        tenure,
        probe: Probe {
            cluster,
            seq: 1,
            work: false,
            agents: vec![AgentId(agent)],
        },
    };
    let probe = |cluster, agent| Message::Bundle {
        items: vec![item(cluster, agent)],
    };

    assert_eq!(
        judged(
            &trio,
            2,
            &[Bytes::from_static(b"\x01\x00garbage")],
            "malformed"
        )
        .await,
        1
    );
    assert_eq!(judged(&trio, 2, &[Bytes::new()], "malformed").await, 2);
    assert_eq!(
        judged(&trio, 2, &[Bytes::from_static(b"\x63\x00later")], "version").await,
        1
    );

    let good = sealed(context(), 2, 2, now, &probe(led, 3));
    assert_eq!(
        judged(&trio, 2, &[good.clone(), good.clone()], "duplicate").await,
        1
    );
    assert_eq!(
        judged(&trio, 99, std::slice::from_ref(&good), "stranger").await,
        1
    );
    let elsewhere = ChainContext {
        genesis: Hash::of(b"other genesis"),
        ..context()
    };
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(elsewhere, 2, 2, now, &probe(led, 3))],
            "wrong_chain"
        )
        .await,
        1
    );
    let stale = sealed(context(), 2, 2, now - 60_000_000, &probe(led, 3));
    assert_eq!(judged(&trio, 2, &[stale], "expired").await, 1);

    assert_eq!(
        judged(
            &trio,
            3,
            &[sealed(context(), 3, 3, now + 1, &probe(led, 3))],
            "not_lead"
        )
        .await,
        1
    );
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(context(), 2, 2, now + 2, &probe(led, 4))],
            "foreign_agent"
        )
        .await,
        1
    );

    let reply = HostReply {
        cluster: cluster_of(2),
        host: NodeId(3),
        answers: Vec::new(),
    };
    let bundle = Message::Bundle {
        items: vec![item(led, 4), Bundled::Answers(reply.clone()), item(led, 4)],
    };
    let reply = Message::Reply {
        reply,
        said: Vec::new(),
    };
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(context(), 2, 2, now + 3, &reply)],
            "not_host"
        )
        .await,
        1
    );
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(context(), 2, 2, now + 10, &bundle)],
            "not_host"
        )
        .await,
        2
    );
    assert_eq!(
        judged(&trio, 2, &[], "foreign_agent").await,
        3,
        "each batched item is checked"
    );

    let mut forged = signed(EventKind::Cascade, Strategy::Hold, now + 60_000_000, b"");
    forged.event.payload = b"x".to_vec();
    let prepare = Prepare {
        deadline: forged.event.deadline,
        event: forged,
        sent_at: TimeUs(now),
    };
    let down = |child| Message::Down {
        child,
        message: DownMessage::Prepare(prepare.clone()),
    };
    let to_sector = sealed(context(), 3, 3, now + 4, &down(Scope::Sector(SectorId(0))));
    assert_eq!(judged(&trio, 3, &[to_sector], "event").await, 1);
    let to_lead = sealed(
        context(),
        3,
        3,
        now + 5,
        &down(Scope::Cluster(cluster_of(2))),
    );
    assert_eq!(judged(&trio, 3, &[to_lead], "not_coordinator").await, 1);

    let event = mesh30k_arrival_core::event::EventId::new(TimeUs(now), &[3; 32]);
    let from = Scope::Cluster(led);
    let aggregate = nobody_released(event, from, TimeUs(now));
    let up = |tenure| Message::Up {
        tenure,
        message: UpMessage::Aggregate(Box::new(aggregate.clone())),
        answers: Vec::new(),
    };
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(context(), 2, 3, now + 6, &up(Some(tenure)))],
            "wrong_signer"
        )
        .await,
        1
    );
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(context(), 2, 2, now + 7, &up(None))],
            "no_right"
        )
        .await,
        1
    );
    let lead_times = |cluster| ClusterLeadTimes {
        tenure,
        report: Box::new(LeadTimeReport::empty(Scope::Cluster(cluster), TimeUs(now))),
    };
    let reports = Message::LeadTimes {
        reports: vec![lead_times(cluster_of(1)), lead_times(led)],
    };
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(context(), 2, 2, now + 9, &reports)],
            "not_lead"
        )
        .await,
        2,
        "the sender leads only one of the two clusters"
    );
    let mut torn = sealed(context(), 2, 2, now + 8, &up(Some(tenure))).to_vec();
    let last = torn.len() - 1;
    torn[last] ^= 1;
    assert_eq!(judged(&trio, 2, &[Bytes::from(torn)], "signature").await, 1);
}

#[tokio::test]
async fn nobody_leads_an_unknown_cluster() {
    let trio = Trio::start();
    let now = wall_us();
    let cluster = ClusterId {
        sector: SectorId(0),
        index: 77,
    };
    let tenure = Tenure {
        fencing: FencingToken::new(1, 1),
        rank: Rank::Lead,
    };

    let probe = Probe {
        cluster,
        seq: 1,
        work: false,
        agents: Vec::new(),
    };
    let to_host = Message::Bundle {
        items: vec![Bundled::Probe { tenure, probe }],
    };
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(context(), 2, 2, now, &to_host)],
            "no_right"
        )
        .await,
        1
    );

    let summary = nobody_released(
        EventId::new(TimeUs(now), &[3; 32]),
        Scope::Cluster(cluster),
        TimeUs(now),
    );
    let message = UpMessage::Aggregate(Box::new(summary));
    let to_coordinator = Message::Up {
        tenure: Some(tenure),
        message,
        answers: Vec::new(),
    };
    assert_eq!(
        judged(
            &trio,
            2,
            &[sealed(context(), 2, 2, now + 1, &to_coordinator)],
            "no_right"
        )
        .await,
        2
    );
}

#[tokio::test]
async fn reply_cannot_use_a_release_twice() {
    let trio = Trio::start();
    assert_eq!(judged(&trio, 2, &[], "answers").await, 0);
    let now = wall_us();
    let event = EventId::new(TimeUs(now), &[3; 32]);
    let agent = AgentId(23);
    let released = mesh30k_types::time::LocalTimeUs(now);
    let body = AnswerBody::Released {
        event,
        released,
        late: false,
        is_running: false,
        clock_bound_us: None,
    };
    let answers = vec![AgentAnswer {
        agent,
        slot: agent,
        body,
    }];
    let reply = HostReply {
        cluster: cluster_of(23),
        host: NodeId(2),
        answers,
    };
    let said = EventAnswers {
        event,
        groups: vec![AnswerGroup {
            answer: "A".to_owned(),
            slots: vec![agent],
        }],
    };
    let frame = |copies: usize, at_us: i64| {
        sealed(
            context(),
            2,
            2,
            at_us,
            &Message::Reply {
                reply: reply.clone(),
                said: vec![said.clone(); copies],
            },
        )
    };
    assert_eq!(judged(&trio, 2, &[frame(1, now)], "answers").await, 0);
    assert_eq!(judged(&trio, 2, &[frame(2, now + 1)], "answers").await, 1);
}

#[tokio::test]
async fn answers_to_an_invented_event_are_not_stored() {
    let trio = Trio::start();
    assert_eq!(judged(&trio, 2, &[], "unknown_event").await, 0);
    let now = wall_us();
    let reply = HostReply {
        cluster: cluster_of(23),
        host: NodeId(2),
        answers: Vec::new(),
    };
    let said = vec![EventAnswers {
        event: EventId::new(TimeUs(now), &[3; 32]),
        groups: Vec::new(),
    }];
    let frame = sealed(context(), 2, 2, now, &Message::Reply { reply, said });
    assert_eq!(judged(&trio, 2, &[frame], "unknown_event").await, 1);
}

#[tokio::test]
async fn oversized_batches_are_refused() {
    let trio = Trio::start();
    let now = wall_us();
    let cluster = cluster_of(3);
    let tenure = Tenure {
        fencing: FencingToken::new(1, 1),
        rank: Rank::Lead,
    };
    let item = Bundled::Estimates {
        cluster,
        tenure,
        estimates: Vec::new(),
    };
    let report = Box::new(LeadTimeReport::empty(Scope::Cluster(cluster), TimeUs(now)));
    let report = ClusterLeadTimes { tenure, report };
    let frames = |items: usize, reports: usize, at_us: i64| {
        [
            sealed(
                context(),
                2,
                2,
                at_us,
                &Message::Bundle {
                    items: vec![item.clone(); items],
                },
            ),
            sealed(
                context(),
                2,
                2,
                at_us + 1,
                &Message::LeadTimes {
                    reports: vec![report.clone(); reports],
                },
            ),
        ]
    };
    assert_eq!(judged(&trio, 2, &frames(16, 32, now), "oversized").await, 0);
    assert_eq!(
        judged(&trio, 2, &frames(17, 33, now + 2), "oversized").await,
        2
    );
}

/// The cluster lead rejects impossible answers and counts them in its metrics.
#[tokio::test]
async fn invalid_answers_are_counted_in_metrics() {
    let trio = Trio::start();
    trio.warm().await;
    // Cluster 0-0 is led by node 2; agents 3 and 6 are on node 1, agent 21 is on node 2 itself.
    let cluster = cluster_of(3);
    let now = wall_us();
    let event = signed(EventKind::Cascade, Strategy::Hold, now + 20_000_000, b"");
    let id = trio.nodes[0].start(event, Admission::Anyway).await.unwrap();
    let unknown = mesh30k_arrival_core::event::EventId::new(TimeUs(now), &[3; 32]);
    let at = mesh30k_types::time::LocalTimeUs(now);
    let released = |agent: u64, slot: u64, event| {
        let body = AnswerBody::Released {
            event,
            released: at,
            late: false,
            is_running: false,
            clock_bound_us: None,
        };
        AgentAnswer {
            agent: AgentId(agent),
            slot: AgentId(slot),
            body,
        }
    };
    // Send four invalid answers. They are for an unknown event, from another host's agent, for
    // another agent's work, and ahead of the prepare message.
    let answers = vec![
        released(3, 3, unknown),
        released(21, 21, id),
        released(3, 6, id),
        released(6, 6, id),
    ];
    let reply = Message::Reply {
        reply: HostReply {
            cluster,
            host: NodeId(1),
            answers,
        },
        said: Vec::new(),
    };
    let frame = sealed(context(), 1, 1, now, &reply);
    let wanted = [
        "lead_unknown\"} 1",
        "lead_foreign\"} 1",
        "lead_not_asked\"} 2",
    ];
    // Each node handles its inputs in order. Wait for a reply from the coordinator (node 1) and
    // then from the cluster lead. This ensures that the event has reached the cluster lead.
    for node in [0, 1] {
        trio.nodes[node]
            .plan(&PlanRequest::default(), Directory::default())
            .await
            .unwrap();
    }
    trio.nodes[1].deliver(NodeId(1), wall_us(), frame);
    let counted = || wanted.iter().all(|line| trio.metrics(2).contains(line));
    if holds_within(Duration::from_secs(5), counted).await {
        return;
    }
    let text = trio.metrics(2);
    let faults: Vec<&str> = text.lines().filter(|line| line.contains("lead_")).collect();
    panic!("{wanted:?} are not in {faults:?}");
}
