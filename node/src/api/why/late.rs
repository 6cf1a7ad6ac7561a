//! Why agents were late at T.

use std::cmp::Reverse;

use axum::Json;
use axum::extract::State;
use mesh30k_api::events::EventReport;
use mesh30k_api::troubles::TroubleKind::{Breaker, Clock, Down, Frozen, Mesh};
use mesh30k_api::why::Explanation;
use mesh30k_core::event::EventId;
use mesh30k_core::time::TimeUs;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{count, missed};
use crate::api::extract::Params;
use crate::api::problem::ApiError;
use crate::api::state::ApiState;
use crate::api::status::look;

/// The newest events among which the last complete one is looked for.
const EVENTS_MAX: usize = 64;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WhichEvent {
    /// The last complete one with a common instant when not given.
    event: Option<EventId>,
}

pub(super) async fn answer(
    State(state): State<ApiState>,
    Params(which): Params<WhichEvent>,
) -> Result<Json<Explanation>, ApiError> {
    let member = state.member()?;
    let report = match which.event {
        Some(id) => member.arrival.report(id),
        None => {
            let mut newest = member.arrival.newest_reports(EVENTS_MAX).into_iter();
            newest.find(|event| !event.at_once && event.state == "complete")
        }
    };
    let mut why = Explanation::default();
    let (event, target) = match (report, missed::gather(member, which.event).await) {
        (Some(report), own) if own.as_ref().is_none_or(|own| own.target().0 <= report.at_us) => {
            explain(&mut why, &report);
            (report.event, TimeUs(report.at_us))
        }
        (_, Some(own)) => {
            missed::explain(&mut why, &own, member.mesh.now());
            (own.event(), own.target())
        }
        (_, None) => {
            let missing =
                "this node knows of no such event since its start; ask the node where it was started, with --api";
            return Err(ApiError::not_found(missing));
        }
    };
    why.source = format!("event {event} at {}", target.to_ms());
    for trouble in look(&state).troubles {
        if matches!(trouble.kind, Down | Mesh | Frozen | Breaker | Clock) {
            why.fact(trouble.what, None);
        }
    }
    Ok(Json(why))
}

fn explain(why: &mut Explanation, event: &EventReport) {
    let show = format!("mesh30k event show {}", event.event);
    if event.at_once {
        return why.fact("This event had no common instant, so nobody could be late.", Some(&show));
    }
    if event.state != "complete" {
        return why.fact(format!("This event is {}, and has no final count.", event.state), Some(&show));
    }
    let beside = event.ready.saturating_sub(event.estimated_within_10ms);
    let (thrown, held) = if event.thrown { (beside, 0) } else { (0, beside) };
    // Who was armed a moment after T still acted within the window.
    let armed_late = event.classes.iter().map(|class| class.late).sum::<u64>().min(held);
    let unprepared = format!(
        "got the message, or finished the work, only after T ({}). A later T gives the slow more time",
        late_by_class(event)
    );
    let mut misses = [
        (
            event.unattended,
            "could not be asked, being gone, frozen or not measured yet",
            Some("mesh30k mesh statistics --by cluster"),
        ),
        (
            event.transit.saturating_sub(event.unattended),
            "never answered: a host, a lead or a link failed on the way. Asked the same, each host tells of its own",
            Some("mesh30k mesh agents --state offline"),
        ),
        (
            thrown,
            "acted more than 10 ms from T: the event was thrown, not held, so all jitter shows",
            Some("mesh30k event cascade --strategy hold"),
        ),
        (event.conflict, "contradicted", Some(show.as_str())),
        (armed_late, unprepared.as_str(), Some("mesh30k event plan --sure 99.9%")),
        (
            held - armed_late,
            "prepared in time, yet acted more than 10 ms from T. A busy processor or an unsteady clock at a host does that; a later T does \
             not help",
            None,
        ),
    ];
    misses.sort_by_key(|(agents, ..)| Reverse(*agents));
    for (agents, how, command) in misses.into_iter().filter(|(agents, ..)| *agents > 0) {
        why.cause(format!("{} {how}.", count(agents, "agent")), command);
    }
    let (on_time, all) = (event.estimated_within_10ms, count(event.enrolled, "agent"));
    why.fact(format!("{on_time} of {all} acted within 10 ms of T, as the mesh estimates."), Some(&show));
}

fn late_by_class(event: &EventReport) -> String {
    let classes = event.classes.iter().filter(|row| row.late > 0);
    classes.map(|row| format!("{} of class {}", row.late, row.class)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn everybody_who_missed_has_one_cause_and_the_largest_is_first() {
        let event = serde_json::from_value(serde_json::json!({
            "event": "0".repeat(32), "state": "complete", "at_us": 0, "enrolled": 100, "ready": 90, "transit": 9, "unattended": 7,
            "conflict": 1, "estimated_within_5ms": 0, "estimated_within_10ms": 67, "estimated_within_50ms": 90, "quorum": "",
            "corrected": false, "classes": [{"class": "E", "enrolled": 100, "ready": 90, "late": 20, "conflict": 1, "transit": 9}],
        }));
        let said = causes(|why| explain(why, &event.unwrap()));
        let agents: Vec<&str> = said.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(agents, ["20", "7", "3", "2", "1"], "{said}");
        assert!(said.contains("after T (20 of class E)"), "{said}");
    }
}
