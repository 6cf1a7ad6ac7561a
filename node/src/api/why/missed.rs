//! Whether this node's own agents missed an event that another node started, and whose fault that was.

use mesh30k_api::report::LastEventRow;
use mesh30k_api::why::Explanation;
use mesh30k_arrival::Attendance;
use mesh30k_core::event::EventId;
use mesh30k_core::figures::Window;
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::SpanMs;

use super::count;
use crate::api::state::Member;

/// This node's part in an event.
pub(super) enum OwnPart {
    Heard(Attendance),
    /// The sector of its agents had it.
    Unheard(LastEventRow),
}

impl OwnPart {
    pub(super) const fn event(&self) -> EventId {
        match self {
            Self::Heard(own) => own.event,
            Self::Unheard(row) => row.event,
        }
    }

    pub(super) fn target(&self) -> TimeUs {
        match self {
            Self::Heard(own) => own.target,
            Self::Unheard(row) => TimeUs(i64::try_from(row.at.0).unwrap_or(i64::MAX).saturating_mul(1_000)),
        }
    }
}

/// Of the event that is named, else of the last one whose T has passed.
pub(super) async fn gather(member: &Member, named: Option<EventId>) -> Option<OwnPart> {
    let (roster, now, heard) = (member.mesh.roster(), member.mesh.now(), member.arrival.attendances());
    let mut sectors: Vec<_> = roster.hosted_by(member.mesh.me()).map(|agent| agent.cluster.sector).collect();
    sectors.sort_unstable();
    sectors.dedup();
    let last = member.mesh.sectors().report(sectors, Window::Total).await.last_event;
    let unheard = last.filter(|row| heard.iter().all(|own| own.event != row.event)).map(OwnPart::Unheard);
    let known = heard.into_iter().map(OwnPart::Heard).chain(unheard);
    known.filter(|own| own.target() <= now && named.is_none_or(|id| id == own.event())).max_by_key(OwnPart::target)
}

pub(super) fn explain(why: &mut Explanation, own: &OwnPart, now: TimeUs) {
    match own {
        OwnPart::Heard(own) => heard(why, own),
        OwnPart::Unheard(_) => why.cause(
            "This node has not heard of the last event in its sector. Unless none of its agents was meant, they missed it: the \
             node was stopped or cut off then, or their lead was. (It forgets events when it is started again.)",
            Some("mesh30k journal"),
        ),
    }
    let age = SpanMs(now.since_us(own.target()).unsigned_abs() / 1_000);
    let text = format!(
        "That T was {age} ago. A later event that is not known here never reached this node, and any of its agents that were meant \
         missed it. The node that started an event counts all agents."
    );
    why.fact(text, None);
}

fn heard(why: &mut Explanation, &Attendance { target, heard, thrown, on_time, unprepared, beside, .. }: &Attendance) {
    let apart = SpanMs(heard.since_us(target).unsigned_abs() / 1_000);
    let missed = count(unprepared.saturating_add(beside), "agent");
    if heard > target {
        let text = format!("This node heard of the event only {apart} after T: it stood still, or the way to it did.");
        why.cause(text, Some("mesh30k doctor"));
    } else if thrown && unprepared.max(beside) > 0 {
        why.cause(
            format!("{missed} here acted more than 10 ms from T: the event was thrown, so every delay shows, be it on the way or here."),
            None,
        );
    } else {
        if unprepared > 0 {
            let agents = count(unprepared, "agent");
            why.cause(format!("{agents} here got ready only after T, of which the node heard {apart} before."), None);
        }
        if beside > 0 {
            let text = format!(
                "{} here prepared in time, yet acted more than 10 ms from T: this machine was busy, or a clock unsteady.",
                count(beside, "agent")
            );
            why.cause(text, None);
        }
    }
    why.fact(format!("Of this node's agents {on_time} acted within 10 ms of T."), None);
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn late_word_is_told_from_slow_work_and_from_a_busy_machine() {
        let said = |heard_ms: i64, unprepared, beside| {
            let (event, target, heard) = (EventId::new(TimeUs(0), &[0; 32]), TimeUs(0), TimeUs(heard_ms * 1_000));
            let own = Attendance { event, target, heard, thrown: false, on_time: 9, unprepared, beside };
            causes(|why| explain(why, &OwnPart::Heard(own), target))
        };
        assert_eq!(said(-700, 0, 0), "");
        assert!(said(40, 3, 0).starts_with("This node heard of the event only 40 ms after T"));
        assert!(said(-700, 3, 0).starts_with("3 agents here got ready only after T, of which the node heard 700 ms"));
        assert!(said(-700, 0, 1).contains("this machine was busy"));
    }
}
