//! Diagnosis for events started by other nodes: whether this node's agents missed the event, and
//! why.

use mesh30k_api::report::LastEventRow;
use mesh30k_arrival::ParticipationRecord;
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::SpanMs;
use mesh30k_membership_core::sli::{Granularity, Window};
use mesh30k_types::time::TimeUs;

use super::{DiagnosisBuilder, count};
use crate::state::Member;

/// This node's participation in an event.
pub(super) enum Participation {
    Heard(ParticipationRecord),
    /// The event reached a sector in which this node has agents, but this node did not receive it.
    Unheard(LastEventRow),
}

impl Participation {
    pub(super) const fn event(&self) -> EventId {
        match self {
            Self::Heard(own) => own.event,
            Self::Unheard(row) => row.event,
        }
    }

    pub(super) fn target(&self) -> TimeUs {
        match self {
            Self::Heard(own) => own.target,
            Self::Unheard(row) => TimeUs(
                i64::try_from(row.at.0)
                    .unwrap_or(i64::MAX)
                    .saturating_mul(1_000),
            ),
        }
    }
}

/// Returns this node's participation in the given event. Defaults to the latest event whose target
/// time T has passed.
pub(super) async fn gather(member: &Member, named: Option<EventId>) -> Option<Participation> {
    let roster = member.mesh.roster();
    let now = member.mesh.now();
    let heard = member.arrival.participation();
    let mut sectors: Vec<_> = roster
        .hosted_by(member.mesh.me())
        .map(|agent| agent.cluster.sector)
        .collect();
    sectors.sort_unstable();
    sectors.dedup();

    let last = member
        .mesh
        .sectors()
        .slis()
        .report(sectors, Window::Each(Granularity::Hour))
        .await
        .last_event;

    let unheard = last
        .filter(|row| heard.iter().all(|own| own.event != row.event))
        .map(Participation::Unheard);
    let candidates = heard.into_iter().map(Participation::Heard).chain(unheard);
    candidates
        .filter(|own| own.target() <= now && named.is_none_or(|id| id == own.event()))
        .max_by_key(Participation::target)
}

pub(super) fn explain(why: &mut DiagnosisBuilder, own: &Participation, now: TimeUs) {
    match own {
        Participation::Heard(own) => heard(why, own),
        Participation::Unheard(_) => why.cause(
            "This node did not receive the last event in its sector. Either the event selected \
             none of its agents, or this node or their cluster lead was stopped or partitioned. (A \
             restart also clears the node's event history.)",
            Some("mesh30k node logs"),
        ),
    }

    let age = SpanMs(now.since_us(own.target()).unsigned_abs() / 1_000);
    let text = format!(
        "That event's target time T was {age} ago. If there was a later event, it never reached \
         this node, and any of this node's agents that it targeted missed it. For the counts of \
         all agents, query the node that started the event."
    );
    why.note(text, None);
}

fn heard(
    why: &mut DiagnosisBuilder,
    &ParticipationRecord {
        target,
        heard,
        on_time,
        unprepared,
        off_target,
        missed,
        ..
    }: &ParticipationRecord,
) {
    let apart = SpanMs(heard.since_us(target).unsigned_abs() / 1_000);
    if heard > target {
        let text = format!(
            "This node received the event only {apart} after T: the node or its network path was \
             stalled."
        );
        why.cause(text, Some("mesh30k doctor"));
    } else {
        if unprepared > 0 {
            let agents = count(unprepared, "agent");
            why.cause(
                format!(
                    "{agents} on this node did not become ready by T. The node received the event \
                     {apart} before T."
                ),
                None,
            );
        }
        if off_target > 0 {
            let text = format!(
                "{} on this node prepared in time but acted more than 10 ms from T: this machine \
                 was busy, or a clock was unstable.",
                count(off_target, "agent")
            );
            why.cause(text, None);
        }
    }

    if missed > 0 {
        why.cause(
            format!(
                "{} on this node failed, did not act or did not report.",
                count(missed, "agent")
            ),
            None,
        );
    }
    why.note(
        format!("Of this node's agents, {on_time} acted within 10 ms of T."),
        None,
    );
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn distinguishes_late_delivery_slow_work_and_busy_host() {
        let output = |heard_ms: i64, unprepared, off_target| {
            let event = EventId::new(TimeUs(0), &[0; 32]);
            let target = TimeUs(0);
            let heard = TimeUs(heard_ms * 1_000);
            let own = ParticipationRecord {
                event,
                target,
                heard,
                missed: 0,
                on_time: 9,
                unprepared,
                off_target,
            };
            causes(|why| explain(why, &Participation::Heard(own), target))
        };
        assert_eq!(output(-700, 0, 0), "");
        assert!(output(40, 3, 0).starts_with("This node received the event only 40 ms after T"));
        assert!(output(-700, 3, 0).starts_with(
            "3 agents on this node did not become ready by T. The node received the event 700 ms"
        ));
        assert!(output(-700, 0, 1).contains("this machine was busy"));
    }
}
