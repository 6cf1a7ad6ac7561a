//! `event.start`: agents act at one instant T. The node's account key signs the event.

use std::fmt::Display;
use std::pin::pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::events::{EventReport, PlanRequest, Recipient};
use mesh30k_arrival::Admission;
use mesh30k_arrival_core::event::MissReason;
use mesh30k_arrival_core::event::{Event, EventKind, Session, SignedEvent, Strategy};
use mesh30k_membership::mesh::Events;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::value::Value;
use mesh30k_runtime::private_file;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::time::MeshTimeUs;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Arguments as _;
use crate::services::{Services, blocking};

/// Margin added to the earliest feasible T. It covers signing and delays in a busy node.
const SLACK_US: i64 = 400_000;
/// How long after its deadline a report may take.
const REPORT_WAIT: Duration = Duration::from_secs(60);
/// If a report has frozen agents, how long to wait for news of a new freeze. Without such news, the
/// freeze must predate the event.
const FREEZE_WAIT: Duration = Duration::from_secs(1);
/// The file in the data directory with an operator's session for the node's key. Only a node that
/// is not an operator needs one.
const SESSION_FILE: &str = "plans/event.session";

/// The reason why a request has no result.
pub(crate) enum RequestError {
    /// The request failed, and no agent has acted on it.
    Known(Failure),
    /// The request failed, but its report does not rule out that some agents have acted.
    Partial(Failure),
    /// The outcome is unknown. Agents may have acted.
    Unknown(String),
}

impl<E: Into<Failure>> From<E> for RequestError {
    fn from(error: E) -> Self {
        Self::Known(error.into())
    }
}

/// Starts an event and waits for its report. `stop` cancels the event, if T has not passed.
pub(crate) async fn start(
    services: &Arc<Services>,
    call: &Call,
    stop: &CancellationToken,
) -> Result<Value, RequestError> {
    let payload = text(services, call, "payload").await?;
    let report = send(services, call, stop, payload).await?;

    if let Err(failure) = report.verdict() {
        let detail = format!("{failure}; see `mesh30k event show {}`", report.event);
        if !may_have_acted(&report) {
            return Err(Failure::failed(detail).into());
        }

        let advice = "Agents may have acted, so `retries` does not send the event again; \
            `mesh30k plan resume` does";
        return Err(RequestError::Partial(Failure::failed(format!(
            "{detail}. {advice}"
        ))));
    }

    Ok(Value::record([
        ("id", Value::text(&report.event.to_string())),
        ("agents", Value::Number(report.selected as f64)),
        ("on_time", Value::Number(report.on_time as f64)),
    ]))
}

fn may_have_acted(report: &EventReport) -> bool {
    let mut misses = report.misses.iter().filter_map(|row| row.miss.as_ref());
    report.acted > 0 || report.no_answer > 0 || misses.any(|miss| !miss.reason.rules_out_start())
}

/// Sends an event to the agents that the call selects, and waits for its report.
async fn send(
    services: &Services,
    call: &Call,
    stop: &CancellationToken,
    payload: String,
) -> Result<EventReport, RequestError> {
    let arguments = &call.arguments;
    let request = plan_request(services, call)?;
    let stopped = "the run has ended";
    let is_frozen = new_freeze(services);
    let events = events(services);

    let plan = stop
        .run_until_cancelled(events.plan(&request))
        .await
        .ok_or_else(|| Failure::incomplete(stopped))??;
    if !plan.feasible {
        let advice = format!(
            "`in` is too short: the agents need {} ms",
            plan.needs_us / 1_000
        );
        return Err(Failure::new(FailureCode::Unavailable, advice).into());
    }

    let at_us = if request.in_us.is_some() {
        plan.at_us
    } else {
        plan.at_us.saturating_add(SLACK_US)
    };
    let mut event = EventKind::Cascade.event(
        Strategy::Hold,
        MeshTimeUs(at_us),
        payload.into_bytes(),
        &nonce()?,
    );
    plan.apply_to(&mut event);
    event.effects = true;
    if let Some(timeout_us) = microseconds(arguments.number("timeout")) {
        event.set_timeout(timeout_us);
    }
    let deadline = event.deadline;

    let signed = sign(services, event).await?;
    let id = events.start(signed, Admission::InTime).await?;

    let report = async {
        let mut report = pin!(
            services
                .arrival
                .wait_report(id, until_report(services, deadline.0))
        );
        let mut is_frozen = pin!(is_frozen);
        let frozen = Err("a freeze began before its report");
        let report = tokio::select! {
            biased;
            () = &mut is_frozen => {
                // The agents that a freeze does not cover still act at T.
                report.await;
                return frozen;
            }
            report = &mut report => report.ok_or("it has no report")?,
        };

        // Agents learn of a freeze before its subscribers do, so their report can come first.
        let mut misses = report.misses.iter().filter_map(|row| row.miss.as_ref());
        let has_frozen_agents = misses.any(|miss| miss.reason == MissReason::Frozen);
        if has_frozen_agents && timeout(FREEZE_WAIT, is_frozen).await.is_ok() {
            frozen
        } else {
            Ok(report)
        }
    };

    let unknown = |why: &str| RequestError::Unknown(format!("event {id} was sent, but {why}"));
    let Some(report) = stop.run_until_cancelled(report).await else {
        if let Err(error) = services.arrival.cancel(id).await {
            tracing::warn!(%id, %error, "cannot cancel the event of a run");
        }
        return Err(unknown(stopped));
    };

    let report = report.map_err(unknown)?;
    if !report.has_summary {
        return Err(unknown(&format!("its state is `{}`", report.state)));
    }
    Ok(report)
}

/// Translates the arguments that select the agents and T.
fn plan_request(services: &Services, call: &Call) -> Result<PlanRequest, Failure> {
    let arguments = &call.arguments;
    let capabilities = arguments
        .items("capabilities")
        .iter()
        .map(|name| Ok(name.to_text(services)?.to_string()));
    Ok(PlanRequest {
        in_us: microseconds(arguments.number("in")),
        capabilities: capabilities.collect::<Result<_, Failure>>()?,
        to: recipients(services, call)?,
        sample: arguments.number("sample").map(|agents| agents as u32),
        minimum: arguments
            .get("min")
            .map(|minimum| parse(services, minimum))
            .transpose()?,
        ..PlanRequest::default()
    })
}

fn recipients(services: &Services, call: &Call) -> Result<Vec<Recipient>, Failure> {
    call.arguments
        .items("to")
        .iter()
        .map(|recipient| parse(services, recipient))
        .collect()
}

fn parse<T: FromStr<Err: Display>>(services: &Services, value: &Value) -> Result<T, Failure> {
    value
        .to_text(services)?
        .parse::<T>()
        .map_err(|error| Failure::new(FailureCode::Invalid, error.to_string()))
}

fn events(services: &Services) -> Events<'_> {
    Events {
        mesh: &services.mesh,
        arrival: &services.arrival,
        ledger: services.ledger.reader(),
    }
}

/// Signs with the node's key, under the session in [`SESSION_FILE`] if that file exists.
async fn sign(services: &Services, event: Event) -> Result<SignedEvent, Failure> {
    let path = services.data_dir.join(SESSION_FILE);
    let loaded = blocking(move || private_file::load(&path)).await;
    let session: Option<Session> = loaded.map_err(|error| Failure::internal(error.to_string()))?;
    let context = services.ledger.reader().context();
    let key = services.identity.account();
    Ok(match session {
        Some(session) => event.sign_by_session(&context, &key, session),
        None => event.sign(&context, &key),
    })
}

/// Returns a future that completes when a new freeze begins.
fn new_freeze(services: &Services) -> impl Future<Output = ()> {
    let list = || services.mesh.freezes().view().list(services.mesh.now());
    let mut changes = services.mesh.freezes().watch();
    let before = list();
    async move {
        while list().iter().all(|freeze| before.contains(freeze)) && changes.changed().await.is_ok()
        {
        }
    }
}

async fn text(services: &Arc<Services>, call: &Call, name: &str) -> Result<String, Failure> {
    let services = Arc::clone(services);
    let value = call.arguments.required(name)?.clone();
    blocking(move || Ok(value.to_text(&*services)?.to_string())).await
}

fn microseconds(ms: Option<f64>) -> Option<i64> {
    ms.map(|ms| (ms * 1e3).round() as i64)
}

fn until_report(services: &Services, at_us: i64) -> Duration {
    Duration::from_micros(
        at_us
            .saturating_sub(services.mesh.now().0)
            .try_into()
            .unwrap_or(0),
    ) + REPORT_WAIT
}

fn nonce() -> Result<[u8; 32], Failure> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce)
        .map_err(|error| Failure::internal(format!("cannot get random bytes: {error}")))?;
    Ok(nonce)
}
