//! Diagnosis for `doctor late`: why agents missed an event's target time T.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use mesh30k_api::diagnosis::FindingKind::{Arrival, Breaker, Clock, Down, Frozen, Mesh};
use mesh30k_api::diagnosis::{Diagnosis, LateParams};
use mesh30k_api::events::EventReport;
use mesh30k_arrival_core::event::{EventId, MissReason};
use mesh30k_types::time::TimeUs;

use super::{DiagnosisBuilder, count, missed};
use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::state::ApiState;
use crate::status::current_status;

pub(super) async fn answer(
    State(state): State<ApiState>,
    Params(params): Params<LateParams>,
) -> Result<Json<Diagnosis>, ApiError> {
    let member = state.member()?;
    let report = match params.event {
        Some(id) => member.arrival.report(id),
        None => member.arrival.last_ended_action(),
    };

    let begin = |event: EventId, target: TimeUs| {
        DiagnosisBuilder::new(Arrival, format!("event {event} at {}", target.to_ms()))
    };
    let mut why = match (report, missed::gather(member, params.event).await) {
        (Some(report), own)
            if own
                .as_ref()
                .is_none_or(|own| own.target().0 <= report.at_us) =>
        {
            let mut why = begin(report.event, TimeUs(report.at_us));
            explain(&mut why, &report);
            why
        }
        (_, Some(own)) => {
            let mut why = begin(own.event(), own.target());
            missed::explain(&mut why, &own, member.mesh.now());
            why
        }
        (_, None) => {
            let missing = "this node has seen no such event since it started; query the node that \
                started the event";
            return Err(ApiError::not_found(missing));
        }
    };

    for alert in current_status(&state).alerts {
        if matches!(alert.kind, Down | Mesh | Frozen | Breaker | Clock) {
            why.note(alert.description(), None);
        }
    }
    Ok(Json(why.build()))
}

fn explain(why: &mut DiagnosisBuilder, event: &EventReport) {
    let show = format!("mesh30k event show {}", event.event);
    if !event.is_action {
        return why.note(
            "This event was a question to nodes, so no agent could be late.",
            Some(&show),
        );
    }
    if let Some(failure) = event.prepared_at_cancel.and(event.verdict().err()) {
        return why.cause(format!("This event was {failure}."), Some(&show));
    }
    if event.state != "complete" {
        return why.note(
            format!("This event is {} and has no final counts.", event.state),
            Some(&show),
        );
    }

    // Cap this count at the number of misses. An agent that became ready just after the target time
    // T may still have acted within 10 ms of T.
    let armed_late = event
        .classes
        .iter()
        .map(|class| class.late)
        .sum::<u64>()
        .min(event.late);
    let unprepared = format!(
        "received the message or finished the work only after T ({}). A later T gives slow agents \
         more time",
        late_by_class(event)
    );
    let absent = why_absent(event);

    let mut misses = [
        (
            event.transit.saturating_sub(event.no_answer),
            absent.as_str(),
            Some(show.as_str()),
        ),
        (
            event.no_answer,
            "sent no report, and may or may not have acted. Run this diagnosis on each host for \
             its own agents",
            Some("mesh30k mesh agents --state offline"),
        ),
        (event.failed, "started and then failed", Some(show.as_str())),
        (
            event.conflict,
            "could not comply and answered CONFLICT",
            Some(show.as_str()),
        ),
        (
            armed_late,
            unprepared.as_str(),
            Some("mesh30k event cascade --dry-run --confidence 99.9%"),
        ),
        (
            event.late - armed_late,
            "prepared in time but acted more than 10 ms from T. The usual cause is a busy CPU or \
             an unstable clock on a host; a later T does not help",
            None,
        ),
    ];

    misses.sort_by_key(|(agents, ..)| Reverse(*agents));
    for (agents, how, command) in misses.into_iter().filter(|(agents, ..)| *agents > 0) {
        why.cause(format!("{} {how}.", count(agents, "agent")), command);
    }

    let on_time = event.on_time;
    let mut all = count(event.selected, "agent");
    if event.emulated > 0 {
        all.push_str(&format!(" ({} emulated)", event.emulated));
    }
    why.note(
        format!("By their own reports, {on_time} of {all} acted within 10 ms of T."),
        Some(&show),
    );
}

/// Says why agents did not start. The report has only the first misses, so there may be other
/// reasons.
fn why_absent(event: &EventReport) -> String {
    let misses = event
        .misses
        .iter()
        .filter(|row| !row.has_acted())
        .filter_map(|row| row.miss.as_ref());
    let explained: Vec<_> = misses
        .filter(|miss| !matches!(miss.reason, MissReason::NoAnswer | MissReason::Conflict))
        .collect();
    let distinct: BTreeSet<String> = explained
        .iter()
        .map(|miss| miss.reason.to_string())
        .collect();
    let reasons = Vec::from_iter(distinct).join(", ");

    if explained.is_empty() {
        "did not act".to_owned()
    } else if (explained.len() as u64) < event.transit.saturating_sub(event.no_answer) {
        format!("did not act, for reasons that include: {reasons}")
    } else {
        format!("did not act: {reasons}")
    }
}

fn late_by_class(event: &EventReport) -> String {
    let classes = event.classes.iter().filter(|row| row.late > 0);
    classes
        .map(|row| format!("{} of class {}", row.late, row.class))
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn each_miss_has_one_cause_largest_first() {
        let frozen = serde_json::json!({
            "agent": 1, "host": 1, "stage": "selected", "miss": {"reason": "frozen", "text": ""}, "by_standby": false,
        });
        let event = serde_json::from_value(serde_json::json!({
            "event": "0".repeat(32), "state": "complete", "at_us": 0, "selected": 100, "acted": 90, "transit": 9,
            "is_action": true, "has_summary": true, "emulated": 0, "received": 91, "prepared": 90, "late": 23,
            "failed": 0, "no_answer": 2, "misses": [frozen],
            "conflict": 1, "estimated_within_5ms": 0, "on_time": 67, "estimated_within_50ms": 90, "quorum": "",
            "corrected": false, "classes": [{"class": "E", "enrolled": 100, "ready": 90, "late": 20, "conflict": 1, "transit": 9}],
        }));
        let output = causes(|why| explain(why, &event.unwrap()));
        let agents: Vec<&str> = output
            .lines()
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert_eq!(agents, ["20", "7", "3", "2", "1"], "{output}");
        assert!(
            output.contains("7 agents did not act, for reasons that include: frozen"),
            "{output}"
        );
        assert!(output.contains("after T (20 of class E)"), "{output}");
    }
}
