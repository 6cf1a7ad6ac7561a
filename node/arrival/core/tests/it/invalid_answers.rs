//! Tests that a cluster lead rejects impossible answers and blames the agent that sent them.

use mesh30k_arrival_core::event::{
    AgentAnswer, AnswerBody, ArrivalParams, EventId, HostMessage, HostReply, LeadAction,
    LeadMachine, Prepare,
};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

use crate::hedging::{CLUSTER, START, TestCluster, event};

#[test]
fn invalid_answers_are_rejected_and_attributed() {
    let mut field = TestCluster::new(4, ArrivalParams::default());
    // The target time is far enough ahead that no prepare message is sent immediately.
    let signed = event(field.now + 8_000_000, false, 1);
    let id = signed.event.id;
    let target = signed.event.target;
    let deadline = signed.event.deadline;
    let prepare = Prepare {
        event: signed,
        deadline,
        sent_at: MeshTimeUs(field.now),
    };
    field.lead.on_prepare(MeshTimeUs(field.now), &prepare);
    let answer = |lead: &mut LeadMachine, at: i64, agent: u64, slot: u64, body: AnswerBody| {
        let answers = vec![AgentAnswer {
            agent: AgentId(agent),
            slot: AgentId(slot),
            body,
        }];
        lead.on_reply(
            MeshTimeUs(at),
            &HostReply {
                cluster: CLUSTER,
                host: NodeId(1 + agent % 2),
                answers,
            },
        )
    };
    let released = |at: i64| AnswerBody::Released {
        event: id,
        released: LocalTimeUs(at),
        late: false,
        is_running: false,
        clock_bound_us: None,
    };
    answer(&mut field.lead, field.now, 1, 1, released(field.now));
    assert_eq!(field.lead.counters().not_asked, 1, "before it was asked");
    let mut sent = 0;
    while sent < 4 {
        let at = field.lead.next_wakeup().unwrap();
        field.now = at.0;
        for action in field.lead.poll(at) {
            if let LeadAction::ToHost {
                message: HostMessage::Prepare(p),
                ..
            } = action
            {
                sent += p.entries.len();
            }
        }
    }
    let lead = &mut field.lead;
    answer(lead, field.now + 60_000, 1, 2, released(field.now + 50_000));
    assert_eq!(lead.counters().not_asked, 2, "for another's slot");
    for absurd in [i64::MIN, 0, START, target.0 + 60_000_000, i64::MAX] {
        answer(lead, field.now + 60_000, 1, 1, released(absurd));
    }
    assert_eq!(lead.counters().impossible, 5);
    let backwards = AnswerBody::Armed {
        event: id,
        received: LocalTimeUs(field.now + 20_000),
        started: LocalTimeUs(field.now + 20_000),
        armed: LocalTimeUs(field.now + 19_000),
    };
    answer(lead, field.now + 60_000, 1, 1, backwards);
    assert_eq!(lead.counters().impossible, 6);
    answer(lead, target.0 + 20_000, 1, 1, released(target.0));
    answer(lead, target.0 + 21_000, 1, 1, released(target.0));
    assert_eq!(lead.counters().twice, 1);
    let other = EventId::new(MeshTimeUs(5), &[7; 32]);
    answer(
        lead,
        target.0 + 21_000,
        2,
        2,
        AnswerBody::GaveUp { event: other },
    );
    assert_eq!(lead.counters().unknown, 1);
    let faults: Vec<u32> = lead
        .model()
        .agents(target)
        .iter()
        .map(|view| view.faults)
        .collect();
    assert_eq!(faults, [9, 0, 0, 0]);
}
