//! `event.start`, `event.gather` and `council.ask`: the actions in which agents act at one instant T. The node's account
//! key signs them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::councils::CouncilRequest;
use mesh30k_api::events::{EventReport, PlanRequest};
use mesh30k_arrival::{Admission, EventError};
use mesh30k_arrival_core::event::{
    ClassSet, DEFAULT_READY_PPM, DEFAULT_WINDOW_US, Event, EventKind, GatherRequest, InvalidEvent, Session,
    SignedEvent, Strategy,
};
use mesh30k_ledger::types::{AgentClass, Capabilities, Scope, SectorId};
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::value::Value;
use mesh30k_runtime::private_file;
use mesh30k_types::failure::Failure;
use mesh30k_types::time::MeshTimeUs;
use tokio_util::sync::CancellationToken;

use super::Arguments as _;
use crate::services::{Services, blocking};

/// The time between the earliest feasible T and the chosen one. It covers signing and delays in a busy node.
const SLACK_US: i64 = 400_000;
/// How long after its deadline a report may take.
const REPORT_WAIT: Duration = Duration::from_secs(60);
/// The default `timeout` of a gather.
const GATHER_TIMEOUT_US: i64 = 2_000_000;
/// An operator's session for the node's key, in the data directory. Only a node that is no operator needs one.
const SESSION_FILE: &str = "plans/event.session";

/// The reason why a request has no result.
pub(crate) enum RequestError {
    /// No agent has acted on it.
    Known(Failure),
    /// Agents may have acted on it.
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
    let report = send(services, call, stop, EventKind::Cascade, payload).await?;
    Ok(Value::record([
        ("id", Value::text(&report.event.to_string())),
        ("agents", Value::Number(report.enrolled as f64)),
        ("on_time", Value::Number(report.estimated_within_10ms as f64)),
    ]))
}

/// Asks agents a question and counts their answers. Fails if a smaller share than `min_ready` is on time.
pub(crate) async fn gather(
    services: &Arc<Services>,
    call: &Call,
    stop: &CancellationToken,
) -> Result<Value, RequestError> {
    let arguments = &call.arguments;
    let question = text(services, call, "question").await?;
    let input = if arguments.contains_key("input") { text(services, call, "input").await? } else { String::new() };
    let sent = send(services, call, stop, EventKind::Gather, format!("{question}\n{input}")).await;
    // A question has no effects, so its outcome is never in doubt.
    let id = match sent {
        Err(RequestError::Unknown(cause)) => return Err(Failure::incomplete(cause).into()),
        sent => sent?.event,
    };

    let window_us = microseconds(arguments.number("window")).unwrap_or(DEFAULT_WINDOW_US);
    let wanted_ppm = arguments.number("min_ready").map_or(DEFAULT_READY_PPM, |share| (share * 1e6).round() as u32);
    // A plan may accept any share, but a request needs a positive one.
    let criteria = GatherRequest { window_us, ready_ppm: wanted_ppm.max(1) };
    let judged = services.arrival.gather(id, &criteria, Duration::ZERO).await?;
    let judged = judged.ok_or_else(|| Failure::incomplete(format!("the report of event {id} has expired")))?;
    let agents = judged.report.enrolled;
    let on_time = judged.in_window;
    if judged.ready_ppm < wanted_ppm {
        let advice = format!("widen `window` or lower `min_ready`, and see `mesh30k event show {id}`");
        let counted_ms = judged.window_us as f64 / 1e3;
        let rounded = if judged.window_us < window_us { ", to which `window` was rounded down" } else { "" };
        let outcome = format!("only {on_time} of {agents} agents were on time (within {counted_ms} ms{rounded})");
        return Err(Failure::failed(format!("{outcome}; {advice}")).into());
    }
    let answers = judged.report.answers.iter().map(|(answer, count)| {
        Value::record([("answer", Value::text(answer)), ("count", Value::Number(*count as f64))])
    });
    Ok(Value::record([
        ("id", Value::text(&id.to_string())),
        ("agents", Value::Number(agents as f64)),
        ("on_time", Value::Number(on_time as f64)),
        ("answers", Value::List(answers.collect())),
    ]))
}

/// Sends an event to the agents that the call selects, and waits for its report.
async fn send(
    services: &Services,
    call: &Call,
    stop: &CancellationToken,
    kind: EventKind,
    payload: String,
) -> Result<EventReport, RequestError> {
    let arguments = &call.arguments;
    let request = plan_request(services, call)?;
    let stopped = "the run has ended";
    let is_frozen = new_freeze(services);
    stop.run_until_cancelled(services.mesh.await_failover(&request))
        .await
        .ok_or_else(|| Failure::incomplete(stopped))?;
    let plan = services.arrival.plan(&request).await?;
    let at_us = if request.in_us.is_some() { plan.at_us } else { plan.earliest_us.saturating_add(SLACK_US) };
    let mut event = kind.event(Strategy::Hold, MeshTimeUs(at_us), payload.into_bytes(), &nonce()?);
    let capabilities = request.capabilities.iter().filter_map(|name| Capabilities::named(name));
    event.capabilities = capabilities.fold(Capabilities(0), Capabilities::union).0;
    event.agents = plan.agents;
    event.scope = request.sector.map_or(Scope::Global, Scope::Sector);
    event.priority = arguments.number("priority").map_or(event.priority, |priority| priority as u8);
    event.effects = kind == EventKind::Cascade;
    if !request.classes.is_empty() {
        event.classes = ClassSet::of(&request.classes);
    }
    if kind == EventKind::Gather {
        event.set_timeout(microseconds(arguments.number("timeout")).unwrap_or(GATHER_TIMEOUT_US));
    }
    let deadline = event.deadline;
    let has_effects = event.effects;
    let signed = sign(services, event).await?;
    let id = services.arrival.start(signed, Admission::InTime).await?;
    let report = async {
        let mut report = pin!(services.arrival.wait_report(id, until_report(services, deadline.0)));
        // The agents that a freeze does not cover still act at T. A gather is judged by its report alone.
        tokio::select! {
            biased;
            () = is_frozen, if has_effects => {
                report.await;
                Err("a freeze began before its report")
            }
            report = &mut report => report.ok_or("it has no report"),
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
    if !["decided", "complete"].contains(&report.state.as_str()) {
        return Err(unknown(&format!("its state is `{}`", report.state)));
    }
    Ok(report)
}

/// Translates the arguments that select the agents and T.
fn plan_request(services: &Services, call: &Call) -> Result<PlanRequest, Failure> {
    let arguments = &call.arguments;
    let capabilities = arguments.items("capabilities").iter().map(|name| Ok(name.to_text(services)?.to_string()));
    let is_selected = |class: &AgentClass| arguments.items("classes").contains(&Value::text(&class.to_string()));
    Ok(PlanRequest {
        strategy: "hold".to_owned(),
        confidence_ppm: None,
        at_us: None,
        in_us: microseconds(arguments.number("in")),
        at_best: false,
        sector: arguments.number("sector").map(|sector| SectorId(sector as u32)),
        classes: AgentClass::ALL.into_iter().filter(is_selected).collect(),
        capabilities: capabilities.collect::<Result<_, Failure>>()?,
        agents: Vec::new(),
        sample: arguments.number("sample").map(|agents| agents as u32),
    })
}

/// Signs with the node's key, under the session in [`SESSION_FILE`] if that file exists.
async fn sign(services: &Services, event: Event) -> Result<SignedEvent, Failure> {
    let path = services.data_dir.join(SESSION_FILE);
    let loaded = blocking(move || private_file::load(&path)).await;
    let session: Option<Session> = loaded.map_err(|error| Failure::internal(error.to_string()))?;
    let context = services.ledger.context();
    let key = services.identity.account();
    Ok(match session {
        Some(session) => event.sign_by_session(&context, &key, session),
        None => event.sign(&context, &key),
    })
}

/// Holds a council and returns its answers. Without an operator's key or session, a node can ask only its own agents.
pub(crate) async fn council(services: &Arc<Services>, call: &Call) -> Result<Value, RequestError> {
    let request = CouncilRequest {
        question: text(services, call, "question").await?,
        sample: call.arguments.number("size").map(|members| members as u32),
        in_us: microseconds(call.arguments.number("wait")),
        ..CouncilRequest::default()
    };
    let plan = services.arrival.plan_council(&request).await?;
    let event = plan.event(&request.question, &nonce()?);
    let signed = sign(services, event).await?;
    let convened = match services.arrival.convene(signed).await {
        Err(EventError::Event(InvalidEvent::NotAnOperator(_))) => services.arrival.convene_own(&request).await,
        convened => convened,
    }?;
    let report = services.arrival.wait_council(convened.council, until_report(services, convened.at_us)).await;
    let report = report.unwrap_or(convened);
    let silent = || RequestError::Unknown("no member of the council answered in time; set a longer `wait`".to_owned());
    let largest = report.groups.first().ok_or_else(silent)?;
    let answers = report.groups.iter().flat_map(|group| group.agents.iter().map(|_| Value::text(&group.answer)));
    Ok(Value::record([
        ("answer", Value::text(&largest.answer)),
        ("votes", Value::Number(largest.agents.len() as f64)),
        ("members", Value::Number(report.members.len() as f64)),
        ("answers", Value::List(answers.collect())),
    ]))
}

/// Returns a future that completes when a freeze begins that does not exist now.
fn new_freeze(services: &Services) -> impl Future<Output = ()> {
    let list = || services.mesh.freezes().view().list(services.mesh.now());
    let mut changes = services.mesh.freezes().watch();
    let before = list();
    async move { while list().iter().all(|freeze| before.contains(freeze)) && changes.changed().await.is_ok() {} }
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
    Duration::from_micros(at_us.saturating_sub(services.mesh.now().0).try_into().unwrap_or(0)) + REPORT_WAIT
}

fn nonce() -> Result<[u8; 32], Failure> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(|error| Failure::internal(format!("cannot get random bytes: {error}")))?;
    Ok(nonce)
}
